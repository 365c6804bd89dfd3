//! Signed requests to other nodes, over HTTP/1.1 with kept connections.
//!
//! Each [`PeerChannel`] has its own connections, so a heartbeat never waits behind a snapshot. Callers set
//! the time limit of every request. Independent of Raft: sessions are relayed over it too.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_ledger::NodeId;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::dns::GaiResolver;
use hyper_util::client::legacy::connect::{Connect, HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::auth::{PeerAuth, TurnedAway};
use crate::causes::with_causes;
use crate::error::{LeaderHint, PeerError, PeerRefusal};
use crate::links::Links;
use crate::node_tag::NodeTag;
use crate::response_auth::VerifiedResponse;

/// The largest response that is read: a snapshot's acknowledgement or a list of members is far below.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// The longest response to a client's message.
const RELAYED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Idle connections kept for one address and channel.
const IDLE_MAX: usize = 8;

/// Time for which an idle connection is kept.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// The longest wait for a connection; the whole request is bounded by its own time too.
const CONNECT_TIME: Duration = Duration::from_secs(2);

/// Number of addresses whose clock difference is remembered.
const CLOCKS_MAX: usize = 1_024;

/// A difference between clocks that explains why a request was not taken.
const CLOCK_MS: u64 = 100;

/// Characters of an unauthenticated response that are shown.
const WORDS_MAX: usize = 300;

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
    /// Clients' messages.
    Relay,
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

type Pool = Client<HttpConnector, Full<Bytes>>;

/// Sends signed requests. Cheap to clone.
#[derive(Clone)]
pub struct PeerClient {
    auth: PeerAuth,
    lanes: Arc<[Pool; 5]>,
    clocks: Arc<Mutex<HashMap<String, i64>>>,
    /// Addresses with a heartbeat that goes on after its timeout.
    late: Arc<Mutex<HashSet<String>>>,
}

impl PeerClient {
    /// A client that signs with `auth`.
    #[must_use]
    pub fn new(auth: PeerAuth) -> Self {
        Self {
            auth,
            lanes: Arc::new(std::array::from_fn(|_| pool(GaiResolver::new()))),
            clocks: Arc::default(),
            late: Arc::default(),
        }
    }

    /// The node in whose name requests are signed.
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
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        let (response, proven) = self.request(target, channel, path, request).await?;
        let (head, body) = response.into_parts();
        let bytes_max = if channel == PeerChannel::Relay { RELAYED_BYTES_MAX } else { RESPONSE_BYTES_MAX };
        let body = read_response(&target.address, body, bytes_max).await?;
        if !proven.is_body(&body) {
            return Err(lost(&target.address, "the response is not the one that was signed".to_owned()));
        }
        if head.status.is_success() {
            Ok(body)
        } else {
            Err(PeerError::Refused { address: target.address.clone(), refusal: refusal(head.status, &body) })
        }
    }

    /// Sends `request` to `path` and returns the response with its head, whatever its status, so
    /// that a caller can stream it. The head is proven to be from a peer; the body only where
    /// [`VerifiedResponse::is_body`] confirms it. There is no time limit: add one. A body must be within the
    /// receiver's limit for the path.
    ///
    /// # Errors
    /// [`PeerError::Unreachable`], [`PeerError::Lost`] or [`PeerError::Unproven`].
    pub async fn request(
        &self,
        target: &Target,
        channel: PeerChannel,
        path: &str,
        mut request: Request<Bytes>,
    ) -> Result<(Response<Incoming>, VerifiedResponse), PeerError> {
        let address = &target.address;
        let uri = format!("http://{address}{path}").parse();
        *request.uri_mut() = uri.map_err(|error| unreachable(address, format!("not an address: {error}")))?;
        let send = async |ahead_ms| {
            let proof =
                self.auth.sign(request.method().as_str(), path, request.body(), target.node, ahead_ms);
            let mut request = request.clone().map(Full::new);
            request.headers_mut().extend(proof.clone());
            let response = match self.lanes[channel as usize].request(request).await {
                Ok(response) => response,
                Err(error) if error.is_connect() => return Err(unreachable(address, with_causes(&error))),
                Err(error) => return Err(lost(address, with_causes(&error))),
            };
            match self.auth.verify_response(&proof, target.node, response.status(), response.headers()) {
                Some(proven) => Ok((response, proven)),
                None => Err(unproven(address, response).await),
            }
        };
        let ahead_ms = self.clocks.lock().get(address).copied().unwrap_or_default();
        let (response, proven) = send(ahead_ms).await?;
        // A receiver refuses requests from before its start, so even a small difference counts.
        if response.status() != StatusCode::UNAUTHORIZED || proven.ahead_ms.abs_diff(ahead_ms) <= CLOCK_MS {
            return Ok((response, proven));
        }
        self.note_clock(address, proven.ahead_ms);
        send(proven.ahead_ms).await
    }

    fn note_clock(&self, address: &str, ahead_ms: i64) {
        let mut clocks = self.clocks.lock();
        if clocks.len() >= CLOCKS_MAX {
            clocks.clear();
        }
        tracing::warn!(
            address,
            ahead_ms,
            "the clock of another node differs from this node's; the \
            difference is corrected"
        );
        clocks.insert(address.to_owned(), ahead_ms);
    }
}

