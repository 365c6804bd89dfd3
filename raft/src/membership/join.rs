//! Joining: a node sends requests until the ledger contains it with its current data.
//!
//! It asks the leader if it knows one, otherwise every known address, and follows redirects. It repeats this
//! for ever, with random backoff. The same request tells the cluster that a member has a new address, and
//! tells a node that it was removed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_ledger::{Command, Incarnation, MemberClaim, NodeId, Reason};
use erlmcp_peer::{NodeTag, PeerError, PeerRefusal, PeerReply, PeerRequest, Target, random, to_body};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::network::hello::Hello;
use crate::replica_inner::{Fatal, ReplicaInner};
use crate::write::forward::LeaderRoute;

/// Path of a request to join.
pub(crate) const JOIN: &str = "/peer/v2/join";

/// Path on which a node is notified of its removal.
pub(crate) const REMOVED: &str = "/peer/v2/removed";

/// Redirects followed before the next backoff.
const HOPS_MAX: usize = 4;

/// Time limit of one request.
const ATTEMPT_TIME: Duration = Duration::from_secs(3);

/// Time for which a founder waits for a node that reports an existing cluster.
const HELLO_TIME: Duration = Duration::from_secs(1);

/// Interval at which a founder that is alone searches for an earlier cluster.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The shortest backoff between two attempts, as a part of the longest.
const BACKOFF_MIN_DIVISOR: u32 = 8;

/// Time to wait for the log after the cluster accepted the node.
const ARRIVAL_TIME: Duration = Duration::from_secs(2);

/// Time after the start during which a node that finds no cluster reports it only in its status.
const QUIET_MS: u64 = 5_000;

/// A request to join.
#[derive(Debug, Serialize, Deserialize)]
struct JoinRequest {
    claim: MemberClaim,
    returning: bool,
    /// Former incarnations of the same directory whose stores were lost; if one of them is a member, it is
    /// replaced.
    #[serde(default)]
    lost: Vec<Incarnation>,
    /// The group that it was a member of.
    #[serde(default)]
    group: Option<Incarnation>,
}

/// Result of one attempt.
enum JoinOutcome {
    Yes,
    Removed,
    /// Refused for good: this node has the secret of another cluster, or an unauthenticated peer claims so.
    /// It stops only a node that never belonged to the cluster.
    Never(String),
    No(String),
}

/// Runs until the replica stops.
pub(crate) async fn run(core: Arc<ReplicaInner>) {
    loop {
        while is_settled(&core) {
            set_problem(&core, None);
            tokio::time::sleep(core.timing.heartbeat).await;
        }
        if is_known(&core) && wait_for_leader(&core).await {
            continue;
        }
        match attempt(&core).await {
            JoinOutcome::Yes => {
                set_problem(&core, None);
                let begin_ms = core.clock.uptime_ms();
                while !is_settled(&core) && core.clock.since(begin_ms) < ARRIVAL_TIME {
                    tokio::time::sleep(core.timing.heartbeat).await;
                }
            }
            JoinOutcome::Removed => return core.accept_removal(),
            JoinOutcome::Never(problem) if !core.identity.has_voted() => {
                return core.fail(Fatal::WrongSecret(problem));
            }
            JoinOutcome::Never(problem) | JoinOutcome::No(problem) => {
                note_problem(&core, problem);
                backoff(&core).await;
            }
        }
    }
}

/// Whether the ledger contains this node with its current data, and there is a leader to confirm it.
fn is_settled(core: &ReplicaInner) -> bool {
    is_known(core) && core.metrics().current_leader.is_some()
}

fn is_known(core: &ReplicaInner) -> bool {
    core.is_member_as(core.id(), &core.claim)
}

/// A member without a leader first waits for an election to end. Only then it asks whether it is still a
/// member.
async fn wait_for_leader(core: &ReplicaInner) -> bool {
    core.wait(core.timing.silence() * 2, |metrics| metrics.current_leader.is_some()).await
}

/// Shows `problem` in the status. Returns whether the status has changed.
fn set_problem(core: &ReplicaInner, problem: Option<String>) -> bool {
    let before = std::mem::replace(&mut *core.join_problem.lock(), problem.clone());
    core.changes.send_if_modified(|()| before != problem)
}

/// While a cluster starts, its nodes do not find each other at once, so this is not logged.
fn note_problem(core: &ReplicaInner, problem: String) {
    let is_late = core.clock.uptime_ms() > QUIET_MS;
    let is_first_word = is_late && !core.join_warned.swap(true, Ordering::Relaxed);
    let is_new = set_problem(core, Some(problem.clone()));
    if is_first_word || (is_late && is_new) {
        tracing::warn!(problem, "cannot join the cluster yet, retrying");
    }
}

