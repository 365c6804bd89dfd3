//! Histograms of durations. Their buckets are the same everywhere, so those of threads and nodes add up
//! exactly.
//!
//! Up to 100 us each microsecond has a bucket, then there are 70 for each power of ten: a percentile is at
//! most 5 % above the true value. Round values such as 2.5 ms are bounds of buckets, as Prometheus needs
//! them.

use std::collections::BTreeMap;
use std::iter::Sum;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use super::own_shard;

/// Durations up to this many microseconds have a bucket each.
const SINGLE: usize = 100;
/// Powers of ten above that. The last bound is 10,000 s; longer durations count as that.
const DECADES: usize = 8;
/// Buckets for each power of ten.
const STEPS: usize = 70;
const BUCKETS: usize = SINGLE + 1 + DECADES * STEPS;
/// The longest duration of each bucket, in microseconds.
const BOUNDS: [u64; BUCKETS] = bounds();

/// Bounds of the buckets that other programs get, in microseconds: those of the OpenTelemetry conventions for
/// MCP, and shorter ones. Each is a bound of our own buckets too, so the counts are exact.
pub const BOUNDS_US: [u64; 20] = [
    100,
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    20_000,
    50_000,
    100_000,
    200_000,
    500_000,
    1_000_000,
    2_000_000,
    5_000_000,
    10_000_000,
    30_000_000,
    60_000_000,
    120_000_000,
    300_000_000,
];

const fn bounds() -> [u64; BUCKETS] {
    let mut bounds = [0; BUCKETS];
    let mut index = 0;
    while index <= SINGLE {
        bounds[index] = index as u64;
        index += 1;
    }
    let mut decade = SINGLE as u64;
    while index < BUCKETS {
        // Twentieths of the decade's first value, from 20 to 200.
        let mut twentieths = 20;
        while twentieths < 200 {
            twentieths += match twentieths {
                20..40 => 1,
                40..100 => 2,
                _ => 5,
            };
            bounds[index] = decade * twentieths / 20;
            index += 1;
        }
        decade *= 10;
    }
    bounds
}

/// Microseconds as other programs get them.
#[must_use]
#[allow(clippy::cast_precision_loss, reason = "2^53 microseconds are 285 years")]
pub fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

fn bucket(micros: u64) -> usize {
    BOUNDS.partition_point(|bound| *bound < micros).min(BUCKETS - 1)
}

fn bound_of(index: u16) -> u64 {
    BOUNDS[usize::from(index)]
}

/// Counts durations without a lock. A shard gets its memory when a thread first uses it.
#[derive(Debug)]
pub struct Histogram(Box<[OnceLock<Box<Shard>>]>);

#[derive(Debug)]
struct Shard {
    micros: AtomicU64,
    counts: [AtomicU64; BUCKETS],
}

impl Histogram {
    /// An empty one; several `shards` keep threads from waiting for each other.
    pub(crate) fn new(shards: usize) -> Histogram {
        Histogram((0..shards).map(|_| OnceLock::new()).collect())
    }

    /// Counts one duration, in microseconds.
    pub fn record(&self, micros: u64) {
        let shard = self.0[own_shard() % self.0.len()].get_or_init(|| {
            Box::new(Shard { micros: AtomicU64::new(0), counts: [const { AtomicU64::new(0) }; BUCKETS] })
        });
        shard.micros.fetch_add(micros, Ordering::Relaxed);
        shard.counts[bucket(micros)].fetch_add(1, Ordering::Relaxed);
    }

    /// All durations counted so far.
    #[must_use]
    pub fn read(&self) -> Durations {
        let mut all = Durations::default();
        for shard in self.0.iter().filter_map(OnceLock::get) {
            all.micros += shard.micros.load(Ordering::Relaxed);
            for (index, count) in (0..).zip(&shard.counts) {
                let count = count.load(Ordering::Relaxed);
                if count > 0 {
                    all.count += count;
                    *all.buckets.entry(index).or_default() += count;
                }
            }
        }
        all
    }
}

/// Durations that were counted in some time, on one node or on several.
///
/// On the wire: `[per_second, [count, micros, distance to the next bucket, its count, ...]]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(into = "(f64, Vec<u64>)", from = "(f64, Vec<u64>)")]
pub struct Durations {
    /// Average number per second.
    pub per_second: f64,
    /// Number of durations.
    pub count: u64,
    /// Their sum, in microseconds.
    pub micros: u64,
    /// Buckets that are not empty, by their index, with the number of durations in each. Without any only
    /// `count` and `micros` are known.
    buckets: BTreeMap<u16, u64>,
}

impl Durations {
    /// Adds those of another thread, node or method.
    pub fn add(&mut self, other: &Durations) {
        self.per_second += other.per_second;
        self.count += other.count;
        self.micros += other.micros;
        for (index, count) in &other.buckets {
            *self.buckets.entry(*index).or_default() += count;
        }
    }

    /// Those counted since `earlier` was read from the same histogram, `seconds` ago (not 0).
    #[must_use]
    pub fn since(&self, earlier: &Durations, seconds: f64) -> Durations {
        let before = |index| earlier.buckets.get(index).copied().unwrap_or_default();
        let left = self.buckets.iter().map(|(index, count)| (*index, count.saturating_sub(before(index))));
        let buckets: BTreeMap<_, _> = left.filter(|(_, count)| *count > 0).collect();
        let count = buckets.values().sum();
        #[allow(clippy::cast_precision_loss, reason = "counts are far below 2^53")]
        Durations {
            per_second: count as f64 / seconds,
            count,
            micros: self.micros.saturating_sub(earlier.micros),
            buckets,
        }
    }

