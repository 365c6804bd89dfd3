//! Requests of an operator: hand over the leadership, remove a node, drain a node. From any node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_ledger::{Command, NodeId, Reason};
use erlmcp_peer::{PeerError, PeerRefusal, PeerReply, PeerRequest, to_body};
use http::StatusCode;
use openraft::async_runtime::WatchReceiver as _;
use serde::{Deserialize, Serialize};

use super::reconciler::{gather, silent_for};
use super::voters::{is_alive, silent_majority, successor};
use crate::error::{AdminError, ProposeError};
use crate::replica_inner::{Fatal, ReplicaInner};
use crate::types::Metrics;
use crate::write::forward::LeaderRoute;

/// Path of the request that another node becomes the leader.
pub(crate) const LEAD: &str = "/peer/v2/lead";

/// Path of the request that checks whether a node can be removed.
pub(crate) const REMOVABLE: &str = "/peer/v2/removable";

/// Time to wait until a leader is known.
const LEADER_TIME: Duration = Duration::from_secs(3);

/// Interval at which the leader is asked again to hand over while the successor catches up.
const AGAIN_TIME: Duration = Duration::from_millis(250);

/// Node that should lead; `None` is the best placed voter.
#[derive(Debug, Serialize, Deserialize)]
struct LeadRequest {
    to: Option<NodeId>,
}

/// The node that is to go.
#[derive(Debug, Serialize, Deserialize)]
struct RemovableRequest {
    node: NodeId,
}

/// Obstacle.
#[derive(Debug, Serialize, Deserialize)]
struct RemovableReply {
    silent_majority: Option<SilentMajority>,
}

/// Voters of which too many are silent.
#[derive(Debug, Serialize, Deserialize)]
struct SilentMajority {
    voters: Vec<NodeId>,
    silent: Vec<NodeId>,
}

/// Node that leads now.
#[derive(Debug, Serialize, Deserialize)]
struct LeadReply {
    leader: NodeId,
}

