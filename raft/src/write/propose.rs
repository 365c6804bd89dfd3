//! Putting a command to the ledger, from any node.
//!
//! The leader writes the command; another node sends it there once, by the route that `forward` finds. An
//! attempt that certainly failed is repeated until the time is up. An attempt that may have succeeded, as
//! when the leader ended before it responded, is repeated only for a command that may be written twice.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_ledger::{Command, Reason, Receipt, Renewal};
use erlmcp_peer::{PeerError, PeerRefusal, PeerReply, PeerRequest, to_body};
use http::StatusCode;
use openraft::async_runtime::WatchReceiver as _;
use openraft::error::{ClientWriteError, RaftError};
use tokio::sync::oneshot;

use super::attempt::{Attempt, Committed};
use super::forward::LeaderRoute;
use crate::error::ProposeError;
use crate::replica_inner::ReplicaInner;
use crate::timing::COMMIT_TIME;
use crate::types::COMMAND_BYTES_MAX;

/// Path of a forwarded command.
pub(crate) const PROPOSE: &str = "/peer/v2/propose";

/// Time to wait for news of a leader before the next attempt.
const NEWS_TIME: Duration = Duration::from_millis(100);

/// Outcome of an attempt on a node that does not lead: nothing was written.
const NOT_LEADER: ProposeError = ProposeError::NoLeader { waited: Duration::ZERO };

impl ReplicaInner {
    /// Puts a command to the ledger, wherever the leader is, within the time of [`crate::Timing::propose`].
    ///
    /// # Errors
    /// [`ProposeError`]; only [`ProposeError::Unknown`] leaves open whether it was written.
    pub async fn propose(&self, command: Command) -> Result<Receipt, ProposeError> {
        Ok(self.propose_within(command, self.timing.propose).await?.receipt)
    }

    /// Proposes within `time` and returns the log index: wait until [`crate::View::applied`] reaches it to
    /// read your own write.
    ///
    /// # Errors
    /// As [`ReplicaInner::propose`].
    pub async fn propose_within(&self, command: Command, time: Duration) -> Result<Committed, ProposeError> {
        let begin_ms = self.clock.uptime_ms();
        let mut may_be_written = false;
        loop {
            let left = time.saturating_sub(self.clock.since(begin_ms));
            let outcome = self.propose_once(command.clone(), left).await;
            let is_unknown = matches!(outcome, Err(ProposeError::Unknown { .. }));
            may_be_written |= is_unknown;
            let waited = self.clock.since(begin_ms);
            if !is_unknown || !command.is_idempotent() || waited >= time {
                return outcome.map_err(|error| match may_be_written {
                    true => ProposeError::Unknown { waited },
                    false => error,
                });
            }
            tokio::time::sleep(NEWS_TIME).await;
        }
    }

    /// Puts `command` to the ledger once.
    async fn propose_once(&self, command: Command, time: Duration) -> Result<Committed, ProposeError> {
        let begin_ms = self.clock.uptime_ms();
        let json = encode(&command)?;
        // One for all attempts: a new one takes everything for news.
        let mut metrics = self.raft.metrics();
        loop {
            let left = time.saturating_sub(self.clock.since(begin_ms));
            if left.is_zero() {
                return Err(ProposeError::NoLeader { waited: time });
            }
            match self.route().await {
                Some(LeaderRoute::Local) => match self.propose_here(command.clone(), left).await {
                    Err(ProposeError::NoLeader { .. }) => {}
                    outcome => return outcome,
                },
                Some(route) => match self.post_to_leader(&route, PROPOSE, json.clone(), left).await {
                    Ok(response) => return read_committed(&response, time),
                    Err(error) => told(error, time)?,
                },
                None => {}
            }
            if self.fatal.initialized() {
                return Err(ProposeError::Stopped);
            }
            if let Ok(Err(_)) = tokio::time::timeout(NEWS_TIME.min(left), metrics.changed()).await {
                return Err(ProposeError::Stopped);
            }
        }
    }

    /// Writes `command` if this node leads; a single renewal together with those of others.
    pub(crate) async fn propose_here(&self, command: Command, time: Duration) -> Attempt {
        match command {
            Command::Renew { mut renewals } if renewals.len() == 1 => {
                self.renew_here(renewals.swap_remove(0), time).await
            }
            command => self.write_here(command, time).await,
        }
    }

