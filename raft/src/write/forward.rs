//! The route to the leader, for all that only the leader can do: renewals, admin requests, joining.
//!
//! Most often a node knows the leader and reaches it. A node without recent contact with the leader asks the
//! others who leads: its own core may be waiting for the disk while they have elected another one. If the
//! leader does not respond here although others reach it, one of them forwards the request.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_ledger::NodeId;
use erlmcp_peer::{
    LeaderHint, NodeTag, PeerChannel, PeerError, PeerRefusal, PeerReply, Target, to_body, unreachable,
};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::network::hello::{HELLO, Hello};
use crate::replica_inner::ReplicaInner;

/// Path of a request that the receiver forwards to the leader.
pub(crate) const FORWARD: &str = "/peer/v2/pass";

/// Time for the others to say who leads.
const HELLO_TIME: Duration = Duration::from_millis(500);

/// Interval at which a waiting sender looks whether its route still leads to the leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The longest wait for the leader's response. The sender has a limit of its own.
const FORWARD_TIME: Duration = Duration::from_secs(10);

/// The route to the leader.
#[derive(Debug)]
pub(crate) enum LeaderRoute {
    /// This node leads.
    Local,
    /// The leader responds to this node.
    Direct(Target),
    /// It does not; this member may reach it.
    Via(Target),
}

/// A request for the leader, on its way through another member.
#[derive(Serialize, Deserialize)]
pub(crate) struct Forwarded {
    pub(crate) path: String,
    pub(crate) body: Box<RawValue>,
    /// The sender, once a member has forwarded it. A request is forwarded only once.
    #[serde(default)]
    pub(crate) from: Option<String>,
}

impl ReplicaInner {
    /// How to reach the leader; `None` if no member knows who leads.
    pub(crate) async fn route(&self) -> Option<LeaderRoute> {
        let leader = match self.find_leader().await.or_else(|| self.leader()) {
            Some(leader) if leader.id != self.id() => leader,
            _ => return self.is_leader().then_some(LeaderRoute::Local),
        };
        if self.links().reaches(leader.id) {
            return Some(LeaderRoute::Direct(leader.target()));
        }
        let others = self.others().into_iter().filter(|(node, _)| *node != leader.id);
        let mut helpers: Vec<Target> =
            others.filter(|(node, _)| self.links().reaches(*node)).map(|(_, target)| target).collect();
        if helpers.is_empty() {
            return Some(LeaderRoute::Direct(leader.target()));
        }
        // Each in turn: one of them may not reach the leader either.
        let turn = usize::try_from(self.clock.uptime_ms() / 1_000).unwrap_or(0) % helpers.len();
        Some(LeaderRoute::Via(helpers.swap_remove(turn)))
    }

    /// The leader, if it recently confirmed to this node that it has a majority.
    pub fn known_leader(&self) -> Option<LeaderHint> {
        self.leader().filter(|_| self.hears_majority())
    }

    /// The leader that this node knows, or else the one that the others name.
    async fn find_leader(&self) -> Option<LeaderHint> {
        if let Some(leader) = self.known_leader() { Some(leader) } else { self.discover_leader().await }
    }

    /// Asks `target` for its cluster and its leader.
    pub(crate) async fn greet(&self, target: Target, time: Duration) -> Option<Hello> {
        let response = self.client.post(&target, PeerChannel::Control, HELLO, Bytes::new(), time).await;
        serde_json::from_slice(&response.ok()?).ok()
    }

    /// The member `node` as a target that only this very node may respond from.
    pub fn target(&self, node: NodeId) -> Option<Target> {
        let view = self.view();
        let member = view.ledger.members().get(&node)?;
        let tag = NodeTag { id: node, incarnation: member.incarnation };
        Some(Target { address: member.peer_address.clone(), node: Some(tag) })
    }

