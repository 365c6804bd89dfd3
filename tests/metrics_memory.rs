//! A node whose tools and upstreams are all in use stays small. The only test of its program, as it measures
//! the memory of the process.
#![allow(clippy::unwrap_used, reason = "a test that cannot read its memory has failed")]

use std::sync::Arc;

use erlmcp::telemetry::metrics::{Format, History, Metric, Registry};

fn memory_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().strip_suffix(" kB").unwrap().trim().parse().unwrap()
}

#[test]
fn with_1000_tools_the_registry_takes_8_mb_and_a_scrape_1_mb() {
    let before_kb = memory_kb();
    let (registry, mut history) = (Arc::new(Registry::default()), History::new(0));
    for second in 1..=1_000_u64 {
        for (metric, count) in
            [(Metric::RequestDuration, 15), (Metric::UpstreamDuration, 20), (Metric::ToolDuration, 1_000)]
        {
            for name in (0..count).filter(|name| second < 3 || name % 100 == 0) {
                registry
                    .histogram(metric, &format!("a-name-of-usual-length-{name}"))
                    .record(name * 700 + second);
            }
        }
        history.sample(&registry, second * 1_000);
    }
    let memory_kb = memory_kb() - before_kb;
    let bytes = Format::Prometheus.write(&registry).len();
    assert!(memory_kb <= 8_000, "registry and history take {memory_kb} kB");
    assert!(bytes <= 1_000_000, "a scrape has {bytes} bytes");
}