    /// Writes `renewal` with those of others if this node leads.
    pub(crate) async fn renew_here(&self, renewal: Renewal, time: Duration) -> Attempt {
        let (response, responded) = oneshot::channel();
        // If the queue is full, nothing was written, and the node tries again.
        if !self.is_leader() || self.renewals.try_send((renewal, response)).is_err() {
            return Err(NOT_LEADER);
        }
        match tokio::time::timeout(time, responded).await {
            Ok(Ok(attempt)) => attempt,
            Ok(Err(_)) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::Unknown { waited: time }),
        }
    }

    /// Writes `command` as one entry if this node leads.
    pub(crate) async fn write_here(&self, command: Command, time: Duration) -> Attempt {
        if self.fatal.initialized() {
            return Err(ProposeError::Stopped);
        }
        encode(&command)?;
        let ledger = self.view().ledger.clone();
        let (version, reads) = (command.version(), ledger.reads());
        // A member of an older release would refuse every entry from this one on. Before the cluster is
        // formed there is none.
        if version > reads && ledger.cluster_id().is_some() {
            return Err(ProposeError::TooNew { version, reads });
        }
        match tokio::time::timeout(time, self.raft.client_write(command)).await {
            Ok(Ok(done)) => Ok(Committed { index: done.log_id.index(), receipt: done.data }),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => Err(NOT_LEADER),
            // It may have been appended before the core ended: to propose it again could apply it twice.
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown { waited: time }),
        }
    }

    /// Serves a forwarded command.
    pub(crate) async fn serve_propose(self: Arc<Self>, request: PeerRequest) -> PeerReply {
        let command = Command::from_json(&request.body).map_err(PeerRefusal::unreadable)?;
        let written = self.propose_here(command, COMMIT_TIME).await.map_err(|error| self.refuse(&error))?;
        self.report_copy(&written.receipt);
        Ok(to_body(&written))
    }

    /// Reports a process that renews a share which a newer process of its node has taken over.
    fn report_copy(&self, receipt: &Receipt) {
        let Receipt::Renewed(responses) = receipt else { return };
        let [Err(Reason::StaleLease { node, lease_id: 1.. })] = responses.as_slice() else { return };
        let view = self.view();
        let newer = view.ledger.members().get(node).map(|member| member.peer_address.as_str());
        tracing::error!(
            node,
            newer,
            "two processes run as the same node, with copies of one data directory; only the newer one gets \
             the node's share. Stop one of them"
        );
    }

    /// The response to a peer whose command has no receipt.
    pub(crate) fn refuse(&self, error: &ProposeError) -> PeerRefusal {
        let (status, code) = match error {
            ProposeError::NoLeader { .. } => return self.refuse_not_leader(),
            ProposeError::Stopped => return PeerRefusal::stopping(error),
            ProposeError::TooNew { .. } => (StatusCode::CONFLICT, "too_new"),
            ProposeError::TooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
            ProposeError::Unknown { .. } | ProposeError::Peer(_) => (StatusCode::GATEWAY_TIMEOUT, "maybe"),
        };
        PeerRefusal::new(status, code, error)
    }

    pub(crate) fn refuse_not_leader(&self) -> PeerRefusal {
        let leader = self.leader().filter(|leader| leader.id != self.id()).map(Box::new);
        let message = match &leader {
            Some(leader) => format!("node {} does not lead; node {} does", self.id(), leader.id),
            None => format!("node {} knows no leader", self.id()),
        };
        PeerRefusal { leader, ..PeerRefusal::new(StatusCode::MISDIRECTED_REQUEST, "not_leader", message) }
    }
}

/// Refuses a command that is too large: one entry that cannot be stored would end the store, here and on
/// every next leader.
fn encode(command: &Command) -> Result<Bytes, ProposeError> {
    match command.to_json() {
        Ok(json) if json.len() <= COMMAND_BYTES_MAX => Ok(json.into()),
        json => Err(ProposeError::TooLarge { bytes: json.map_or(usize::MAX, |json| json.len()) }),
    }
}

/// Whether to try again after the leader (or the supposed leader) did not write.
fn told(error: PeerError, time: Duration) -> Result<(), ProposeError> {
    match &error {
        PeerError::Lost { .. } => Err(ProposeError::Unknown { waited: time }),
        PeerError::Unreachable { .. } | PeerError::Unproven { .. } => Ok(()),
        PeerError::Refused { refusal, .. } => match refusal.code.as_str() {
            "maybe" => Err(ProposeError::Unknown { waited: time }),
            // A member of an older release passes nothing on.
            "not_leader" | "stopping" | "misdirected" | "unreachable" | "no_route" => Ok(()),
            _ => Err(ProposeError::Peer(error)),
        },
    }
}

fn read_committed(response: &[u8], time: Duration) -> Result<Committed, ProposeError> {
    // Written, but with a response that this release cannot read.
    serde_json::from_slice(response).map_err(|_| ProposeError::Unknown { waited: time })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_attempts_that_certainly_failed_are_repeated() {
        let (address, problem) = (String::new(), String::new());
        let refused = |code: &str| PeerError::Refused {
            address: String::new(),
            refusal: PeerRefusal::new(StatusCode::CONFLICT, code, ""),
        };
        let again = [
            PeerError::Unreachable { address: address.clone(), problem: problem.clone() },
            refused("not_leader"),
            PeerError::Unproven { address: address.clone(), code: String::new(), message: String::new() },
            refused("stopping"),
            refused("misdirected"),
            refused("unreachable"),
        ];
        for error in again {
            assert!(told(error.clone(), NEWS_TIME).is_ok(), "{error}");
        }
        let maybe = [PeerError::Lost { address, problem }, refused("maybe")];
        for error in maybe {
            let told = told(error.clone(), NEWS_TIME);
            assert!(matches!(told, Err(ProposeError::Unknown { .. })), "{error}");
        }
        assert!(matches!(told(refused("too_large"), NEWS_TIME), Err(ProposeError::Peer(_))));
        assert!(matches!(read_committed(b"{}", NEWS_TIME), Err(ProposeError::Unknown { .. })));
    }
}
