//! A node whose tools and upstreams are all in use stays small. The only test of its program, as it measures
//! the memory of the process.
#![allow(clippy::unwrap_used, reason = "a test that cannot read its memory has failed")]

use std::sync::Arc;

use erlmcp::telemetry::metrics::{Figure, Format, History, Register};

fn memory_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().strip_suffix(" kB").unwrap().trim().parse().unwrap()
}

#[test]
fn with_1000_tools_the_register_takes_8_mb_and_a_scrape_1_mb() {
    let before_kb = memory_kb();
    let (register, mut history) = (Arc::new(Register::default()), History::new(0));
    for second in 1..=1_000_u64 {
        for (figure, count) in
            [(Figure::RequestDuration, 15), (Figure::UpstreamDuration, 20), (Figure::ToolDuration, 1_000)]
        {
            for name in (0..count).filter(|name| second < 3 || name % 100 == 0) {
                register
                    .histogram(figure, &format!("a-name-of-usual-length-{name}"))
                    .record(name * 700 + second);
            }
        }
        history.sample(&register, second * 1_000);
    }
    let memory_kb = memory_kb() - before_kb;
    let bytes = Format::Prometheus.write(&register).len();
    assert!(memory_kb <= 8_000, "register and history take {memory_kb} kB");
    assert!(bytes <= 1_000_000, "a scrape has {bytes} bytes");
}
