//! Forwarding at the entry node: sends a request to its home, and turns the parts of the response into a
//! [`Reply`].
//!
//! A request that its home has not got waits for the next owner of its session. Any other is never sent again.
//!
//! The response is read as it arrives. What the client has not read waits in an [`OutputQueue`] and is charged
//! to that client, so a slow reader never holds up the link.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_peer::{Frame, PeerError, ResponseFrames, StreamPool, Target, to_body};
use futures_util::future::BoxFuture;

use super::context::Inbound;
use super::delivery::{Ending, SSE_RETRY_MS, moved_retry_ms};
use super::dispatch::lost;
use super::forwarded::{Action, Claim, Entry, Forwarded, Part, PeerRequest};
use super::locate::no_session;
use super::output::charge_large;
use super::parse::Parsed;
use super::{
    Connection, EncodedResponse, Events, Home, Pipeline, Rejected, Reply, RequestContext, StreamEvent, admit,
    batch,
};
use crate::admission::Slot;
use crate::auth::Client;
use crate::mcp::refusal::Refusal;
use crate::mcp::{Era, Id, RequestStates, RpcError, parse};
use crate::net::Activity;
use crate::session::{Standing, WireEventId};
use crate::util::clock;

/// Time between two attempts to send an error to a home.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes that such an error takes beside its text.
const RETRY_BYTES: usize = 4096;
/// Time between two attempts at a node that cannot be reached and is not recorded as down.
const UNREACHABLE_INTERVAL: Duration = Duration::from_millis(250);
/// The same for a node whose view differs from this one's.
const MOVED_INTERVAL: Duration = Duration::from_millis(50);
/// Such attempts after which the node has to serve the session: a change reaches all nodes sooner.
const MOVED_ATTEMPTS: u32 = 20;

/// The other nodes, as homes of sessions, suspended calls and tasks.
pub struct Homes {
    /// Name the nodes on which calls are suspended.
    pub states: RequestStates,
    /// The connections to them.
    pub pool: StreamPool,
    /// The address of a node; `None` unless it is a member.
    pub target: Box<dyn Fn(u64) -> Option<Target> + Send + Sync>,
}

/// One forwarded request.
#[derive(Clone)]
struct Exchange {
    pipeline: Arc<Pipeline>,
    home: Home,
    /// The node that was tried last.
    node: u64,
    session_id: Option<String>,
    /// The request that waits for a response, if it is one.
    id: Option<Id>,
    client: Client,
    connection: Arc<Activity>,
    slot: Option<Arc<Slot>>,
}

/// Why a forwarded request gets no response from its home.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Failure {
    /// The home is no member of the cluster any more.
    Removed,
    /// The home has not got the request.
    Unreachable,
    /// It has not run the request, because it stops or another node serves the session.
    Moved,
    /// The link broke after the request was sent.
    Lost,
    /// This node stops and can wait no longer.
    Stopping,
    /// This node may not keep the connection.
    NoShare,
}

/// The beginning of a response.
enum First {
    /// From this node: the reply, and the number of refusals for a rate.
    Here(Reply, u32),
    /// From another node: the first part, its body, and the frames that follow.
    There(Part, Bytes, ResponseFrames),
}

/// A message, and the charge for it. Both are dropped when it is sent.
struct Sending {
    frame: Bytes,
    _parsed: Parsed,
}

impl AsRef<[u8]> for Sending {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

impl Pipeline {
    /// Begins to forward the message `frame` to `home`.
    pub(super) fn forward_message(
        self: &Arc<Self>,
        home: Home,
        (frame, parsed): (Bytes, Parsed),
        entry: Entry,
        from: &Inbound<'_>,
    ) -> Reply {
        let (context, connection) = (from.context, from.connection);
        let (id, era) = (parsed.message.request_id().cloned(), parsed.era());
        let body = Bytes::from_owner(Sending { frame, _parsed: parsed });
        let request = request(home, context, Action::Message(entry), body);
        let exchange = Exchange::new(self, home, id.clone(), context, connection);
        let reply = exchange.run(request, move |exchange, failure| match (failure, era) {
            (Failure::Removed, Era::Modern) => exchange.respond(RequestStates::refusal()),
            _ if exchange.id.is_none() => Reply::Nothing,
            _ => exchange.respond(exchange.error(failure)),
        });
        Reply::Later(id, reply)
    }