/// Names are resolved for each new connection and never cached: a peer that returns in another container has
/// its old name and a new address.
fn pool<R>(resolver: R) -> Client<HttpConnector<R>, Full<Bytes>>
where
    HttpConnector<R>: Connect + Clone,
{
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIME));
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_max_idle_per_host(IDLE_MAX)
        .pool_idle_timeout(IDLE_TIME)
        .build(connector)
}

async fn read_response(address: &str, body: Incoming, bytes_max: usize) -> Result<Bytes, PeerError> {
    match Limited::new(body, bytes_max).collect().await {
        Ok(whole) => Ok(whole.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(lost(address, format!("the response has more than {bytes_max} bytes")))
        }
        Err(error) => Err(lost(address, error.to_string())),
    }
}

/// Response of an unauthenticated process; most likely one of the two nodes was given another secret.
async fn unproven(address: &str, response: Response<Incoming>) -> PeerError {
    let status = response.status();
    let body = read_response(address, response.into_body(), RESPONSE_BYTES_MAX).await.unwrap_or_default();
    let PeerRefusal { code, message, .. } = refusal(status, &body);
    let printable = |text: String| text.chars().filter(|c| !c.is_control()).take(WORDS_MAX).collect();
    PeerError::Unproven { address: address.to_owned(), code: printable(code), message: printable(message) }
}

fn refusal(status: StatusCode, body: &[u8]) -> PeerRefusal {
    match serde_json::from_slice(body) {
        Ok(refusal) => PeerRefusal { status, ..refusal },
        Err(_) => PeerRefusal::new(status, "unknown", format!("status {status}; is this a peer port?")),
    }
}

/// The error of a request that was not sent to `address`.
#[must_use]
pub fn unreachable(address: &str, problem: String) -> PeerError {
    PeerError::Unreachable { address: address.to_owned(), problem }
}

fn lost(address: &str, problem: String) -> PeerError {
    PeerError::Lost { address: address.to_owned(), problem }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::{Ready, ready};
    use std::io;
    use std::iter::{Once, once};
    use std::net::SocketAddr;
    use std::task::{Context, Poll};

    use hyper_util::client::legacy::connect::dns::Name;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tower_service::Service;

    use super::*;

    /// A name whose address changes with every lookup.
    #[derive(Clone)]
    struct Moving(Arc<Mutex<VecDeque<SocketAddr>>>);

    impl Service<Name> for Moving {
        type Response = Once<SocketAddr>;
        type Error = io::Error;
        type Future = Ready<io::Result<Once<SocketAddr>>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Name) -> Self::Future {
            let next = self.0.lock().pop_front();
            ready(next.map(once).ok_or_else(|| io::Error::other("nowhere")))
        }
    }

    /// Responds to one request with `report`, then closes.
    async fn peer(report: &'static str) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = [0; 4096];
            assert!(stream.read(&mut head).await.unwrap() > 0);
            let head =
                format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", report.len());
            let response = format!("{head}{report}");
            stream.write_all(response.as_bytes()).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn a_peer_whose_name_has_a_new_address_is_found_there() {
        let (old, new) = (peer("old").await, peer("new").await);
        let moving = Moving(Arc::new(Mutex::new(VecDeque::from([old, new]))));
        let pool = pool(moving.clone());
        for report in ["old", "new"] {
            // Without a port of its own the address keeps that of the peer.
            let response = pool.get(http::Uri::from_static("http://node-1.peers/")).await.unwrap();
            assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), report);
        }
        assert!(moving.0.lock().is_empty());
    }
}