    /// The other members.
    pub fn others(&self) -> BTreeMap<NodeId, Target> {
        let view = self.view();
        let others = view.ledger.members().keys().filter(|node| **node != self.id());
        others.filter_map(|node| Some((*node, self.target(*node)?))).collect()
    }

    /// Asks the other members. The word of the leader counts at once, otherwise that of the newest term.
    pub(crate) async fn discover_leader(&self) -> Option<LeaderHint> {
        let attempt = |target| self.greet(target, HELLO_TIME);
        let mut responses: FuturesUnordered<_> = self.others().into_values().map(attempt).collect();
        let mut newest: Option<(u64, LeaderHint)> = None;
        while let Some(response) = responses.next().await {
            let Some(Hello { term, leader: Some(leader), leads, .. }) = response else { continue };
            if leads {
                return Some(leader);
            }
            if newest.as_ref().is_none_or(|(known, _)| *known < term) {
                newest = Some((term, leader));
            }
        }
        newest.map(|(_, leader)| leader)
    }

    /// The leader as this node tells others of it, and whether that is this node itself.
    pub(crate) fn leader_hint(&self) -> (Option<LeaderHint>, bool) {
        let leader = self.known_leader();
        let leads = leader.as_ref().is_some_and(|leader| leader.id == self.id());
        (leader, leads)
    }

    /// Sends `body`, which is JSON, to the leader by `route`.
    ///
    /// # Errors
    /// As for [`erlmcp_peer::PeerClient::post`]: only after a loss it is unknown whether the leader acted.
    pub(crate) async fn post_to_leader(
        &self,
        route: &LeaderRoute,
        path: &str,
        body: Bytes,
        time: Duration,
    ) -> Result<Bytes, PeerError> {
        let (target, path, body) = match route {
            LeaderRoute::Direct(target) => (target, path, body),
            LeaderRoute::Via(target) => (target, FORWARD, Forwarded::to_body(path, &body, None)),
            LeaderRoute::Local => return Err(unreachable("this node", "it leads itself".to_owned())),
        };
        self.client.post(target, PeerChannel::Control, path, body, time).await
    }

    /// Forwards a request that `sender` could not bring to the leader.
    pub(crate) async fn forward_once(&self, forwarded: Forwarded, sender: NodeTag) -> PeerReply {
        let Forwarded { path, body, from } = forwarded;
        let leader = self.known_leader().filter(|_| from.is_none());
        let Some(leader) = leader.filter(|leader| self.links().reaches(leader.id)) else {
            return Err(self.refuse_not_leader());
        };
        let body = Forwarded::to_body(&path, body.get().as_bytes(), Some(sender));
        let response =
            self.client.post(&leader.target(), PeerChannel::Control, FORWARD, body, FORWARD_TIME).await;
        response.map_err(|error| match error {
            PeerError::Refused { refusal, .. } => refusal,
            PeerError::Unreachable { .. } | PeerError::Unproven { .. } => {
                PeerRefusal::new(StatusCode::BAD_GATEWAY, "unreachable", error)
            }
            _ => PeerRefusal::new(StatusCode::GATEWAY_TIMEOUT, "maybe", error),
        })
    }

    /// Resolves when another node leads, or the leader no longer answers this one, so that the response to an
    /// earlier request may never come. A late response alone does not count: the leader's disk may be slow.
    pub async fn leader_route_changed(&self) {
        let Some(before) = self.leader().map(|leader| leader.id) else {
            return std::future::pending().await;
        };
        let had_responses = self.links().reaches(before);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let is_other = self.find_leader().await.is_some_and(|leader| leader.id != before);
            if is_other || had_responses && !self.links().reaches(before) {
                return;
            }
        }
    }
}

impl Forwarded {
    /// As the body of a request.
    pub(crate) fn to_body(path: &str, body: &[u8], from: Option<NodeTag>) -> Bytes {
        let body = serde_json::from_slice(body).unwrap_or_default();
        to_body(&Forwarded { path: path.to_owned(), body, from: from.map(|from| from.to_string()) })
    }
}