    /// Counts the messages of the batch `frame`, and begins to forward it to `home`.
    pub(super) fn forward_batch(self: &Arc<Self>, home: Home, frame: Bytes, from: &Inbound<'_>) -> Reply {
        // The home refuses one that cannot be read.
        let members = batch::split(&frame).unwrap_or_default();
        let entry =
            (0..members.len()).fold(Entry::default(), |entry, at| entry.counted(at, admit::count(from)));
        members.iter().for_each(|_| self.recorder.message_in());
        let (budget, client, bytes) = (&self.memory.requests, from.context.client.key(), frame.len());
        let awaited = || Pipeline::ends_wait(&frame).then(|| budget.reserve_awaited(client, bytes))?;
        let Some(charge) = budget.reserve(client, bytes).or_else(awaited) else {
            self.recorder.refused(Refusal::ClientMemoryFull.name());
            return for_each_request(&frame, &Refusal::ClientMemoryFull.into());
        };
        let frame = charge.attach(frame);
        let request = request(home, from.context, Action::Message(entry), frame.clone());
        let exchange = Exchange::new(self, home, None, from.context, from.connection);
        let reply = exchange
            .run(request, move |exchange, failure| for_each_request(&frame, &exchange.error(failure)));
        Reply::Later(None, reply)
    }

    /// Lets `home` serve a request that does not pass the phases: `action`, with the `body` that belongs to it.
    pub fn forward(
        self: &Arc<Self>,
        home: Home,
        (action, body): (Action, Bytes),
        context: &RequestContext,
        connection: Connection<'_>,
    ) -> BoxFuture<'static, Reply> {
        let resumed = match &action {
            Action::OpenStream(after) => Some(after.as_ref().and_then(|id| id.parse::<WireEventId>().ok())),
            _ => None,
        };
        // The stream would take events from the session and end before it has passed them on.
        if resumed.is_some() && home == Home::Owner && self.stop.is_cancelled() {
            return Box::pin(std::future::ready(Reply::Events(Events::retry(moved_retry_ms()))));
        }
        let id = matches!(action, Action::PostBesideSse).then(|| request_id(body.clone())).flatten();
        let beside_sse = id.as_ref().map(|_| context.clone());
        let is_delete = matches!(action, Action::EndSession);
        let exchange = Exchange::new(self, home, id, context, connection);
        exchange.run(request(home, context, action, body), move |exchange, failure| {
            match (failure, resumed) {
                // After two error statuses, clients never open the stream again.
                (Failure::Stopping | Failure::NoShare, Some(_)) => {
                    Reply::Events(Events::retry(moved_retry_ms()))
                }
                (_, Some(after)) => {
                    Reply::Events(after.and_then(Events::lost).unwrap_or_else(|| Events::retry(SSE_RETRY_MS)))
                }
                (Failure::Removed, _) => exchange.respond(no_session()),
                _ if is_delete => exchange.respond(exchange.error(failure).with_status(502)),
                _ => {
                    beside_sse.into_iter().for_each(|context| exchange.fail_beside_sse(&context, failure));
                    exchange.respond(exchange.error(failure))
                }
            }
        })
    }
}

/// Responds with `error` to each request in `frame`, which is a message or a batch.
pub(super) fn for_each_request(frame: &Bytes, error: &RpcError) -> Reply {
    if !batch::is_array(frame) {
        let id = request_id(frame.clone());
        return id.map_or(Reply::Nothing, |id| Reply::Response(EncodedResponse::error(&id, error)));
    }
    let ids = batch::split(frame).unwrap_or_default().into_iter().filter_map(request_id);
    let responses: Vec<_> = ids.map(|id| EncodedResponse::error(&id, error).body).collect();
    if responses.is_empty() { Reply::Nothing } else { Reply::Batch(responses) }
}

/// The id of a request from its `json`.
pub(super) fn read_id(json: &[u8]) -> Option<Id> {
    Id::from_raw(&serde_json::from_slice(json).ok()?)
}

fn request_id(message: Bytes) -> Option<Id> {
    parse(message).ok()?.request_id().cloned()
}

fn request(home: Home, context: &RequestContext, action: Action, body: Bytes) -> Frame {
    let claim = (home == Home::Owner).then_some(Claim::Owner);
    Frame {
        head: to_body(&PeerRequest::Forwarded(Forwarded { context: Cow::Borrowed(context), action, claim })),
        body,
    }
}

/// The head of a frame from [`request`].
fn read_head(request: &Frame) -> Result<Forwarded<'static>, Failure> {
    match serde_json::from_slice(&request.head) {
        Ok(PeerRequest::Forwarded(forwarded)) => Ok(forwarded),
        _ => Err(Failure::Unreachable),
    }
}

impl Exchange {
    fn new(
        pipeline: &Arc<Pipeline>,
        home: Home,
        id: Option<Id>,
        context: &RequestContext,
        Connection { admitted, .. }: Connection<'_>,
    ) -> Exchange {
        let (connection, slot) = admitted.map(|it| (it.activity.clone(), it.slot.clone())).unzip();
        let (client, connection) = (context.client.clone(), connection.unwrap_or_default());
        let session_id = context.session_id.clone().filter(|_| home == Home::Owner);
        let node = if let Home::Call(node) | Home::Node(node) = home { node } else { 0 };
        Exchange { pipeline: pipeline.clone(), home, node, session_id, id, client, connection, slot }
    }

