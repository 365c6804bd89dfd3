//! Requests of clients to other nodes, as HTTP/2 streams on a few connections that carry nothing else.
//!
//! A connection is made by the first request that needs it, and stays while the other node responds to pings.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use erlmcp_ledger::NodeId;
use h2::Reason;
use h2::client::{ResponseFuture, SendRequest};
use http::{Method, Request, Uri};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::auth::PeerAuth;
use crate::client::{PeerClient, Target};
use crate::error::{PeerError, unreachable};
use crate::frame::{Frame, FrameReader, StreamError, configured, silence};
use crate::tls::Protocol;

/// The same for all streams: the frame says what is wanted.
const URI: &str = "https://peer/peer/v1/forward";

/// One connection: `None` while it is being made. It has ended when the sender is gone.
type Connection = watch::Receiver<Option<Result<SendRequest<Bytes>, PeerError>>>;

/// The connections to all other nodes. Cheap to clone.
#[derive(Clone)]
pub struct StreamPool(Arc<Pool>);

struct Pool {
    auth: PeerAuth,
    uri: Uri,
    connections: usize,
    ping_time: Duration,
    links: Mutex<BTreeMap<NodeId, Arc<Link>>>,
}

/// A connection, and the address that it leads to.
type Place = Mutex<Option<(String, Connection)>>;

/// The connections to one node.
struct Link {
    node: NodeId,
    connections: Box<[Place]>,
    open: AtomicU64,
    in_flight: AtomicU64,
    forwarded: AtomicU64,
    failed: AtomicU64,
    /// With its time, in milliseconds of this node's clock.
    problem: Mutex<Option<(String, u64)>>,
}

/// The link over which this node forwards requests to one other node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkReport {
    /// The other node.
    pub node: NodeId,
    /// Open connections.
    pub connections: u64,
    /// Requests and event streams that have not ended.
    pub in_flight: u64,
    /// Requests since the start.
    pub forwarded: u64,
    /// Those of them that the other node did not complete.
    pub failed: u64,
    /// Why the last connection failed, until the other node responds again on any connection.
    pub problem: Option<String>,
}

