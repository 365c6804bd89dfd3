//! Routes of the peer port for consensus: openraft's messages, commands, joining and operators' requests.
//!
//! Sizes are limited here, before the sender is known. A node may send Raft messages only in its own name.

use std::sync::Arc;

use bytes::Bytes;
use erlmcp_peer::{PeerRefusal, PeerReply, PeerRequest, PeerRoutes, to_body};
use http::StatusCode;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest};
use serde::Serialize;

use crate::membership::admin::{LEAD, REMOVABLE};
use crate::membership::join::{JOIN, REMOVED};
use crate::network::hello::HELLO;
use crate::network::quorum::QuorumReport;
use crate::network::raft_client::{APPEND, PRE_VOTE, SNAPSHOT, SnapshotMessage, TRANSFER, VOTE};
use crate::replica_inner::ReplicaInner;
use crate::types::{Snapshot, TypeConfig, Vote};
use crate::write::forward::{FORWARD, Forwarded};
use crate::write::propose::PROPOSE;

/// Entries of about 2 MiB, or one of 16 KiB, with their log ids; JSON in JSON grows by its quotes.
const APPEND_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A snapshot of 100,000 budgets has about 20 MiB.
const SNAPSHOT_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Commands, votes and requests to join.
const SHORT_BYTES_MAX: usize = 64 * 1024;

/// One of these with its path and its sender.
const FORWARDED_BYTES_MAX: usize = SHORT_BYTES_MAX + 1024;

/// Adds the routes of consensus to `routes`.
pub(crate) fn add(routes: PeerRoutes, core: &Arc<ReplicaInner>) -> PeerRoutes {
    routes
        .post(APPEND, APPEND_BYTES_MAX, core, append)
        .post(VOTE, SHORT_BYTES_MAX, core, |core, request| vote(core, request, false))
        .post(PRE_VOTE, SHORT_BYTES_MAX, core, |core, request| vote(core, request, true))
        .post(SNAPSHOT, SNAPSHOT_BYTES_MAX, core, snapshot)
        .post(TRANSFER, SHORT_BYTES_MAX, core, transfer)
        .post(PROPOSE, SHORT_BYTES_MAX, core, ReplicaInner::serve_propose)
        .post(JOIN, SHORT_BYTES_MAX, core, ReplicaInner::serve_join)
        .post(LEAD, SHORT_BYTES_MAX, core, ReplicaInner::serve_lead)
        .post(REMOVABLE, SHORT_BYTES_MAX, core, ReplicaInner::serve_removable)
        .post(FORWARD, FORWARDED_BYTES_MAX, core, forwarded)
        .post(HELLO, 0, core, |core, _| async move { Ok(to_body(&core.hello())) })
        .post(REMOVED, 0, core, ReplicaInner::serve_removed)
}

/// Takes a request that another member could not bring to the leader.
async fn forwarded(core: Arc<ReplicaInner>, request: PeerRequest) -> PeerReply {
    let forwarded: Forwarded = request.read()?;
    let sender = forwarded.from.as_deref().map_or(Ok(request.from), str::parse);
    let sender = sender.map_err(|()| PeerRefusal::unreadable("no sender"))?;
    if !core.is_leader() {
        return core.forward_once(forwarded, sender).await;
    }
    let request = PeerRequest { from: sender, body: Bytes::from(forwarded.body.get().to_owned()) };
    match forwarded.path.as_str() {
        PROPOSE => core.serve_propose(request).await,
        JOIN => core.serve_join(request).await,
        LEAD => core.serve_lead(request).await,
        REMOVABLE => core.serve_removable(request).await,
        _ => Err(PeerRefusal::new(StatusCode::NOT_FOUND, "no_route", "nothing to forward")),
    }
}

async fn append(core: Arc<ReplicaInner>, request: PeerRequest) -> PeerReply {
    let message: AppendEntriesRequest<TypeConfig> = request.read()?;
    check_sender(&request, &message.vote)?;
    let report = message.entries.is_empty().then(|| request.read::<QuorumReport>());
    let (vote, committed) = (message.vote, message.leader_commit);
    let note = || {
        core.note_leader_heard();
        if let Some(Ok(report)) = report {
            core.majority.note_report(&vote, committed.as_ref(), report);
        }
    };
    // Record the contact with the leader first: the response may wait for the disk.
    let is_known = core.metrics().vote == vote;
    if is_known {
        note();
    }
    let response = core.raft.append_entries(message).await;
    // A deposed leader leads no node.
    if !is_known
        && response.as_ref().is_ok_and(|response| !matches!(response, AppendEntriesResponse::HigherVote(_)))
    {
        note();
    }
    reply(response)
}

async fn vote(core: Arc<ReplicaInner>, request: PeerRequest, is_pre_vote: bool) -> PeerReply {
    let message: VoteRequest<TypeConfig> = request.read()?;
    check_sender(&request, &message.vote)?;
    reply(if is_pre_vote { core.raft.pre_vote(message).await } else { core.raft.vote(message).await })
}

async fn snapshot(core: Arc<ReplicaInner>, request: PeerRequest) -> PeerReply {
    let message: SnapshotMessage = request.read()?;
    check_sender(&request, &message.vote)?;
    let snapshot = Snapshot { meta: message.meta, snapshot: message.body.get().as_bytes().to_vec() };
    let response = core.raft.install_full_snapshot(message.vote, snapshot).await;
    reply(response.inspect(|_| core.note_leader_heard()))
}

async fn transfer(core: Arc<ReplicaInner>, request: PeerRequest) -> PeerReply {
    let message: TransferLeaderRequest<TypeConfig> = request.read()?;
    check_sender(&request, message.from_leader())?;
    reply(core.raft.handle_transfer_leader(message).await)
}

fn check_sender(request: &PeerRequest, vote: &Vote) -> Result<(), PeerRefusal> {
    if *openraft::vote::RaftLeaderId::node_id(vote.leader_id()) == request.from.id {
        return Ok(());
    }
    Err(PeerRefusal::new(StatusCode::FORBIDDEN, "other_voice", "a node may vote only in its own name"))
}

/// Raft responds with an error only after it has stopped.
fn reply(response: Result<impl Serialize, impl ToString>) -> PeerReply {
    Ok(to_body(&response.map_err(PeerRefusal::stopping)?))
}