    /// The duration that `per_mille` of all do not exceed, in microseconds; `None` if that is not known.
    #[must_use]
    pub fn percentile(&self, per_mille: u64) -> Option<u64> {
        let rank = (self.count * per_mille).div_ceil(1000).max(1);
        let mut seen = 0;
        let mut all = self.buckets.iter();
        all.find(|(_, count)| {
            seen += **count;
            seen >= rank
        })
        .map(|(index, _)| bound_of(*index))
    }

    /// Number of durations in each bucket as other programs get them: up to each of [`BOUNDS_US`], and above.
    #[must_use]
    pub fn by_bound(&self) -> Vec<u64> {
        let mut counts = vec![0; BOUNDS_US.len() + 1];
        for (index, count) in &self.buckets {
            counts[BOUNDS_US.partition_point(|bound| *bound < bound_of(*index))] += count;
        }
        counts
    }

    /// Bytes that the buckets have at least in a message.
    pub(crate) fn buckets_bytes(&self) -> usize {
        let digits = |count: &u64| count.checked_ilog10().unwrap_or(0) as usize + 1;
        // The distance has a digit, and both numbers a comma.
        self.buckets.values().map(|count| digits(count) + 3).sum()
    }

    /// Their number and sum alone, which need less room in a message.
    #[must_use]
    pub fn without_buckets(&self) -> Durations {
        Durations { buckets: BTreeMap::new(), ..*self }
    }
}

impl<'a> Sum<&'a Durations> for Durations {
    fn sum<I: Iterator<Item = &'a Durations>>(all: I) -> Durations {
        all.fold(Durations::default(), |mut sum, one| {
            sum.add(one);
            sum
        })
    }
}

impl From<Durations> for (f64, Vec<u64>) {
    fn from(durations: Durations) -> (f64, Vec<u64>) {
        let mut numbers = vec![durations.count, durations.micros];
        let mut last = 0;
        for (index, count) in durations.buckets {
            numbers.extend([u64::from(index - last), count]);
            last = index;
        }
        (durations.per_second, numbers)
    }
}

impl From<(f64, Vec<u64>)> for Durations {
    fn from((per_second, numbers): (f64, Vec<u64>)) -> Durations {
        let (sums, pairs) = numbers.split_at(numbers.len().min(2));
        let mut last = 0_u16;
        let slots = pairs.chunks_exact(2).map(|pair| {
            last = last.saturating_add(u16::try_from(pair[0]).unwrap_or(u16::MAX));
            (last, pair[1])
        });
        // A node of another version may have more buckets.
        let buckets = slots.take_while(|(index, _)| usize::from(*index) < BUCKETS).collect();
        let sum = |at: usize| sums.get(at).copied().unwrap_or_default();
        Durations { per_second, count: sum(0), micros: sum(1), buckets }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_bound_is_at_most_a_twentieth_above_every_value_of_its_bucket() {
        assert!(BOUNDS.is_sorted_by(|a, b| a < b));
        for value in (0..5_000).chain((13..33).map(|bits| 1 << bits)).chain(BOUNDS) {
            let bound = BOUNDS[bucket(value)];
            assert!(value <= bound && bound - value <= value / 20, "{value} in a bucket up to {bound}");
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
        assert_eq!(BOUNDS[BUCKETS - 1], 10_000_000_000);
    }

    #[test]
    fn percentiles_of_a_known_set() {
        let histogram = Histogram::new(1);
        (1..=1000).for_each(|value| histogram.record(value * 1000));
        let all = histogram.read();
        assert_eq!(
            [500, 950, 990, 1000].map(|part| all.percentile(part)),
            [500_000, 950_000, 1_000_000, 1_000_000].map(Some)
        );
        assert_eq!((all.count, all.micros), (1000, 500_500_000));
        assert_eq!(Durations::default().percentile(500), None);
        assert_eq!(all.without_buckets().percentile(500), None);
    }

    proptest! {
        #[test]
        fn the_sum_over_nodes_equals_one_histogram_of_all_values(
            nodes in proptest::collection::vec(proptest::collection::vec(0..20_000_000_000_u64, 0..200), 1..8)
        ) {
            let (one, mut sum) = (Histogram::new(1), Durations::default());
            for values in &nodes {
                let own = Histogram::new(1);
                values.iter().for_each(|value| { own.record(*value); one.record(*value) });
                // As it arrives at another node.
                sum.add(&Durations::from(<(f64, Vec<u64>)>::from(own.read())));
            }
            prop_assert_eq!(sum, one.read());
        }

        #[test]
        fn a_window_has_exactly_the_values_that_were_counted_in_it(
            before in proptest::collection::vec(0..10_000_000_u64, 0..100),
            within in proptest::collection::vec(0..10_000_000_u64, 0..100),
        ) {
            let (histogram, wanted) = (Histogram::new(2), Histogram::new(1));
            before.iter().for_each(|value| histogram.record(*value));
            let earlier = histogram.read();
            within.iter().for_each(|value| { histogram.record(*value); wanted.record(*value) });
            let window = histogram.read().since(&earlier, 1.0);
            prop_assert_eq!(Durations { per_second: 0.0, ..window }, wanted.read());
        }
    }
}
