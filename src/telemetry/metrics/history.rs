//! Former values of the metrics, to report the last seconds and minutes beside the whole time.
//!
//! Histograms only grow, so the difference of two copies has exactly the durations counted in between.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::{Durations, Metric, Registry, Report, SINCE_START, Span};

/// The reported times, in seconds.
const SPANS: [(&str, u64); 3] = [("10s", 10), ("1m", 60), ("15m", 900)];
/// Histograms of which copies are kept. Those of tools are too many.
const KEPT: [Metric; 2] = [Metric::RequestDuration, Metric::UpstreamDuration];

/// Copies of the metrics that change with each message, one for each second or less.
#[derive(Debug)]
pub struct History {
    start: Arc<Sample>,
    samples: VecDeque<Arc<Sample>>,
    taken: u64,
}

#[derive(Debug, Default)]
struct Sample {
    number: u64,
    at_ms: u64,
    messages: u64,
    /// By metric and label. A histogram that has not changed is shared with the sample before.
    durations: BTreeMap<(Metric, String), Arc<Durations>>,
}

impl History {
    /// The history of a node that starts at `now_ms` of a monotonic clock.
    #[must_use]
    pub fn new(now_ms: u64) -> History {
        let start = Arc::new(Sample { at_ms: now_ms, ..Sample::default() });
        History { samples: VecDeque::from([start.clone()]), start, taken: 0 }
    }

    /// Keeps a copy of the metrics; call it each second. Older copies are kept each 10 s, then each minute.
    pub fn sample(&mut self, registry: &Registry, now_ms: u64) {
        self.taken += 1;
        let sample = self.read(registry, now_ms);
        self.samples.push_back(Arc::new(sample));
        let taken = self.taken;
        self.samples.retain(|sample| match taken - sample.number {
            0..=11 => true,
            12..=70 => sample.number.is_multiple_of(10),
            71..=960 => sample.number.is_multiple_of(60),
            _ => false,
        });
    }

    fn read(&self, registry: &Registry, now_ms: u64) -> Sample {
        let last = self.samples.back().unwrap_or(&self.start);
        let mut durations = BTreeMap::new();
        for metric in KEPT {
            for (label, read) in registry.durations(metric) {
                let key = (metric, label);
                let same = last.durations.get(&key).filter(|old| old.count == read.count).cloned();
                durations.insert(key, same.unwrap_or_else(|| Arc::new(read)));
            }
        }
        let messages = registry.total(Metric::MessagesReceived) + registry.total(Metric::MessagesSent);
        Sample { number: self.taken, at_ms: now_ms, messages, durations }
    }

    /// The newest sample that is at least `seconds` old, or the oldest one.
    fn before(&self, seconds: u64, now_ms: u64) -> &Sample {
        // Samples are not taken to the millisecond.
        let is_old = |sample: &&Arc<Sample>| now_ms.saturating_sub(sample.at_ms) + 500 >= seconds * 1000;
        self.samples.iter().rev().find(is_old).or(self.samples.front()).unwrap_or(&self.start)
    }

    /// Messages received and sent per second, on average over about the last `seconds`.
    #[must_use]
    pub fn messages_per_second(&self, seconds: u64) -> f64 {
        let Some(last) = self.samples.back() else { return 0.0 };
        rate(self.before(seconds, last.at_ms), last)
    }

    /// All metrics now. `started_unix_ms`: the calendar's time at the start of the node.
    #[must_use]
    pub fn report(&self, registry: &Registry, now_ms: u64, started_unix_ms: u64) -> Report {
        let now = self.read(registry, now_ms);
        let mut whole = span(&self.start, &now);
        let tools = registry.durations(Metric::ToolDuration);
        let (none, seconds) = (Durations::default(), seconds_between(&self.start, &now));
        let tools = tools.into_iter().map(|(tool, all)| (tool, all.since(&none, seconds).without_buckets()));
        whole.durations.insert(Metric::ToolDuration.name().to_owned(), tools.collect());
        let last = SPANS.map(|(name, seconds)| (name.to_owned(), span(self.before(seconds, now_ms), &now)));
        let spans = last.into_iter().chain([(SINCE_START.to_owned(), whole)]).collect();
        Report::new(registry, started_unix_ms, spans)
    }
}

/// Time between both, but at least a second: the first messages of a node would make a high rate.
fn seconds_between(from: &Sample, to: &Sample) -> f64 {
    std::time::Duration::from_millis(to.at_ms.saturating_sub(from.at_ms)).as_secs_f64().max(1.0)
}

fn rate(from: &Sample, to: &Sample) -> f64 {
    #[allow(clippy::cast_precision_loss, reason = "counts are far below 2^53")]
    let messages = to.messages.saturating_sub(from.messages) as f64;
    messages / seconds_between(from, to)
}

fn span(from: &Sample, to: &Sample) -> Span {
    let mut span = Span { messages_per_second: rate(from, to), ..Span::default() };
    let none = Arc::default();
    for (key, now) in &to.durations {
        let within = now.since(from.durations.get(key).unwrap_or(&none), seconds_between(from, to));
        if within.count > 0 {
            span.durations.entry(key.0.name().to_owned()).or_default().insert(key.1.clone(), within);
        }
    }
    span
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_span_has_its_own_messages_and_few_copies_are_kept() {
        let (registry, mut history) = (Registry::default(), History::new(0));
        let calls = registry.histogram(Metric::RequestDuration, "tools/call");
        // One call a second for half an hour, then two for 30 s, then none for 5 s.
        for second in 1..=1_835_u64 {
            let count = match second {
                0..=1_800 => 1,
                1_801..=1_830 => 2,
                _ => 0,
            };
            (0..count).for_each(|_| calls.record(second));
            registry.add(Metric::MessagesReceived, i64::from(count));
            history.sample(&registry, second * 1_000 + second % 7);
        }
        assert!(history.samples.len() < 40, "{}", history.samples.len());
        let report = history.report(&registry, 1_835_000, 0);
        let in_span =
            |name: &str| report.spans[name].durations[Metric::RequestDuration.name()]["tools/call"].clone();
        assert_eq!((in_span("10s").count, in_span(SINCE_START).count), (10, 1_860));
        let near =
            |found: f64, wanted: f64| assert!((found / wanted - 1.0).abs() < 0.1, "{found} for {wanted}");
        near(in_span("10s").per_second, 1.0);
        near(report.spans["1m"].messages_per_second, 85.0 / 60.0);
        near(report.spans["15m"].messages_per_second, 925.0 / 900.0);
        assert!(history.messages_per_second(1) < 0.01);
    }

    #[test]
    fn the_rate_of_a_node_that_has_just_started_is_its_real_one() {
        let (registry, mut history) = (Registry::default(), History::new(50_000));
        registry.add(Metric::MessagesSent, 300);
        history.sample(&registry, 53_000);
        let rates = |now_ms| {
            let spans = history.report(&registry, now_ms, 0).spans;
            spans.values().map(|span| span.messages_per_second).collect::<Vec<_>>()
        };
        assert_eq!(rates(53_000), [100.0; 4]);
        assert_eq!(rates(50_010), [300.0; 4], "not 30,000");
    }
}