    /// The reply of the home to `request`, or else what `failed` makes of the failure.
    fn run(
        mut self,
        request: Frame,
        failed: impl FnOnce(&Exchange, Failure) -> Reply + Send + 'static,
    ) -> BoxFuture<'static, Reply> {
        Box::pin(async move {
            let mut node = self.node;
            let first = tokio::select! {
                biased;
                first = self.deliver(request, &mut node) => first,
                failure = self.interruption(false) => Err(failure),
            };
            (self.node, self.session_id) = (node, None);
            let (reply, violations) = match first {
                Ok(First::Here(reply, violations)) => (reply, violations),
                Ok(First::There(Part::Accepted { violations }, ..)) => (Reply::Nothing, violations),
                Ok(First::There(Part::Response { status, error_code, violations }, body, _)) => {
                    (Reply::Response(EncodedResponse { body, status, error_code }), violations)
                }
                Ok(First::There(Part::Stream { is_endless }, id, frames)) => {
                    return self.stream(frames, is_endless, &id);
                }
                Ok(First::There(Part::Event(_) | Part::End | Part::Moved, ..)) => {
                    return failed(&self, Failure::Lost);
                }
                Err(failure) => return failed(&self, failure),
            };
            if violations > 0
                && let Some(rates) = &self.pipeline.snapshot().rates
            {
                (0..violations).for_each(|_| rates.refused(&self.client));
            }
            reply
        })
    }

    /// Brings `request` to its home, and notes each `node` that it tries. While it has certainly not run, and the
    /// home may change or return, it waits within `http.request_timeout_ms`.
    async fn deliver(&self, mut request: Frame, node: &mut u64) -> Result<First, Failure> {
        if let Home::Node(_) = self.home {
            return self.first_part(*node, request).await;
        }
        let deadline_ms = clock::monotonic_ms() + self.pipeline.config.http.request_timeout_ms;
        let (mut placements, mut moved) = (self.pipeline.placement.subscribe(), 0);
        loop {
            let placement = placements.borrow_and_update().clone();
            *node = match self.home {
                Home::Owner => placement.owner(self.session_id.as_deref().unwrap_or_default()),
                Home::Successor => placement.successor(clock::monotonic_us()).ok_or(Failure::Unreachable)?,
                Home::Call(node) if placement.is_gone(node) => return Err(Failure::Unreachable),
                Home::Call(node) | Home::Node(node) => node,
            };
            let first = match *node == placement.node {
                true => Box::pin(self.serve_here(&request)).await,
                false => self.first_part(*node, request.clone()).await,
            };
            let interval = match first {
                Err(Failure::Moved) => MOVED_INTERVAL,
                Err(Failure::Unreachable | Failure::Removed) => UNREACHABLE_INTERVAL,
                first => return first,
            };
            moved += u32::from(interval == MOVED_INTERVAL);
            if moved == MOVED_ATTEMPTS && self.home == Home::Owner {
                let insisting = Forwarded { claim: Some(Claim::Insists), ..read_head(&request)? };
                request.head = to_body(&PeerRequest::Forwarded(insisting));
            }
            let has_stopped = self.home == Home::Call(*node) && placement.standing(*node) == Standing::Down;
            if has_stopped || clock::monotonic_ms() >= deadline_ms {
                return Err(Failure::Unreachable);
            }
            let _ = Box::pin(tokio::time::timeout(interval, placements.changed())).await;
        }
    }

    async fn serve_here(&self, request: &Frame) -> Result<First, Failure> {
        let served = self.pipeline.serve_forwarded(&read_head(request)?, request.body.clone()).await;
        served.map(|(reply, violations)| First::Here(reply, violations)).ok_or(Failure::Moved)
    }

    async fn first_part(&self, node: u64, request: Frame) -> Result<First, Failure> {
        let homes = self.pipeline.homes.as_ref().ok_or(Failure::Removed)?;
        let target = (homes.target)(node).ok_or(Failure::Removed)?;
        let mut frames = homes.pool.open(node, &target, request).await.map_err(|error| match error {
            PeerError::Lost { .. } => Failure::Lost,
            _ => Failure::Unreachable,
        })?;
        let (part, body) = self.next_part(&mut frames).await.ok_or(Failure::Lost)?;
        match part {
            Part::Moved => Err(Failure::Moved),
            Part::Response { error_code, status, .. }
                if self.home == Home::Successor
                    && (error_code, status)
                        == (Some(Refusal::Stopping.code()), Refusal::Stopping.status()) =>
            {
                Err(Failure::Moved)
            }
            part => Ok(First::There(part, body, frames)),
        }
    }

    /// `None` if the link breaks, or if the client's connection is closed for the memory that the part takes.
    async fn next_part(&self, frames: &mut ResponseFrames) -> Option<(Part, Bytes)> {
        let (head, length) = frames.head().await.ok()?;
        let part = serde_json::from_slice(&head).ok()?;
        drop(head);
        let _charge =
            charge_large(&self.pipeline.memory.responses, self.client.key(), &self.connection, length)
                .ok()?;
        Some((part, frames.body(length).await.ok()?))
    }

    /// Resolves when this node can wait for the home no longer.
    async fn interruption(&self, is_endless: bool) -> Failure {
        let stops = async {
            self.pipeline.stop.cancelled().await;
            if !is_endless {
                Box::pin(self.pipeline.drained()).await;
            }
        };
        tokio::select! {
            () = stops => Failure::Stopping,
            () = lost(self.slot.as_deref()) => Failure::NoShare,
        }
    }

    /// Resolves when an operator begins to drain this node. Clients that come later may have no other node.
    async fn drain_begun(&self) {
        let mut placements = self.pipeline.placement.subscribe();
        for is_drained in [false, true] {
            let _ = placements.wait_for(|it| (it.standing(it.node) == Standing::Drained) == is_drained).await;
        }
    }

    /// The events in `frames`, which belong to the request `id` if that is not empty.
    fn stream(mut self, mut frames: ResponseFrames, is_endless: bool, id: &[u8]) -> Reply {
        self.id = self.id.or_else(|| read_id(id));
        let output = self.pipeline.output(self.client.key(), Some(&self.connection));
        Reply::Events(Events::queued(output, move |output: Ending| async move {
            let mut can_resume = false;
            let passing = async {
                loop {
                    match self.next_part(&mut frames).await {
                        Some((Part::Event(event), message)) => {
                            can_resume |= event.has_id();
                            output.push(event.with_message(message));
                        }
                        Some((Part::End, _)) => return None,
                        _ => return Some(Failure::Lost),
                    }
                }
            };
            let failure = tokio::select! {
                biased;
                failure = passing => failure,
                failure = self.interruption(is_endless) => Some(failure),
                () = self.drain_begun(), if is_endless && self.home == Home::Owner => Some(Failure::Stopping),
            };
            if failure.is_some() && is_endless && self.home == Home::Owner {
                output.push(StreamEvent::Pause(moved_retry_ms()));
            }
            // If only this node is the reason, the call goes on, and the client resumes it at another node.
            if let (Some(failure), Some(id)) = (failure, &self.id)
                && (failure == Failure::Lost || !can_resume)
            {
                output.push(StreamEvent::plain(EncodedResponse::error(id, &self.error(failure)).body));
            }
        }))
    }

    /// Clients of HTTP with SSE read errors only on their stream, which is at the home. Sends the error there as
    /// soon as the home responds again, within the longest time of a call.
    fn fail_beside_sse(&self, context: &RequestContext, failure: Failure) {
        let Some(error) = self.id.as_ref().map(|id| EncodedResponse::error(id, &self.error(failure)).body)
        else {
            return;
        };
        let (pipeline, bytes) = (&self.pipeline, error.len() + RETRY_BYTES);
        let Some(charge) = pipeline.memory.requests.reserve(self.client.key(), bytes) else { return };
        let (request, exchange) =
            (request(self.home, context, Action::FailBesideSse, charge.attach(error)), self.clone());
        let retrying = async move {
            while let Err(Failure::Unreachable) = exchange.first_part(exchange.node, request.clone()).await {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::spawn(tokio::time::timeout(
            Duration::from_millis(pipeline.config.http.request_max_ms),
            retrying,
        ));
    }

    fn respond(&self, error: RpcError) -> Reply {
        Reply::Response(Rejected { id: self.id.clone(), error }.outcome())
    }

    /// The error for the client. Its status is 200: clients end their session at any other, and proxies may
    /// repeat the request.
    fn error(&self, failure: Failure) -> RpcError {
        let home = self.node;
        let cause = match failure {
            Failure::Stopping => "the node of this connection is stopping".to_owned(),
            Failure::NoShare => "the node of this connection has lost contact with the cluster".to_owned(),
            Failure::Removed | Failure::Unreachable | Failure::Moved | Failure::Lost => {
                format!("node {home}, which has the session or call of this request, does not respond")
            }
        };
        let may_have_run = !matches!(failure, Failure::Removed | Failure::Unreachable | Failure::Moved);
        let outcome = if may_have_run { "the request may have run" } else { "the request has not run" };
        let data = serde_json::json!({ "node": home, "mayHaveRun": may_have_run });
        RpcError::internal(format!("{cause}; {outcome}")).with_data(&data).with_status(200)
    }
}
