//! All times and thresholds of consensus, with their reasons.

use std::time::Duration;

use erlmcp_peer::millis;
use openraft::{Config, SnapshotPolicy};

use crate::error::RaftError;

/// The longest wait for an entry to be committed, unless the caller sets a shorter one. To write it again
/// sooner would only add to the work of a slow disk.
pub(crate) const COMMIT_TIME: Duration = Duration::from_secs(10);

/// Times and thresholds of one node. None has a default here: the node takes them from its configuration, and
/// from constants where no operator has a reason to change one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// Interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// The shortest wait before an election, after the leader's lease (`election_max`) ended.
    pub election_min: Duration,
    /// The longest wait before an election, and the leader's lease: a dead leader is replaced within twice
    /// this.
    pub election_max: Duration,
    /// The longest wait for a receipt.
    pub propose: Duration,
    /// The longest wait for an operator's request to be carried out.
    pub operate: Duration,
    /// The longest wait of a leader that stops for its successor.
    pub transfer_leadership: Duration,
    /// Time without any request from the others after which they cannot reach the leader, and it hands over.
    pub unheard: Duration,
    /// The longest backoff between two attempts to join.
    pub join_backoff: Duration,
    /// Time for which a learner must be healthy before it may vote; it need not wait while the cluster forms.
    pub promote_after: Duration,
    /// Time for which a voter must be silent before a learner replaces it.
    pub replace_after: Duration,
    /// Interval at which the leader compares the membership with the ledger, besides every change.
    pub reconcile: Duration,
    /// A learner may vote when it is fewer entries behind than this.
    pub lag_max: u64,
    /// Number of entries after which a snapshot is taken.
    pub snapshot_entries: u64,
    /// Number of entries kept behind a snapshot, for followers that are a little behind.
    pub keep_entries: u64,
}

impl Timing {
    /// Time without contact after which a peer counts as silent.
    pub(crate) fn silence(&self) -> Duration {
        self.election_max * 2
    }

    /// Time without any response after which a member is down. An election ends within it.
    pub(crate) fn down_after(&self) -> Duration {
        self.silence() + self.heartbeat * 4
    }

    /// Time limit of one message with log entries. openraft's own limit is the heartbeat, less than one sync
    /// on a busy disk may take. A missed message only delays the detection of a broken connection.
    pub(crate) fn append(&self) -> Duration {
        self.election_min
    }

    /// openraft's settings.
    pub(crate) fn config(&self, cluster_id: &str) -> Result<Config, RaftError> {
        let config = Config {
            cluster_name: cluster_id.to_owned(),
            heartbeat_interval: millis(self.heartbeat),
            election_timeout_min: millis(self.election_min),
            election_timeout_max: millis(self.election_max),
            install_snapshot_timeout: 30_000,
            max_payload_entries: 256,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_entries),
            max_in_snapshot_log_to_keep: self.keep_entries,
            replication_lag_threshold: self.snapshot_entries.saturating_mul(2),
            purge_batch_size: 256,
            // Until the log names this incarnation of the node, see `elect`.
            enable_elect: false,
            // A node that cannot win must not raise the term when it returns.
            enable_pre_vote: Some(true),
            // Otherwise a leader that only some nodes can receive may block writes for ever.
            quorum_loss_probe_interval: Some(millis(self.election_max) * 2),
            // A restarted leader is elected like any other.
            enable_leader_restore: Some(false),
            allow_log_reversion: None,
            backoff: "100ms 200ms ..500ms".to_owned(),
            ..Config::default()
        };
        config.validate().map_err(|error| RaftError::Settings(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timing_for_tests::timing;

    #[test]
    fn fitting_times_are_accepted_and_a_heartbeat_slower_than_an_election_is_not() {
        assert!(timing().config("c").is_ok());
        let slow = Timing { heartbeat: Duration::from_secs(4), ..timing() };
        assert!(matches!(slow.config("c"), Err(RaftError::Settings(_))));
    }

    #[test]
    fn a_returning_node_raises_no_term_and_a_leader_without_a_quorum_gives_up() {
        let config = timing().config("c").unwrap();
        assert_eq!(config.enable_pre_vote, Some(true));
        assert_eq!(config.quorum_loss_probe_interval, Some(6_000));
        assert!(!config.enable_elect, "no election before the log names this incarnation");
        assert_eq!(config.enable_leader_restore, Some(false));
    }
}