async fn backoff(core: &ReplicaInner) {
    let longest = core.timing.join_backoff;
    let shortest = longest / BACKOFF_MIN_DIVISOR;
    let chance = u32::from(random::bytes::<1>()[0]);
    tokio::time::sleep(shortest + (longest - shortest) * chance / 255).await;
}

async fn attempt(core: &ReplicaInner) -> JoinOutcome {
    if core.is_leader() {
        return attempt_locally(core).await;
    }
    let group = core.view().ledger.group();
    let (claim, returning, lost) =
        (core.claim.clone(), core.identity.has_voted(), core.started_as.lost.clone());
    let body = to_body(&JoinRequest { claim, returning, lost, group });
    let leader = core.leader().map(|leader| leader.target());
    let foreign = core.join.iter().cloned().chain(core.book.foreign(core.id()));
    let targets = leader.into_iter().chain(foreign.map(|address| Target { address, node: None }));
    let mut problems = Vec::new();
    for target in targets {
        match attempt_at(core, target, &body).await {
            JoinOutcome::No(problem) if !problems.contains(&problem) => problems.push(problem),
            JoinOutcome::No(_) => {}
            other => return other,
        }
    }
    if problems.is_empty() {
        problems.push("the configuration names no other node".to_owned());
    }
    JoinOutcome::No(problems.join("; "))
}

/// The leader itself moved, or was removed while it led.
async fn attempt_locally(core: &ReplicaInner) -> JoinOutcome {
    if core.view().ledger.cluster_id().is_none() {
        return JoinOutcome::No("the cluster is being formed".to_owned());
    }
    let command = Command::PutMember { node: core.id(), claim: core.claim.clone(), returning: true };
    match core.propose_here(command, ATTEMPT_TIME).await {
        Ok(written) => match written.receipt.into_result() {
            Ok(()) => JoinOutcome::Yes,
            Err(reason) => JoinOutcome::No(reason.to_string()),
        },
        _ => JoinOutcome::No("this node is no longer the leader".to_owned()),
    }
}

async fn attempt_at(core: &ReplicaInner, target: Target, body: &Bytes) -> JoinOutcome {
    let mut helper = None;
    let mut route = LeaderRoute::Direct(target);
    for _ in 0..HOPS_MAX {
        match core.post_to_leader(&route, JOIN, body.clone(), ATTEMPT_TIME).await {
            Ok(_) => return JoinOutcome::Yes,
            Err(error) if error.code() == Some("removed") => return JoinOutcome::Removed,
            Err(PeerError::Refused { refusal: PeerRefusal { leader: Some(leader), .. }, .. }) => {
                let LeaderRoute::Direct(before) =
                    std::mem::replace(&mut route, LeaderRoute::Direct(leader.target()))
                else {
                    continue;
                };
                helper = Some(before);
            }
            // The leader does not respond to this node, but the member that named it may reach it.
            Err(PeerError::Unreachable { .. } | PeerError::Lost { .. }) if helper.is_some() => {
                route = helper.take().map_or(route, LeaderRoute::Via);
            }
            Err(error) if is_unknown(&error) => return JoinOutcome::Never(error.to_string()),
            Err(error) => return JoinOutcome::No(error.to_string()),
        }
    }
    JoinOutcome::No(format!("the leader keeps changing ({HOPS_MAX} nodes asked)"))
}

/// Whether the other side is a node with another secret.
fn is_unknown(error: &PeerError) -> bool {
    matches!(error, PeerError::Unproven { code, .. } if code == "other_cluster" || code == "wrong_secret")
}

/// Sends the request to every node with a known address.
async fn greet(core: &ReplicaInner) -> Vec<(String, Hello)> {
    let outcome =
        core.book.foreign(core.id()).into_iter().chain(core.join.iter().cloned()).map(|address| async {
            Some((address.clone(), core.greet(Target { address, node: None }, HELLO_TIME).await?))
        });
    futures_util::future::join_all(outcome).await.into_iter().flatten().collect()
}

/// Before a founder forms a cluster: whether a configured node already belongs to one. In that case this node
/// has lost its data and must join like any other.
pub(crate) async fn is_founded_elsewhere(core: &ReplicaInner) -> bool {
    greet(core).await.iter().any(|(_, hello)| hello.founded)
}

