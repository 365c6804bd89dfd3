//! The time since a majority last responded to the leader, and the log index that a node must apply to be up
//! to date.
//!
//! A leader knows this by itself and sends it with every heartbeat. A leader that is cut off continues to
//! send heartbeats, so receiving them proves nothing. The value of an earlier leader is kept, so a change of
//! leader does not look like a gap.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use erlmcp_peer::{PeerClock, millis};
use openraft::Instant as _;
use openraft::raft::AppendEntriesRequest;
use openraft::vote::RaftLeaderId as _;
use serde::{Deserialize, Serialize};

use crate::types::{LogId, Metrics, TypeConfig, Vote};

/// A message without entries, with the leader's report about its majority. A receiver that knows only
/// openraft's message reads that and ignores the rest.
#[derive(Serialize)]
pub(crate) struct Heartbeat<'a> {
    #[serde(flatten)]
    pub(crate) message: &'a AppendEntriesRequest<TypeConfig>,
    #[serde(flatten)]
    pub(crate) report: QuorumReport,
}

/// The leader's report about its majority.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct QuorumReport {
    /// Time since its last response; `None` if this leader has had none.
    #[serde(default)]
    majority_ms: Option<u64>,
}

/// Knowledge of this process.
#[derive(Debug)]
pub(crate) struct QuorumContact {
    clock: PeerClock,
    /// When a majority last responded to its leader, in milliseconds of our clock; 0 is never.
    responded_ms: AtomicU64,
    /// This node leads and votes alone: it is its own majority.
    is_alone: AtomicBool,
    /// Committed index when this node first had contact with a leader that knows it.
    begin: OnceLock<u64>,
}

impl QuorumContact {
    pub(crate) fn new(clock: PeerClock) -> Self {
        let (responded_ms, is_alone) = (AtomicU64::new(0), AtomicBool::new(false));
        Self { clock, responded_ms, is_alone, begin: OnceLock::new() }
    }

    /// Time since a majority last responded to its leader.
    pub(crate) fn silent_ms(&self) -> Option<u64> {
        if self.is_alone.load(Ordering::Relaxed) {
            return Some(0);
        }
        let responded = self.responded_ms.load(Ordering::Relaxed);
        (responded > 0).then(|| self.clock.uptime_ms().saturating_sub(responded))
    }

    /// The log index that this node must apply to be up to date after its start; `None` until a leader has
    /// reported it.
    pub(crate) fn begin(&self) -> Option<u64> {
        self.begin.get().copied()
    }

    pub(crate) fn report(&self) -> QuorumReport {
        QuorumReport { majority_ms: self.silent_ms() }
    }

    /// Updates the values from our own core, while this node leads.
    pub(crate) fn note_metrics(&self, id: u64, metrics: &Metrics) {
        let is_leader = metrics.state.is_leader();
        let mut voters = metrics.membership_config.membership().voter_ids();
        let is_alone = is_leader && voters.next() == Some(id) && voters.next().is_none();
        if self.is_alone.swap(is_alone, Ordering::Relaxed) || is_alone {
            self.note_response(0);
        }
        if !is_leader {
            return;
        }
        if let Some(responded) = &metrics.last_quorum_acked {
            self.note_response(millis(responded.elapsed()));
        }
        self.note_committed(metrics.current_term, metrics.cluster_committed.as_ref());
    }

    /// Updates the values from the leader that this node follows.
    pub(crate) fn note_report(&self, vote: &Vote, committed: Option<&LogId>, report: QuorumReport) {
        if let Some(ago_ms) = report.majority_ms {
            self.note_response(ago_ms);
        }
        self.note_committed(vote.leader_id().term(), committed);
    }

    /// A majority responded to its leader `ago_ms` ago.
    pub(crate) fn note_response(&self, ago_ms: u64) {
        let at_ms = self.clock.uptime_ms().saturating_sub(ago_ms);
        self.responded_ms.fetch_max(at_ms, Ordering::Relaxed);
    }

    /// A leader knows the committed index once an entry of its own term is committed.
    fn note_committed(&self, term: u64, committed: Option<&LogId>) {
        if let Some(committed) = committed.filter(|log_id| **log_id.committed_leader_id() == term) {
            self.begin.get_or_init(|| committed.index());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(Vote::new(term, 1).leader_id().to_committed(), index)
    }

    #[test]
    fn the_newest_response_counts_and_none_is_never() {
        let majority = QuorumContact::new(PeerClock::start());
        let say = |majority_ms| majority.note_report(&Vote::new(1, 1), None, QuorumReport { majority_ms });
        assert_eq!(majority.silent_ms(), None);
        say(None);
        assert_eq!(majority.silent_ms(), None, "a leader that knows nothing tells nothing");
        // The clock of the test has just started: only what is at least a millisecond old has a time.
        while majority.clock.uptime_ms() < 3 {
            std::thread::yield_now();
        }
        say(Some(0));
        let newest = majority.responded_ms.load(Ordering::Relaxed);
        say(Some(2));
        assert_eq!(majority.responded_ms.load(Ordering::Relaxed), newest, "an older response is no news");
        assert!(majority.silent_ms().is_some());
    }

    #[test]
    fn a_leader_reports_the_committed_index_after_its_own_commit_and_the_first_report_counts() {
        let majority = QuorumContact::new(PeerClock::start());
        let say = |committed: Option<LogId>| {
            majority.note_report(&Vote::new(3, 1), committed.as_ref(), QuorumReport::default());
        };
        say(None);
        say(Some(log_id(2, 40)));
        assert_eq!(majority.begin(), None, "there may be more from before its term");
        say(Some(log_id(3, 44)));
        say(Some(log_id(3, 50)));
        assert_eq!(majority.begin(), Some(44));
    }

    #[test]
    fn a_heartbeat_is_read_with_and_without_the_leaders_report() {
        let message = AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(3, 1),
            prev_log_id: None,
            entries: vec![],
            leader_commit: Some(log_id(3, 44)),
        };
        let heartbeat = Heartbeat { message: &message, report: QuorumReport { majority_ms: Some(7) } };
        let text = serde_json::to_vec(&heartbeat).unwrap();
        let read: AppendEntriesRequest<TypeConfig> = serde_json::from_slice(&text).unwrap();
        assert_eq!((read.vote, read.leader_commit), (message.vote, message.leader_commit));
        let report: QuorumReport = serde_json::from_slice(&text).unwrap();
        assert_eq!(report.majority_ms, Some(7));
        let plain = serde_json::to_vec(&message).unwrap();
        assert_eq!(serde_json::from_slice::<QuorumReport>(&plain).unwrap().majority_ms, None);
    }
}
