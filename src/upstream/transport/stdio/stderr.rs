//! Logs the lines that children write on stderr, at level `debug`. The text is untrusted, and limited in
//! length and rate so that one child cannot flood the log. The last lines are kept, because they often
//! explain its end.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::process::ChildStderr;
use tokio::time::{MissedTickBehavior, interval};

use crate::upstream::transport::lines::{Line, LineReader};
use crate::upstream::upstream_state::UpstreamState;

/// Longest line logged, in bytes; of a longer one the head.
const LINE_BYTES_MAX: usize = 4_096;
/// Lines logged immediately, and in each second after that.
const LINES_PER_SECOND: u32 = 50;
/// Name under which the lines are switched on: `telemetry.log = "info,erlmcp::upstream::stderr=debug"`.
const TARGET: &str = "erlmcp::upstream::stderr";
/// Lines kept of one child, and how many characters of each.
const KEPT: (usize, usize) = (3, 200);

/// The last lines of one child, oldest first.
#[derive(Debug, Default)]
pub(super) struct LastLines(Mutex<VecDeque<String>>);

impl LastLines {
    fn keep(&self, line: &str) {
        let mut lines = self.0.lock();
        if lines.len() >= KEPT.0 {
            lines.pop_front();
        }
        lines.push_back(line.trim().chars().take(KEPT.1).collect());
    }

    /// All of them on one line.
    pub(super) fn text(&self) -> String {
        self.0.lock().iter().map(String::as_str).collect::<Vec<_>>().join(" | ")
    }
}

/// Logs the lines of one child until it closes its stderr.
pub(super) async fn log(state: Arc<UpstreamState>, pid: u32, stderr: ChildStderr, last: Arc<LastLines>) {
    let upstream = state.name();
    let mut lines = LineReader::new(stderr, LINE_BYTES_MAX);
    let mut second = interval(Duration::from_secs(1));
    second.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut left, mut cut) = (LINES_PER_SECOND, 0_u64);
    loop {
        tokio::select! {
            _ = second.tick() => {
                left = LINES_PER_SECOND;
                if cut > 0 {
                    tracing::debug!(target: TARGET, %upstream, pid, lines = cut, "stderr of an upstream is \
                        too long; some lines were left out");
                    cut = 0;
                }
            }
            line = lines.next() => {
                let Some(Line::Whole(line) | Line::TooLong(line)) = line else { return };
                let line = String::from_utf8_lossy(&line);
                let line = state.secrets.redact(&line);
                last.keep(&line);
                if left == 0 {
                    cut += 1;
                    continue;
                }
                left -= 1;
                tracing::debug!(target: TARGET, %upstream, pid, stderr = ?line, "stderr of an upstream");
            }
        }
    }
}
