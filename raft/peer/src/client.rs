//! Requests to other nodes, over HTTP/1.1 inside TLS, with kept connections.
//!
//! Each [`PeerChannel`] has its own connections, so a heartbeat never waits behind a snapshot. Callers set
//! the time limit of every request. Independent of Raft.

use std::collections::HashSet;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_ledger::NodeId;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::auth::{PeerAuth, TurnedAway};
use crate::causes::with_causes;
use crate::connector::Connector;
use crate::error::{LeaderHint, PeerError, PeerRefusal, unreachable};
use crate::links::Links;
use crate::node_tag::NodeTag;
use crate::tls::CONNECT_TIME;

/// The largest response that is read: a snapshot's acknowledgement or a list of members is far below.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// Idle connections kept for one address and channel.
const IDLE_MAX: usize = 8;

/// Time for which an idle connection is kept.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// Which connections a request takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerChannel {
    /// Heartbeats, votes and other short messages of Raft.
    Heartbeat,
    /// Log entries.
    Append,
    /// Snapshots.
    Snapshot,
    /// Commands, joining and operators' requests.
    Control,
}

/// Target of a request.
#[derive(Debug, Clone)]
pub struct Target {
    /// `host:port`.
    pub address: String,
    /// Node that must respond there; `None` when that is not known yet.
    pub node: Option<NodeTag>,
}

impl LeaderHint {
    /// As a target that only this very node may respond from.
    #[must_use]
    pub fn target(&self) -> Target {
        Target {
            address: self.address.clone(),
            node: Some(NodeTag { id: self.id, incarnation: self.incarnation }),
        }
    }
}

type Pool = Client<Connector, Full<Bytes>>;

/// Sends requests to other nodes. Cheap to clone.
#[derive(Clone)]
pub struct PeerClient {
    pub(crate) auth: PeerAuth,
    lanes: Arc<[Pool; 4]>,
    /// Addresses with a heartbeat that goes on after its timeout.
    late: Arc<Mutex<HashSet<String>>>,
}

impl PeerClient {
    /// A client that authenticates with `auth`.
    #[must_use]
    pub fn new(auth: PeerAuth) -> Self {
        let lanes = Arc::new(std::array::from_fn(|_| pool(&auth)));
        Self { auth, lanes, late: Arc::default() }
    }

    /// The node in whose name requests are sent.
    #[must_use]
    pub fn me(&self) -> NodeTag {
        self.auth.me
    }

    /// Records that `node` has responded to a message of Raft just now.
    pub fn note_raft_response(&self, node: NodeId) {
        self.auth.links.note_raft_response(node, self.auth.clock.uptime_ms());
    }

    /// Which nodes this node reaches, and which reach it.
    #[must_use]
    pub fn links(&self) -> &Links {
        &self.auth.links
    }

    /// Requests and connections that the peer port has refused since the start.
    #[must_use]
    pub fn turned_away(&self) -> TurnedAway {
        *self.auth.turned_away.lock()
    }

    /// Sends `body` by POST and reads the whole response, within `time`.
    ///
    /// # Errors
    /// [`PeerError`]; only with [`PeerError::Lost`] it is unknown whether the other side acted.
    pub async fn post(
        &self,
        target: &Target,
        channel: PeerChannel,
        path: &str,
        body: Bytes,
        time: Duration,
    ) -> Result<Bytes, PeerError> {
        let begin_ms = self.auth.clock.uptime_ms();
        let response = match channel {
            PeerChannel::Heartbeat => self.heartbeat(target, path, body, time).await,
            _ => timeout(time, self.exchange(target, channel, path, body)).await.ok(),
        };
        let late = || Err(lost(&target.address, format!("no response within {} ms", time.as_millis())));
        let response = response.unwrap_or_else(late);
        // Responses of Raft wait for the disk of the other side, so they say nothing of the link.
        if let (PeerChannel::Control, Some(node)) = (channel, target.node) {
            match &response {
                Ok(_) | Err(PeerError::Refused { .. }) => {
                    self.auth.links.note_response(node.id, self.auth.clock.uptime_ms());
                }
                Err(PeerError::Unreachable { .. } | PeerError::Lost { .. }) => {
                    self.auth.links.note_silence(node.id, begin_ms);
                }
                Err(PeerError::Unproven { .. }) => {}
            }
        }
        response
    }

    /// The response within `time`, if there is one.
    ///
    /// A heartbeat has less time than a slow name lookup or handshake may take. If its timeout ended the new
    /// connection too, every heartbeat would begin another and none would arrive. So one late exchange for
    /// each address goes on for [`CONNECT_TIME`], and leaves its connection to the next heartbeat.
    async fn heartbeat(
        &self,
        target: &Target,
        path: &str,
        body: Bytes,
        time: Duration,
    ) -> Option<Result<Bytes, PeerError>> {
        let (client, to, path) = (self.clone(), target.clone(), path.to_owned());
        let mut exchange =
            Box::pin(async move { client.exchange(&to, PeerChannel::Heartbeat, &path, body).await });
        let response = timeout(time, &mut exchange).await.ok();
        if response.is_none() && self.late.lock().insert(target.address.clone()) {
            let (late, address) = (self.late.clone(), target.address.clone());
            tokio::spawn(async move {
                let _ = timeout(CONNECT_TIME, exchange).await;
                late.lock().remove(&address);
            });
        }
        response
    }

    async fn exchange(
        &self,
        target: &Target,
        channel: PeerChannel,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, PeerError> {
        let address = &target.address;
        let uri = format!("http://{address}{path}").parse();
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = uri.map_err(|error| unreachable(address, format!("not an address: {error}")))?;
        self.auth.name_parties(request.headers_mut(), target.node);
        let response = self.lanes[channel as usize].request(request).await.map_err(|error| {
            let of_connector = error.source().and_then(|source| source.downcast_ref::<PeerError>());
            of_connector.cloned().unwrap_or_else(|| lost(address, with_causes(&error)))
        })?;
        let (head, body) = response.into_parts();
        let body = read_response(address, body).await?;
        if head.status.is_success() {
            Ok(body)
        } else {
            Err(PeerError::Refused { address: address.clone(), refusal: refusal(head.status, &body) })
        }
    }
}

fn pool(auth: &PeerAuth) -> Pool {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_max_idle_per_host(IDLE_MAX)
        .pool_idle_timeout(IDLE_TIME)
        .build(Connector(auth.clone()))
}

async fn read_response(address: &str, body: Incoming) -> Result<Bytes, PeerError> {
    match Limited::new(body, RESPONSE_BYTES_MAX).collect().await {
        Ok(whole) => Ok(whole.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(lost(address, format!("the response has more than {RESPONSE_BYTES_MAX} bytes")))
        }
        Err(error) => Err(lost(address, error.to_string())),
    }
}

fn refusal(status: StatusCode, body: &[u8]) -> PeerRefusal {
    match serde_json::from_slice(body) {
        Ok(refusal) => PeerRefusal { status, ..refusal },
        Err(_) => PeerRefusal::new(status, "unknown", format!("status {status}")),
    }
}

fn lost(address: &str, problem: String) -> PeerError {
    PeerError::Lost { address: address.to_owned(), problem }
}
