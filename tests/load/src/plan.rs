//! Orders to a worker process, and its reports. Both are lines of JSON.

use std::collections::{BTreeMap, BTreeSet};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::script::Workload;
use crate::target::{Target, Transport};

/// Part of a run that one process does.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) workload: Workload,
    pub(crate) targets: Vec<Target>,
    /// Share of each target in the connections.
    pub(crate) weights: Vec<u32>,
    /// Connections of this process: the first number, and the number behind the last.
    pub(crate) numbers: (u32, u32),
    /// Connections of all processes.
    pub(crate) connections: u32,
    /// New connections per second, of all processes together; `None` for as many as possible.
    pub(crate) connects_per_s: Option<f64>,
    /// Seconds between two requests of a connection; `None`: the next one follows the response.
    pub(crate) interval_s: Option<f64>,
    /// Seconds of the measurement.
    pub(crate) duration_s: u64,
    /// Seconds for which a client that is refused tries again.
    pub(crate) patience_s: u64,
    /// Whether lost connections are opened again.
    pub(crate) reconnects: bool,
}

impl Plan {
    /// Transports of all connections, in the order in which they are opened.
    pub(crate) fn transports(&self) -> BTreeSet<Transport> {
        self.targets.iter().map(|target| target.transport).collect()
    }

    /// Number of the target for the connection with this number.
    pub(crate) fn target(&self, number: u32) -> usize {
        let mut at = number % self.weights.iter().sum::<u32>();
        for (target, weight) in self.weights.iter().enumerate() {
            match at.checked_sub(*weight) {
                Some(rest) => at = rest,
                None => return target,
            }
        }
        0
    }
}

/// State of a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Phase {
    #[default]
    Opening,
    /// All connections by so many transports are open, or refused.
    Ready(usize),
    /// With the number of the second, from 0.
    Second(u64),
    /// All is done.
    Over,
}

/// Events since the last report of a worker.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tick {
    pub(crate) phase: Phase,
    /// Connections that are open now.
    pub(crate) open: u64,
    pub(crate) counts: Counts,
    /// Microseconds and how many requests took them, as a histogram has them.
    pub(crate) latency: Vec<(u64, u64)>,
}

/// Counted events, of one report or of a whole run.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub(crate) opened: u64,
    /// Clients that were not let in, by cause.
    pub(crate) refused: Causes,
    /// Clients that try no more, by cause.
    pub(crate) given_up: Causes,
    /// Connections that broke, by cause.
    pub(crate) lost: Causes,
    /// Responses that are not right, by kind.
    pub(crate) errors: Causes,
    /// Requests that this program sent too late.
    pub(crate) late: u64,
}

pub(crate) type Causes = BTreeMap<String, u64>;

impl Counts {
    pub(crate) fn add(&mut self, other: &Counts) {
        self.opened += other.opened;
        self.late += other.late;
        for (to, from) in [
            (&mut self.refused, &other.refused),
            (&mut self.given_up, &other.given_up),
            (&mut self.lost, &other.lost),
            (&mut self.errors, &other.errors),
        ] {
            for (cause, count) in from {
                *to.entry(cause.clone()).or_default() += count;
            }
        }
    }
}

/// An empty histogram of microseconds, to three digits.
pub(crate) fn histogram() -> Histogram<u64> {
    let Ok(histogram) = Histogram::new(3) else { unreachable!("three digits are allowed") };
    histogram
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Revision;

    #[test]
    fn connections_are_shared_by_weight() {
        let workload = Workload {
            revision: Revision::Modern,
            method: String::new(),
            params: serde_json::Value::Null,
            text: None,
            headers: String::new(),
        };
        let plan = Plan {
            workload,
            targets: Vec::new(),
            weights: vec![7, 1, 2],
            numbers: (0, 0),
            connections: 0,
            connects_per_s: None,
            interval_s: None,
            duration_s: 0,
            patience_s: 0,
            reconnects: false,
        };
        let mut counts = [0; 3];
        (0..1_000).for_each(|number| counts[plan.target(number)] += 1);
        assert_eq!(counts, [700, 100, 200]);
    }
}