/// Counts a request as in flight.
struct InFlight(Arc<Link>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The frames of a response. Dropping it tells the other node that nobody waits for more.
pub struct ResponseFrames {
    reader: FrameReader,
    request: InFlight,
}

impl StreamPool {
    /// Keeps up to `connections` to each node, in the name of `client`. A node that does not respond to a
    /// ping within `ping_time` loses them.
    #[must_use]
    pub fn new(client: &PeerClient, connections: usize, ping_time: Duration) -> StreamPool {
        let (auth, uri) = (client.auth.clone(), Uri::from_static(URI));
        StreamPool(Arc::new(Pool { auth, uri, connections, ping_time, links: Mutex::default() }))
    }

    /// Sends `request` to `node` at `target`, and waits for the start of its response. There is no time limit
    /// while the node responds to pings.
    ///
    /// # Errors
    /// [`PeerError`]; only with [`PeerError::Lost`] it is unknown whether the other node acted.
    pub async fn open(
        &self,
        node: NodeId,
        target: &Target,
        request: Frame,
    ) -> Result<ResponseFrames, PeerError> {
        let link = self.link(node);
        let turn = link.forwarded.fetch_add(1, Ordering::Relaxed) % self.0.connections as u64;
        link.in_flight.fetch_add(1, Ordering::Relaxed);
        let in_flight = InFlight(link);
        match self.exchange(&in_flight.0, usize::try_from(turn).unwrap_or_default(), target, request).await {
            Ok(reader) => Ok(ResponseFrames { reader, request: in_flight }),
            Err(error) => {
                in_flight.0.failed.fetch_add(1, Ordering::Relaxed);
                Err(error)
            }
        }
    }

    /// Sends a `request` of this node itself, and reads the body of its response, which is one frame. It does
    /// not count as forwarded. `None` if there is no response.
    pub async fn call(&self, node: NodeId, target: &Target, request: Frame) -> Option<Bytes> {
        let mut reader = self.exchange(&self.link(node), 0, target, request).await.ok()?;
        let (_, length) = reader.head(usize::MAX).await.ok()?;
        reader.copy(length).await.ok()
    }

    async fn exchange(
        &self,
        link: &Arc<Link>,
        turn: usize,
        target: &Target,
        request: Frame,
    ) -> Result<FrameReader, PeerError> {
        let address = &target.address;
        let mut connection = self.connection(link, turn, address, None);
        // A connection may have just ended or used up its stream ids. Then nothing was sent.
        let mut sent = self.queue(&mut connection, target, request.clone()).await?;
        if sent.is_err() {
            connection = self.connection(link, turn, address, Some(&connection));
            sent = self.queue(&mut connection, target, request.clone()).await?;
        }
        drop((request, connection));
        match sent.map_err(|error| unreachable(address, error.to_string()))?.await {
            Ok(response) => Ok(FrameReader::new(response.into_body())),
            // RFC 9113, section 8.7: the other node has not looked at such a request.
            Err(error) if error.reason() == Some(Reason::REFUSED_STREAM) || is_farewell(&error) => {
                Err(unreachable(address, error.to_string()))
            }
            Err(error) => Err(PeerError::Lost { address: address.clone(), problem: error.to_string() }),
        }
    }

    /// Queues `request` once `connection` is made. The inner error says that the connection is of no use.
    async fn queue(
        &self,
        connection: &mut Connection,
        target: &Target,
        request: Frame,
    ) -> Result<Result<ResponseFuture, StreamError>, PeerError> {
        let made = connection.wait_for(Option::is_some).await.ok().and_then(|made| made.clone());
        let mut sender = made.ok_or_else(|| unreachable(&target.address, "this node stops".to_owned()))??;
        let mut head = Request::new(());
        (*head.method_mut(), *head.uri_mut()) = (Method::POST, self.0.uri.clone());
        self.0.auth.name_parties(head.headers_mut(), target.node);
        let opened = sender.send_request(head, false).map_err(StreamError::from);
        Ok(opened.and_then(|(response, mut stream)| request.queue(&mut stream, true).map(|()| response)))
    }

    fn link(&self, node: NodeId) -> Arc<Link> {
        let new = || {
            let connections = (0..self.0.connections).map(|_| Mutex::default()).collect();
            let (open, in_flight, forwarded, failed, problem) = Default::default();
            Arc::new(Link { node, connections, open, in_flight, forwarded, failed, problem })
        };
        self.0.links.lock().entry(node).or_insert_with(new).clone()
    }

    /// The connection whose `turn` it is, or a new one if that has ended or is `useless`.
    fn connection(
        &self,
        link: &Arc<Link>,
        turn: usize,
        address: &str,
        useless: Option<&Connection>,
    ) -> Connection {
        let mut place = link.connections[turn].lock();
        if let Some((known, connection)) = &*place
            && known == address
            && connection.has_changed().is_ok()
            && !useless.is_some_and(|useless| useless.same_channel(connection))
        {
            return connection.clone();
        }
        let (made, connection) = watch::channel(None);
        let (auth, time) = (self.0.auth.clone(), self.0.ping_time);
        tokio::spawn(link.clone().keep(auth, address.to_owned(), time, made));
        place.insert((address.to_owned(), connection)).1.clone()
    }

    /// The links that have been used, by node.
    #[must_use]
    pub fn report(&self) -> Vec<LinkReport> {
        let report = |link: &Arc<Link>| {
            let [connections, in_flight, forwarded, failed] =
                [&link.open, &link.in_flight, &link.forwarded, &link.failed]
                    .map(|n| n.load(Ordering::Relaxed));
            let responded_ms = self.0.auth.links.responded_ms(link.node);
            let problem =
                link.problem.lock().clone().filter(|(_, at_ms)| *at_ms >= responded_ms).map(|(text, _)| text);
            LinkReport { node: link.node, connections, in_flight, forwarded, failed, problem }
        };
        self.0.links.lock().values().map(report).collect()
    }
}

/// Whether the other node closes the connection in order, and has named the streams that it still serves.
fn is_farewell(error: &h2::Error) -> bool {
    error.is_go_away() && error.is_remote() && error.reason() == Some(Reason::NO_ERROR)
}

impl Link {
    /// Makes a connection, offers it by `made`, and runs it until it ends.
    async fn keep(
        self: Arc<Self>,
        auth: PeerAuth,
        address: String,
        ping_time: Duration,
        made: watch::Sender<Option<Result<SendRequest<Bytes>, PeerError>>>,
    ) {
        let connecting = async {
            let stream = auth.connect(&address, Protocol::Http2).await?;
            let mut builder = h2::client::Builder::new();
            let handshake = configured!(builder).enable_push(false).handshake(stream);
            handshake.await.map_err(|error| unreachable(&address, error.to_string()))
        };
        let (sender, mut connection) = match Box::pin(connecting).await {
            Ok(both) => both,
            Err(error) => {
                self.note(&auth, Some(error.to_string()));
                made.send_replace(Some(Err(error)));
                return;
            }
        };
        self.note(&auth, None);
        self.open.fetch_add(1, Ordering::Relaxed);
        made.send_replace(Some(Ok(sender)));
        let (mut silent, mut is_offered) = (pin!(silence(connection.ping_pong(), ping_time)), true);
        let problem = loop {
            tokio::select! {
                biased;
                ended = &mut connection => break ended.err().map(|error| error.to_string()),
                () = &mut silent => {
                    let time_ms = ping_time.as_millis();
                    break Some(format!("no response to a ping within {time_ms} ms (peer.ping_timeout_ms)"));
                }
                // Another connection has its place. Without a sender, this one ends with its last stream.
                () = made.closed(), if is_offered => is_offered = made.send_replace(None).is_none(),
            }
        };
        self.open.fetch_sub(1, Ordering::Relaxed);
        if let Some(problem) = problem {
            self.note(&auth, Some(format!("the connection to {address} ended: {problem}")));
        }
    }

    /// Notes whether the link works, and logs when that changes.
    fn note(&self, auth: &PeerAuth, problem: Option<String>) {
        let (node, mut known) = (self.node, self.problem.lock());
        match (&*known, &problem) {
            (None, Some(reason)) => tracing::warn!(node, reason, "cannot forward requests to another node"),
            (Some(_), None) => tracing::info!(node, "requests are forwarded to another node again"),
            _ => {}
        }
        *known = problem.map(|text| (text, auth.clock.uptime_ms()));
    }
}

impl ResponseFrames {
    /// The head of the next frame, and the length of its body in bytes.
    ///
    /// # Errors
    /// There is no further frame. That counts as a failure: a head must say that its frame is the last.
    pub async fn head(&mut self) -> Result<(Bytes, usize), StreamError> {
        let head = self.reader.head(usize::MAX).await;
        self.counted(head)
    }

    /// The body of that frame.
    ///
    /// # Errors
    /// The stream ends before it.
    pub async fn body(&mut self, length: usize) -> Result<Bytes, StreamError> {
        let body = self.reader.copy(length).await;
        self.counted(body)
    }

    fn counted<T>(&self, read: Result<T, StreamError>) -> Result<T, StreamError> {
        self.request.0.failed.fetch_add(read.is_err().into(), Ordering::Relaxed);
        read
    }
}
