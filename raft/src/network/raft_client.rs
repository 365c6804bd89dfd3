//! openraft's messages to one other node, over the peer client.
//!
//! Votes and heartbeats, entries, and snapshots take connections of their own. Every message is bounded in
//! time: a lost reply would stop replication for good.
//!
//! openraft cannot handle a member whose log went back behind what it had acknowledged, as after its data
//! directory was restored from a copy. Such a member is treated as unreachable.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_ledger::NodeId;
use erlmcp_peer::{NodeTag, PeerChannel, PeerClient, PeerError, Target, to_body};
use openraft::error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::address_book::AddressBook;
use super::quorum::{Heartbeat, QuorumContact};
use crate::types::{MemberNode, Snapshot, SnapshotMeta, TypeConfig, Vote};

/// Paths of openraft's messages; the version is in the path.
pub(crate) const APPEND: &str = "/peer/v2/raft/append";
/// See [`APPEND`].
pub(crate) const VOTE: &str = "/peer/v2/raft/vote";
/// See [`APPEND`].
pub(crate) const PRE_VOTE: &str = "/peer/v2/raft/pre-vote";
/// See [`APPEND`].
pub(crate) const SNAPSHOT: &str = "/peer/v2/raft/snapshot";
/// See [`APPEND`].
pub(crate) const TRANSFER: &str = "/peer/v2/raft/transfer";

/// A snapshot on the wire.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotMessage {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    pub(crate) body: Box<RawValue>,
}

type Failure = RPCError<TypeConfig>;

/// Makes the connections to other members.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) client: PeerClient,
    pub(crate) book: AddressBook,
    pub(crate) append_time: Duration,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) majority: Arc<QuorumContact>,
}

/// Up to where each member acknowledged the log of this leader, in one term.
#[derive(Debug, Clone, Default)]
pub(crate) struct Acknowledged(Arc<Mutex<BTreeMap<NodeId, Progress>>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Progress {
    tag: NodeTag,
    vote: Vote,
    index: u64,
    /// The warning about this member's log was written.
    is_reported: bool,
}

impl Acknowledged {
    fn of(&self, tag: NodeTag, vote: Vote) -> Option<u64> {
        let known = self.0.lock().get(&tag.id).copied();
        known.filter(|known| (known.tag, known.vote) == (tag, vote)).map(|known| known.index)
    }

    fn note(&self, tag: NodeTag, vote: Vote, index: u64) {
        let fresh = Progress { tag, vote, index, is_reported: false };
        let mut all = self.0.lock();
        let known = all.entry(tag.id).or_insert(fresh);
        if (known.tag, known.vote) == (tag, vote) {
            known.index = known.index.max(index);
        } else {
            *known = fresh;
        }
    }

    /// Whether to log it: once for each member and term.
    fn report(&self, tag: NodeTag) -> bool {
        let mut all = self.0.lock();
        all.get_mut(&tag.id).is_some_and(|known| !std::mem::replace(&mut known.is_reported, true))
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: NodeId, node: &MemberNode) -> RaftPeer {
        RaftPeer {
            network: self.clone(),
            id: target,
            node: node.clone(),
            channel: PeerChannel::Append,
            turn: 0,
        }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &MemberNode) -> RaftPeer {
        RaftPeer { channel: PeerChannel::Heartbeat, ..self.new_client(target, node).await }
    }
}

/// One other member, as openraft talks to it.
pub(crate) struct RaftPeer {
    network: Network,
    id: NodeId,
    node: MemberNode,
    /// Channel of the message: heartbeats are messages without entries and use another channel than entries.
    channel: PeerChannel,
    /// Which of its addresses is tried.
    turn: usize,
}

impl RaftPeer {
    async fn call<A: DeserializeOwned>(
        &mut self,
        action: RPCTypes,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<A, Failure> {
        let channel = match action {
            RPCTypes::AppendEntries => self.channel,
            RPCTypes::InstallSnapshot => PeerChannel::Snapshot,
            _ => PeerChannel::Heartbeat,
        };
        let (tag, client) = (self.node.tag(self.id), &self.network.client);
        let addresses = self.network.book.addresses(tag, &self.node.peer_address);
        let address = addresses.get(self.turn % addresses.len().max(1)).cloned();
        let address = address.ok_or_else(|| Unreachable::from_string("no address is known"))?;
        let response = client.post(&Target { address, node: Some(tag) }, channel, path, body, timeout).await;
        let response = response.inspect_err(|_| self.turn += 1).map_err(|error| match error {
            PeerError::Lost { .. } => Timeout { action, id: client.me().id, target: tag.id, timeout }.into(),
            // Refused or unreachable: wait before the next attempt.
            _ => Failure::from(Unreachable::new(&error)),
        })?;
        client.note_raft_response(self.id);
        serde_json::from_slice(&response).map_err(|error| NetworkError::new(&error).into())
    }
}

impl RaftNetworkV2<TypeConfig> for RaftPeer {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, Failure> {
        let time = match self.channel {
            PeerChannel::Heartbeat => option.soft_ttl(),
            _ => option.soft_ttl().max(self.network.append_time),
        };
        // The acknowledged index before this message was sent: an older message may be answered late.
        let (tag, vote) = (self.node.tag(self.id), rpc.vote);
        let acknowledged = self.network.acknowledged.of(tag, vote);
        let heartbeat = || Heartbeat { message: &rpc, report: self.network.majority.report() };
        let body = if rpc.entries.is_empty() { to_body(&heartbeat()) } else { to_body(&rpc) };
        let response = self.call(RPCTypes::AppendEntries, APPEND, body, time).await?;
        let before = rpc.prev_log_id.map(|log_id| log_id.index());
        match &response {
            AppendEntriesResponse::Success => {
                if let Some(index) = rpc.entries.last().map(|entry| entry.log_id.index()).or(before) {
                    self.network.acknowledged.note(tag, vote, index);
                }
            }
            AppendEntriesResponse::Conflict if before.is_some() && before <= acknowledged => {
                if self.network.acknowledged.report(tag) {
                    tracing::error!(
                        node = self.id,
                        acknowledged,
                        "a node has lost log entries that it had acknowledged. Was its data directory \
                         restored from a copy? Stop the node, run `erlmcp-node remove --id {} --dead`, \
                         move its data directory away and run `erlmcp-node init --id {}` there",
                        self.id,
                        self.id
                    );
                }
                let lost = Unreachable::from_string("it has lost log entries that it had acknowledged");
                return Err(RPCError::Unreachable(lost));
            }
            _ => {}
        }
        Ok(response)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        self.call(RPCTypes::Vote, VOTE, to_body(&rpc), option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        self.call(RPCTypes::Vote, PRE_VOTE, to_body(&rpc), option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let text = String::from_utf8(snapshot.snapshot).map_err(|error| NetworkError::new(&error))?;
        let body = RawValue::from_string(text).map_err(|error| NetworkError::new(&error))?;
        let message = to_body(&SnapshotMessage { vote, meta: snapshot.meta, body });
        tokio::select! {
            sent = self.call(RPCTypes::InstallSnapshot, SNAPSHOT, message, option.soft_ttl()) => Ok(sent?),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Failure> {
        self.call(RPCTypes::TransferLeader, TRANSFER, to_body(&req), option.soft_ttl()).await
    }
}