impl ReplicaInner {
    /// Waits until the metrics satisfy `is_so`; false when the time was up or the core stopped.
    pub(crate) async fn wait(&self, time: Duration, is_so: impl Fn(&Metrics) -> bool) -> bool {
        let mut metrics = self.raft.metrics();
        let arrival = async {
            while !is_so(&self.metrics()) {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        tokio::time::timeout(time, arrival).await == Ok(Some(()))
    }

    /// Hands the leadership to `to`, or to the best placed voter. Returns the new leader.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn transfer_leader(&self, to: Option<NodeId>) -> Result<NodeId, AdminError> {
        if !self.wait(LEADER_TIME, |metrics| metrics.current_leader.is_some()).await {
            return Err(ProposeError::NoLeader { waited: LEADER_TIME }.into());
        }
        let time = self.timing.operate;
        let new_leader = match self.route().await {
            Some(LeaderRoute::Local) => return self.transfer_here(to).await,
            Some(route) => self
                .read_lead(self.post_to_leader(&route, LEAD, to_body(&LeadRequest { to }), time).await, to)?,
            None => return Err(ProposeError::NoLeader { waited: LEADER_TIME }.into()),
        };
        self.wait(LEADER_TIME, |metrics| metrics.current_leader == Some(new_leader)).await;
        Ok(new_leader)
    }

    fn read_lead(
        &self,
        response: Result<Bytes, PeerError>,
        to: Option<NodeId>,
    ) -> Result<NodeId, AdminError> {
        let body = response.map_err(|error| match (error.code(), to) {
            (Some("not_a_voter"), Some(node)) => AdminError::NotAVoter { node, voters: self.voters() },
            (Some("no_successor"), _) => AdminError::NoSuccessor,
            (Some("not_yet"), _) => self.not_yet("handing over the leadership"),
            _ => ProposeError::Peer(error).into(),
        })?;
        let unknown = |_| ProposeError::Unknown { waited: self.timing.operate };
        Ok(serde_json::from_slice::<LeadReply>(&body).map_err(unknown)?.leader)
    }

    /// The part of [`transfer_leader`] that runs on the leader.
    pub(crate) async fn transfer_here(&self, to: Option<NodeId>) -> Result<NodeId, AdminError> {
        let voters = self.voters();
        if let Some(node) = to.filter(|node| !voters.contains(node)) {
            return Err(AdminError::NotAVoter { node, voters });
        }
        if to == Some(self.id()) {
            return Ok(self.id());
        }
        let to = match to {
            Some(to) => to,
            None => self.successor().await.ok_or(AdminError::NoSuccessor)?,
        };
        let begin_ms = self.clock.uptime_ms();
        while self.clock.since(begin_ms) < self.timing.operate {
            let outcome = self.raft.trigger().transfer_leader(to).await;
            outcome.map_err(|_| AdminError::Propose(ProposeError::Stopped))?;
            let moved = |metrics: &Metrics| metrics.current_leader.is_some_and(|leader| leader != self.id());
            if self.wait(AGAIN_TIME, moved).await
                && let Some(leader) = self.metrics().current_leader
            {
                return Ok(leader);
            }
        }
        Err(self.not_yet("handing over the leadership"))
    }

    /// The voter that takes over from this leader. A new leader has no news from the others yet, so it waits
    /// a while before it reports that there is none.
    async fn successor(&self) -> Option<NodeId> {
        let is_known = |metrics: &Metrics| {
            let has_heard = |node: &NodeId| *node == self.id() || silent_for(metrics, *node).is_some();
            self.best_successor(metrics).is_some() || self.voters().iter().all(has_heard)
        };
        self.wait(self.timing.silence(), is_known).await;
        self.best_successor(&self.metrics())
    }

    /// The voter that is best placed to take over, by what this leader knows.
    fn best_successor(&self, metrics: &Metrics) -> Option<NodeId> {
        successor(&gather(self, metrics, false), &self.voters().into_iter().collect())
    }

    /// Resolves when no other voter has responded to this leader for four heartbeats, as when all nodes are
    /// stopped.
    pub(crate) async fn until_no_quorum(&self) {
        let begin_ms = self.clock.uptime_ms();
        let responses = |node: NodeId| {
            let silent = silent_for(&self.metrics(), node).unwrap_or_else(|| self.clock.since(begin_ms));
            node != self.id() && silent < self.timing.heartbeat * 4
        };
        while self.voters().into_iter().any(responses) {
            tokio::time::sleep(self.timing.heartbeat).await;
        }
    }

    fn voters(&self) -> Vec<NodeId> {
        self.metrics().membership_config.membership().voter_ids().collect()
    }

    fn not_yet(&self, what: &str) -> AdminError {
        AdminError::NotYet { what: what.to_owned(), waited: self.timing.operate }
    }

    /// Takes `node` out of the group and waits until no log entry is sent to it any more.
    ///
    /// The node must be drained, or `dead` must be set: the operator confirms that it will never return with
    /// its data. With `now` the operator also confirms that the node is not running, so its share is freed at
    /// once. If the node is running after all, the limit is broken.
    ///
    /// # Errors
    /// [`AdminError::NotYet`] if the removal was recorded but the voters could not be changed in time; the
    /// leader continues.
    pub async fn remove(&self, node: NodeId, dead: bool, now: bool) -> Result<(), AdminError> {
        if let Some(SilentMajority { voters, silent }) = self.check_removable(node).await {
            return Err(AdminError::NoMajority { voters, silent });
        }
        let known = self.view().ledger.members().get(&node).map(|member| member.incarnation);
        let command = Command::RemoveMember { node, incarnation: known, dead, now };
        let is_drained = self.view().ledger.members().get(&node).is_some_and(|member| member.draining);
        let mut tries = if is_drained { self.timing.operate.as_millis() / AGAIN_TIME.as_millis() } else { 0 };
        loop {
            match self.propose(command.clone()).await?.into_result() {
                // Soon after it was drained, a node that runs reports that it keeps nothing any more.
                Err(Reason::ShareHeld { .. }) if tries > 0 => tries -= 1,
                done => break done?,
            }
            tokio::time::sleep(AGAIN_TIME).await;
        }
        let is_gone = |metrics: &Metrics| {
            let config = metrics.committed_membership_config.membership();
            let still = config.get_node(&node).map(|node| node.incarnation);
            config.get_joint_config().len() == 1
                && (still.is_none() || known.is_some_and(|was| still != Some(was)))
        };
        let is_done = tokio::select! {
            is_gone = self.wait(self.timing.operate, is_gone) => is_gone,
            Fatal::Removed(_) = self.fatal(), if node == self.id() => true,
        };
        if is_done { Ok(()) } else { Err(self.not_yet(&format!("removing node {node}"))) }
    }

    /// The leader's reason why `node` cannot be removed. If the leader cannot be asked, the command itself
    /// finds out.
    async fn check_removable(&self, node: NodeId) -> Option<SilentMajority> {
        let route = self.route().await?;
        if let LeaderRoute::Local = route {
            return self.silent_majority(node).await;
        }
        let body = to_body(&RemovableRequest { node });
        let time = self.timing.silence() * 2;
        let response = self.post_to_leader(&route, REMOVABLE, body, time).await.ok()?;
        serde_json::from_slice::<RemovableReply>(&response).ok()?.silent_majority
    }

    /// The part of that check that runs on the leader. A new leader has no news from the others yet, so it
    /// waits a while before it reports a silent node.
    async fn silent_majority(&self, node: NodeId) -> Option<SilentMajority> {
        let is_well = |metrics: &Metrics| {
            !metrics.state.is_leader() || silent_majority(&gather(self, metrics, false), node).is_none()
        };
        if self.wait(self.timing.silence(), is_well).await {
            return None;
        }
        let facts = gather(self, &self.metrics(), false);
        let voters = silent_majority(&facts, node)?;
        let silent = voters.iter().copied().filter(|node| !is_alive(&facts, *node)).collect();
        Some(SilentMajority { voters: voters.into_iter().collect(), silent })
    }

    /// Drains `node`, or ends that. A draining leader hands over; a draining learner gets no vote.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn set_draining(&self, node: NodeId, draining: bool) -> Result<(), AdminError> {
        Ok(self.propose(Command::SetDraining { node, draining }).await?.into_result()?)
    }

    pub(crate) async fn serve_removable(self: Arc<Self>, request: PeerRequest) -> PeerReply {
        let RemovableRequest { node } = request.read()?;
        Ok(to_body(&RemovableReply { silent_majority: self.silent_majority(node).await }))
    }

    pub(crate) async fn serve_lead(self: Arc<Self>, request: PeerRequest) -> PeerReply {
        let LeadRequest { to } = request.read()?;
        if !self.is_leader() {
            return Err(self.refuse_not_leader());
        }
        match self.transfer_here(to).await {
            Ok(leader) => Ok(to_body(&LeadReply { leader })),
            Err(error) => {
                let code = match &error {
                    AdminError::NotAVoter { .. } => "not_a_voter",
                    AdminError::NoSuccessor => "no_successor",
                    AdminError::NotYet { .. } => "not_yet",
                    _ => "stopping",
                };
                Err(PeerRefusal::new(StatusCode::CONFLICT, code, error))
            }
        }
    }
}
