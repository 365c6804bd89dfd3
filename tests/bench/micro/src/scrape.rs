//! The cost of a scrape at a node whose tools and upstreams are all in use.

use std::hint::black_box;
use std::time::{Duration, Instant};

use erlmcp::telemetry::metrics::{Format, Metric, Registry};

use crate::measurement::Measurement;

const SCRAPE_MAX: Duration = Duration::from_millis(20);

pub(crate) fn many_tools() -> Vec<Measurement> {
    let registry = std::sync::Arc::new(Registry::default());
    for (metric, count) in
        [(Metric::RequestDuration, 15), (Metric::UpstreamDuration, 20), (Metric::ToolDuration, 1_000)]
    {
        for name in 0..count {
            registry.histogram(metric, &format!("a-name-of-usual-length-{name}")).record(name * 700 + 1);
        }
    }
    let scrape = |_| {
        let start = Instant::now();
        black_box(Format::Prometheus.write(&registry));
        start.elapsed()
    };
    let time = (0..20).map(scrape).min().unwrap();
    vec![Measurement { what: "metrics: a scrape with 1,000 tools", time, limit: Some(SCRAPE_MAX) }]
}