/// While a founder is alone: whether the other nodes have an earlier cluster and were only down when this one
/// was formed. Of two clusters with one id, the smaller one ends. Runs until others vote.
pub(crate) async fn look_for_the_first_group(core: Arc<ReplicaInner>) {
    while core.started_as.founder && core.metrics().membership_config.membership().voter_ids().count() <= 1 {
        let ours = core.hello();
        let mut others = greet(&core).await.into_iter();
        if let Some((address, _)) = others.find(|(_, theirs)| yields(&ours, theirs)) {
            let elsewhere = format!("{address} belongs to a larger cluster");
            let (node, cluster_id) = (core.id(), core.started_as.cluster_id.clone());
            core.fail(Fatal::SecondGroup { node, cluster_id, elsewhere });
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Whether `ours` is a different cluster than `theirs`, and the one that must end.
fn yields(ours: &Hello, theirs: &Hello) -> bool {
    let weight = |hello: &Hello| (hello.members, hello.applied, hello.group);
    ours.group.is_some()
        && theirs.group.is_some()
        && ours.group != theirs.group
        && weight(ours) < weight(theirs)
}

impl ReplicaInner {
    pub(crate) fn hello(&self) -> Hello {
        let (view, metrics) = (self.view(), self.metrics());
        let (leader, leads) = self.leader_hint();
        Hello {
            founded: view.ledger.cluster_id().is_some(),
            group: view.ledger.group(),
            members: view.ledger.members().len(),
            applied: metrics.last_applied.map_or(0, |log_id| log_id.index()),
            term: metrics.current_term,
            leader,
            leads,
        }
    }

    pub(crate) async fn serve_removed(self: Arc<Self>, request: PeerRequest) -> PeerReply {
        // Addressed to this very incarnation of the directory, by a holder of the secret.
        tracing::warn!(by = request.from.id, "this node was removed from the cluster");
        self.accept_removal();
        Ok(to_body(&()))
    }

    pub(crate) async fn serve_join(self: Arc<Self>, request: PeerRequest) -> PeerReply {
        let node = request.from.id;
        let JoinRequest { claim, returning, lost, group } = request.read()?;
        if claim.incarnation != request.from.incarnation {
            return Err(PeerRefusal::unreadable("the request to join names another node"));
        }
        if !self.is_leader() {
            return Err(self.refuse_not_leader());
        }
        // A node may be told of its removal only by its own cluster.
        let ours = self.view().ledger.group();
        if group.is_some() && ours.is_some() && group != ours {
            let message = format!("node {} belongs to another group with the same cluster id", self.id());
            return Err(PeerRefusal::new(StatusCode::CONFLICT, "other_group", message));
        }
        // A member that lost contact with its leader for a while asks too; nothing is written twice.
        if self.is_member_as(node, &claim) {
            return Ok(to_body(&()));
        }
        let command = Command::PutMember { node, claim, returning };
        let written = self.propose_here(command, HELLO_TIME).await.map_err(|error| self.refuse(&error))?;
        match written.receipt.into_result() {
            Ok(()) => Ok(to_body(&())),
            Err(Reason::OtherIncarnation { known, .. }) if lost.contains(&known) => {
                self.replace(request.from, known).await
            }
            Err(reason) => Err(refuse_join(node, &reason)),
        }
    }

    /// Removes a member whose store was lost. The request comes from its new incarnation, which has the
    /// cluster's secret and found the damage itself. That one is accepted with its next request.
    async fn replace(&self, new: NodeTag, lost: Incarnation) -> PeerReply {
        let not_yet = |reason: String| Err(PeerRefusal::new(StatusCode::CONFLICT, "not_yet", reason));
        // The new incarnation has the lock of the directory, so the process of the lost one has ended. If the
        // remaining nodes could not decide without it, it stays until they can.
        let removing = self.remove(new.id, true, true);
        match tokio::time::timeout(HELLO_TIME / 2, removing).await {
            Err(_) => not_yet("the lost node is being removed; try again".to_owned()),
            Ok(Ok(())) => {
                tracing::warn!(
                    node = new.id,
                    %lost,
                    new = %new.incarnation,
                    "a node lost its data and joined again; its former identity was removed"
                );
                not_yet("the lost node was removed; try again".to_owned())
            }
            Ok(Err(error)) => not_yet(format!("the lost node cannot be removed yet: {error}")),
        }
    }
}

fn refuse_join(node: NodeId, reason: &Reason) -> PeerRefusal {
    match reason {
        Reason::OtherIncarnation { .. } => {
            let message = format!(
                "{reason}. If that directory is lost, run `erlmcp-node remove --id {node} --dead` on \
                 another node; then this node will join"
            );
            PeerRefusal::new(StatusCode::CONFLICT, "other_incarnation", message)
        }
        Reason::Removed { .. } => PeerRefusal::new(StatusCode::GONE, "removed", reason),
        _ => PeerRefusal::new(StatusCode::UNPROCESSABLE_ENTITY, "refused", reason),
    }
}
