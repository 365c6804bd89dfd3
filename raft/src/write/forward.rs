//! The way to the leader, for all that only the leader can do: renewals, orders of operators, joining.
//!
//! Most often a node knows the leader and reaches it. A node without recent contact with the leader asks the
//! others who leads: its own core may be waiting for the disk while they have elected another one. If the
//! leader does not answer here although others reach it, one of them passes the request on.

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

/// Path of a request that the receiver passes on to the leader.
pub(crate) const PASS: &str = "/peer/v2/pass";

/// Time for the others to say who leads.
const ASK_TIME: Duration = Duration::from_millis(500);

/// Interval at which a waiting sender looks whether its way still leads to the leader.
const LOOK_PAUSE: Duration = Duration::from_millis(250);

/// The longest wait for the leader's answer. The sender has a limit of its own.
const PASS_TIME: Duration = Duration::from_secs(10);

/// The way to the leader.
#[derive(Debug)]
pub(crate) enum Way {
    /// This node leads.
    Here,
    /// The leader answers this node.
    Direct(Target),
    /// It does not; this member may reach it.
    Through(Target),
}

/// A request for the leader, on its way through another member.
#[derive(Serialize, Deserialize)]
pub(crate) struct Passed {
    pub(crate) path: String,
    pub(crate) body: Box<RawValue>,
    /// The sender, once a member has passed it on. A request is passed on only once.
    #[serde(default)]
    pub(crate) from: Option<String>,
}

impl ReplicaInner {
    /// How to reach the leader; `None` if no member knows who leads.
    pub(crate) async fn way(&self) -> Option<Way> {
        let leader = match self.find_leader().await.or_else(|| self.leader()) {
            Some(leader) if leader.id != self.id() => leader,
            _ => return self.is_leader().then_some(Way::Here),
        };
        if self.links().reaches(leader.id) {
            return Some(Way::Direct(leader.target()));
        }
        let others = self.others().into_iter().filter(|(node, _)| *node != leader.id);
        let mut helpers: Vec<Target> =
            others.filter(|(node, _)| self.links().reaches(*node)).map(|(_, target)| target).collect();
        if helpers.is_empty() {
            return Some(Way::Direct(leader.target()));
        }
        // Each in turn: one of them may not reach the leader either.
        let turn = usize::try_from(self.clock.uptime_ms() / 1_000).unwrap_or(0) % helpers.len();
        Some(Way::Through(helpers.swap_remove(turn)))
    }

    /// The leader, if it recently confirmed to this node that it has a majority.
    pub fn known_leader(&self) -> Option<LeaderHint> {
        self.leader().filter(|_| self.hears_majority())
    }

    /// The leader that this node knows, or else the one that the others name.
    async fn find_leader(&self) -> Option<LeaderHint> {
        if let Some(leader) = self.known_leader() { Some(leader) } else { self.ask_who_leads().await }
    }

    /// Asks `target` for its cluster and its leader.
    pub(crate) async fn greet(&self, target: Target, time: Duration) -> Option<Hello> {
        let answer = self.client.post(&target, PeerChannel::Control, HELLO, Bytes::new(), time).await;
        serde_json::from_slice(&answer.ok()?).ok()
    }

    /// The member `node` as a target that only this very node may answer.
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
    pub(crate) async fn ask_who_leads(&self) -> Option<LeaderHint> {
        let ask = |target| self.greet(target, ASK_TIME);
        let mut answers: FuturesUnordered<_> = self.others().into_values().map(ask).collect();
        let mut newest: Option<(u64, LeaderHint)> = None;
        while let Some(answer) = answers.next().await {
            let Some(Hello { term, leader: Some(leader), leads, .. }) = answer else { continue };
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
    pub(crate) fn word_of_leader(&self) -> (Option<LeaderHint>, bool) {
        let leader = self.known_leader();
        let leads = leader.as_ref().is_some_and(|leader| leader.id == self.id());
        (leader, leads)
    }

    /// Sends `body`, which is JSON, to the leader by `way`.
    ///
    /// # Errors
    /// As for [`erlmcp_peer::PeerClient::post`]: only after a loss it is unknown whether the leader acted.
    pub(crate) async fn post_along(
        &self,
        way: &Way,
        path: &str,
        body: Bytes,
        time: Duration,
    ) -> Result<Bytes, PeerError> {
        let (target, path, body) = match way {
            Way::Direct(target) => (target, path, body),
            Way::Through(target) => (target, PASS, Passed::to_body(path, &body, None)),
            Way::Here => return Err(unreachable("this node", "it leads itself".to_owned())),
        };
        self.client.post(target, PeerChannel::Control, path, body, time).await
    }

    /// Passes on a request that `sender` could not bring to the leader.
    pub(crate) async fn pass_on(&self, passed: Passed, sender: NodeTag) -> PeerReply {
        let Passed { path, body, from } = passed;
        let leader = self.known_leader().filter(|_| from.is_none());
        let Some(leader) = leader.filter(|leader| self.links().reaches(leader.id)) else {
            return Err(self.refuse_not_leader());
        };
        let body = Passed::to_body(&path, body.get().as_bytes(), Some(sender));
        let answer = self.client.post(&leader.target(), PeerChannel::Control, PASS, body, PASS_TIME).await;
        answer.map_err(|error| match error {
            PeerError::Refused { refusal, .. } => refusal,
            PeerError::Unreachable { .. } => PeerRefusal::new(StatusCode::BAD_GATEWAY, "unreachable", error),
            _ => PeerRefusal::new(StatusCode::GATEWAY_TIMEOUT, "maybe", error),
        })
    }

    /// Resolves when another node leads, or the leader no longer answers this one, so that the answer to an
    /// earlier request may never come. A late answer alone does not count: the leader's disk may be slow.
    pub async fn way_changed(&self) {
        let Some(before) = self.leader().map(|leader| leader.id) else {
            return std::future::pending().await;
        };
        let had_answers = self.links().reaches(before);
        loop {
            tokio::time::sleep(LOOK_PAUSE).await;
            let is_other = self.find_leader().await.is_some_and(|leader| leader.id != before);
            if is_other || had_answers && !self.links().reaches(before) {
                return;
            }
        }
    }
}

impl Passed {
    /// As the body of a request.
    pub(crate) fn to_body(path: &str, body: &[u8], from: Option<NodeTag>) -> Bytes {
        let body = serde_json::from_slice(body).unwrap_or_default();
        to_body(&Passed { path: path.to_owned(), body, from: from.map(|from| from.to_string()) })
    }
}
