//! Adds up what the processes report, and shows it meanwhile.

use std::io::{IsTerminal as _, stderr};
use std::time::Duration;

use anyhow::Result;
use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::time::Instant;

use crate::plan::{Counts, Phase, Tick, histogram};
use crate::report::{ms, print_error};

/// Events of all processes.
pub(crate) struct Progress {
    /// Latest phase and open connections of each process.
    workers: Vec<(Phase, u64)>,
    connections: u32,
    pub(crate) latency: Histogram<u64>,
    pub(crate) counts: Counts,
    pub(crate) seconds: Vec<Second>,
    is_terminal: bool,
    /// When the open connections were last shown.
    said: Instant,
    shown: usize,
}

/// Events of one second.
#[derive(Serialize)]
pub(crate) struct Second {
    pub(crate) second: usize,
    pub(crate) open: u64,
    pub(crate) requests: u64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
    pub(crate) errors: u64,
    pub(crate) lost: u64,
    #[serde(skip)]
    latency: Histogram<u64>,
}

impl Progress {
    pub(crate) fn new(workers: usize, connections: u32) -> Progress {
        Progress {
            workers: vec![(Phase::Opening, 0); workers],
            connections,
            latency: histogram(),
            counts: Counts::default(),
            seconds: Vec::new(),
            is_terminal: stderr().is_terminal(),
            said: Instant::now(),
            shown: 0,
        }
    }

    /// The phase that all processes have reached.
    pub(crate) fn phase(&self) -> Phase {
        self.workers.iter().map(|(phase, _)| *phase).min().unwrap_or(Phase::Over)
    }

    /// Connections that are open now.
    pub(crate) fn open(&self) -> u64 {
        self.workers.iter().map(|(_, open)| open).sum()
    }

    /// Adds the report of a process.
    pub(crate) fn take(&mut self, worker: usize, tick: &Tick) -> Result<()> {
        self.workers[worker] = (tick.phase, tick.open);
        self.counts.add(&tick.counts);
        let second = match tick.phase {
            Phase::Second(second) => usize::try_from(second)?,
            _ => self.seconds.len().saturating_sub(1),
        };
        for (cause, count) in &tick.counts.lost {
            self.say(&format!("second {second}: {count} connections lost: {cause}"), true)?;
        }
        if tick.phase < Phase::Second(0) {
            let (open, wanted) = (self.open(), self.connections);
            if self.said.elapsed() >= Duration::from_secs(1) || open == u64::from(wanted) {
                self.said = Instant::now();
                self.say(&format!("{open} of {wanted} connections are open"), false)?;
            }
            return Ok(());
        }
        while self.seconds.len() <= second {
            self.seconds.push(Second::new(self.seconds.len()));
        }
        let row = &mut self.seconds[second];
        row.errors += tick.counts.errors.values().sum::<u64>();
        row.lost += tick.counts.lost.values().sum::<u64>();
        for (us, count) in &tick.latency {
            row.latency.record_n(*us, *count)?;
            self.latency.record_n(*us, *count)?;
        }
        self.finish_rows()
    }

    /// Completes the seconds that all processes have reported.
    fn finish_rows(&mut self) -> Result<()> {
        let whole = match self.phase() {
            Phase::Second(second) => usize::try_from(second)? + 1,
            Phase::Over => self.seconds.len(),
            _ => 0,
        };
        let open = self.open();
        while self.shown < whole.min(self.seconds.len()) {
            let row = &mut self.seconds[self.shown];
            row.finish(open);
            let text = format!(
                "second {}: {open} open, {} requests, p99 {:.2} ms",
                row.second, row.requests, row.p99_ms
            );
            self.shown += 1;
            self.say(&text, false)?;
        }
        Ok(())
    }

    /// Shows a line; on a terminal the next one replaces it unless it `stays`.
    fn say(&self, line: &str, stays: bool) -> Result<()> {
        match (self.is_terminal, stays) {
            (true, false) => print_error(&format!("\r\x1b[K{line}")),
            (true, true) => print_error(&format!("\r\x1b[K{line}\n")),
            (false, _) => print_error(&format!("{line}\n")),
        }
    }

    /// Removes the line that would be replaced.
    pub(crate) fn clear(&self) -> Result<()> {
        if self.is_terminal { print_error("\r\x1b[K") } else { Ok(()) }
    }
}

impl Second {
    fn new(second: usize) -> Second {
        Second {
            second,
            open: 0,
            requests: 0,
            p50_ms: 0.0,
            p99_ms: 0.0,
            max_ms: 0.0,
            errors: 0,
            lost: 0,
            latency: histogram(),
        }
    }

    fn finish(&mut self, open: u64) {
        let latency = std::mem::replace(&mut self.latency, histogram());
        (self.open, self.requests) = (open, latency.len());
        self.p50_ms = ms(latency.value_at_quantile(0.5));
        self.p99_ms = ms(latency.value_at_quantile(0.99));
        self.max_ms = ms(latency.max());
    }
}
