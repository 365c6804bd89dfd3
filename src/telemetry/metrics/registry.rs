//! The current values of all metrics of one node.
//!
//! Counting a metric without a label is one relaxed atomic addition in a shard of the thread. A metric with a
//! label is found by name under a lock; code that counts one for each message keeps what it has found.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::{Durations, Histogram, Kind, Metric};

/// Threads beyond this share shards: correct, only slower.
const SHARDS: usize = 16;
/// Values of a label for which one metric is reported. All others are reported together, as [`OTHER`].
pub const SERIES_MAX: usize = 200;
/// Label of everything that has none of its own.
pub const OTHER: &str = "_OTHER";

/// Type of an error that a tool reports in its result.
pub const TOOL_ERROR: &str = "tool_error";

/// Counts the metrics of one node.
#[derive(Debug)]
pub struct Registry {
    shards: Box<[Shard]>,
    series: Mutex<BTreeMap<Metric, ByLabel<Series>>>,
    histograms: Mutex<BTreeMap<Metric, ByLabel<Histogram>>>,
}

type ByLabel<T> = BTreeMap<Box<str>, Arc<T>>;

/// Its own cache lines, so that threads do not fight over them. A gauge may be below zero in one shard.
#[derive(Debug)]
#[repr(align(128))]
struct Shard([AtomicI64; Metric::ALL.len()]);

/// A metric for one value of its label.
#[derive(Debug)]
pub struct Series {
    value: AtomicI64,
    /// It is reported with its own label.
    is_listed: bool,
}

impl Series {
    /// Adds `count`, which may be negative for gauges. Returns the value before.
    pub fn add(&self, count: i64) -> u64 {
        positive(self.value.fetch_add(count, Ordering::Relaxed))
    }

    /// The value now.
    #[must_use]
    pub fn value(&self) -> u64 {
        positive(self.value.load(Ordering::Relaxed))
    }
}

impl Default for Registry {
    fn default() -> Registry {
        let shards = (0..SHARDS).map(|_| Shard([const { AtomicI64::new(0) }; Metric::ALL.len()])).collect();
        Registry { shards, series: Mutex::default(), histograms: Mutex::default() }
    }
}

impl Registry {
    /// Adds `count` to a metric without a label; for gauges it may be negative.
    pub fn add(&self, metric: Metric, count: i64) {
        self.shards[own_shard()].0[metric as usize].fetch_add(count, Ordering::Relaxed);
    }

    /// Sets a metric without a label that is measured, not counted.
    pub fn set(&self, metric: Metric, value: u64) {
        self.shards[0].0[metric as usize].store(signed(value), Ordering::Relaxed);
    }

    /// The metric for one value of its label. It must come from a fixed list or the configuration, not from a
    /// client.
    #[must_use]
    pub fn series(&self, metric: Metric, label: &str) -> Arc<Series> {
        let mut all = self.series.lock();
        let all = all.entry(metric).or_default();
        if let Some(known) = all.get(label) {
            return known.clone();
        }
        let new = Arc::new(Series { value: AtomicI64::new(0), is_listed: all.len() < SERIES_MAX - 1 });
        all.insert(label.into(), new.clone());
        new
    }

    /// Adds `count` to the metric for one value of its label, as [`Registry::series`] finds it.
    pub fn add_to(&self, metric: Metric, label: &str, count: i64) {
        self.series(metric, label).add(count);
    }

    /// Sets a measured metric for each value of its label.
    pub fn set_all(&self, metric: Metric, values: impl IntoIterator<Item = (String, u64)>) {
        let mut values: BTreeMap<String, u64> = values.into_iter().collect();
        for label in self.series.lock().get(&metric).into_iter().flatten().map(|(label, _)| label) {
            values.entry(label.to_string()).or_default();
        }
        for (label, value) in values {
            self.series(metric, &label).value.store(signed(value), Ordering::Relaxed);
        }
    }

    /// The durations for one value of the label of `metric`. There is a limited number of them, as each needs
    /// some kilobytes.
    #[must_use]
    pub fn histogram(&self, metric: Metric, label: &str) -> Arc<Histogram> {
        let mut all = self.histograms.lock();
        let all = all.entry(metric).or_default();
        let label = if all.contains_key(label) || all.len() < SERIES_MAX - 1 { label } else { OTHER };
        // Each message is counted in one of these.
        let shards = if metric == Metric::RequestDuration { SHARDS } else { 1 };
        all.entry(label.into()).or_insert_with(|| Arc::new(Histogram::new(shards))).clone()
    }

    /// The metric now; with a label it is the sum over all its values.
    #[must_use]
    pub fn total(&self, metric: Metric) -> u64 {
        if metric.label().is_some() {
            return self.by_label(metric).values().sum();
        }
        positive(self.shards.iter().map(|shard| shard.0[metric as usize].load(Ordering::Relaxed)).sum())
    }

    /// The metric now, by the value of its label.
    #[must_use]
    pub fn by_label(&self, metric: Metric) -> BTreeMap<String, u64> {
        let mut values = BTreeMap::new();
        for (label, series) in self.series.lock().get(&metric).into_iter().flatten() {
            let label = if series.is_listed { label } else { OTHER };
            *values.entry(label.to_owned()).or_default() += series.value();
        }
        values
    }

    /// The durations counted so far, by the value of their label.
    #[must_use]
    pub fn durations(&self, metric: Metric) -> BTreeMap<String, Durations> {
        debug_assert_eq!(metric.kind(), Kind::Duration);
        let all = self.histograms.lock().get(&metric).cloned().unwrap_or_default();
        all.iter().map(|(label, histogram)| (label.to_string(), histogram.read())).collect()
    }
}

fn positive(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(0)
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Number of the shard of the calling thread, below [`SHARDS`].
pub(crate) fn own_shard() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static MINE: Cell<usize> = const { Cell::new(usize::MAX) });
    MINE.with(|mine| {
        if mine.get() == usize::MAX {
            mine.set(NEXT.fetch_add(1, Ordering::Relaxed) % SHARDS);
        }
        mine.get()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_200_series_are_reported_and_no_count_is_lost() {
        let registry = Registry::default();
        for name in 0..300 {
            registry.add_to(Metric::UpstreamCalls, &format!("{name:03}"), 2);
            registry.histogram(Metric::ToolDuration, &format!("{name:03}")).record(5);
        }
        let (calls, tools) =
            (registry.by_label(Metric::UpstreamCalls), registry.durations(Metric::ToolDuration));
        assert_eq!((calls.len(), tools.len()), (SERIES_MAX, SERIES_MAX));
        assert_eq!((calls["198"], calls[OTHER], tools[OTHER].count), (2, 202, 101));
        assert_eq!(registry.series(Metric::UpstreamCalls, "299").value(), 2, "its owner still sees its own");
        assert_eq!(registry.total(Metric::UpstreamCalls), 600);
    }

    #[test]
    fn a_measured_metric_falls_to_0_when_its_label_is_gone() {
        let registry = Registry::default();
        registry.set_all(Metric::UpstreamUp, [("a".to_owned(), 1), ("b".to_owned(), 1)]);
        registry.set_all(Metric::UpstreamUp, [("b".to_owned(), 1)]);
        assert_eq!(registry.by_label(Metric::UpstreamUp), [("a".to_owned(), 0), ("b".to_owned(), 1)].into());
    }
}
