//! Permission to stand for election: only for the incarnation that the cluster has as a member.
//!
//! openraft identifies nodes by id only. If an id was used before, the new node reads at the beginning of the
//! log about a group in which "it" votes, perhaps alone; that was its predecessor. Standing for election then
//! would split the cluster. So elections are disabled at first, and enabled once the newest membership in the
//! log contains this very incarnation. The log never goes back behind that point, because the removal of the
//! predecessor was committed earlier.

use std::sync::Arc;
use std::time::Duration;

use crate::replica_inner::ReplicaInner;
use crate::types::Metrics;

/// Enables elections when it may, then ends.
pub(crate) async fn run(core: Arc<ReplicaInner>) {
    if core.wait(Duration::MAX, |metrics| names_this_life(&core, metrics)).await {
        core.raft.runtime_config().elect(true);
    }
}

fn names_this_life(core: &ReplicaInner, metrics: &Metrics) -> bool {
    let node = metrics.membership_config.membership().get_node(&core.id());
    node.is_some_and(|node| node.tag(core.id()) == core.me)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use erlmcp_ledger::Incarnation;
    use erlmcp_peer::{ClusterSecret, NodeTag, PeerAuth, PeerChannel, PeerClient, PeerClock, Target};
    use openraft::EntryPayload;
    use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
    use openraft::vote::RaftLeaderIdExt as _;

    use super::*;
    use crate::identity::NodeIdentity;
    use crate::network::raft_client::APPEND;
    use crate::replica::Replica;
    use crate::replica_for_tests::options;
    use crate::types::{Entry, LogId, MemberNode, TypeConfig, Vote};

    const TIME: Duration = Duration::from_secs(60);

    /// First message of a leader, node 3: the group as it was when node 1 was alone, in the incarnation
    /// `incarnation`.
    fn beginning(incarnation: Incarnation) -> AppendEntriesRequest<TypeConfig> {
        let node = MemberNode { peer_address: "127.0.0.1:1".to_owned(), incarnation };
        let members =
            openraft::Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, node)])).unwrap();
        let log_id = LogId::new(openraft::alias::LeaderIdOf::<TypeConfig>::new_committed(1, 1), 0);
        AppendEntriesRequest {
            vote: Vote::new_committed(2, 3),
            prev_log_id: None,
            entries: vec![Entry { log_id, payload: EntryPayload::Membership(members) }],
            leader_commit: Some(log_id),
        }
    }

    /// Starts node 1, sends it the beginning of the log, and returns whether it then elects itself.
    async fn elects_itself(is_same_life: bool) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let secret = ClusterSecret::from_text("0123456789abcdef0123456789abcdef").unwrap();
        let (identity, _) = NodeIdentity::init(dir.path(), 1, false, &secret).unwrap();
        let me = NodeTag::from(&identity);
        let replica = Replica::start(options(dir.path(), identity, &secret)).await.unwrap();
        let three = NodeTag { id: 3, incarnation: Incarnation::new(3) };
        let client = PeerClient::new(PeerAuth::new(secret, three, PeerClock::start()));
        let target = Target { address: replica.peer_address().to_string(), node: Some(me) };
        let named = if is_same_life { me.incarnation } else { Incarnation::new(99) };
        let body = serde_json::to_vec(&beginning(named)).unwrap();
        let response = client.post(&target, PeerChannel::Append, APPEND, body.into(), TIME).await.unwrap();
        let response: AppendEntriesResponse<TypeConfig> = serde_json::from_slice(&response).unwrap();
        assert!(response.is_success());
        // A node that is alone does not wait for an election timeout: half a second shows a wrong election.
        let time = if is_same_life { TIME } else { Duration::from_millis(500) };
        let elected = |metrics: &Metrics| metrics.current_leader == Some(1);
        let is_elected = replica.wait(time, elected).await;
        replica.stop_at_once().await.unwrap();
        is_elected
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_new_life_does_not_take_its_predecessors_vote_for_its_own() {
        assert!(!elects_itself(false).await);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_that_the_log_names_in_this_life_does_elect_itself() {
        assert!(elects_itself(true).await);
    }
}
