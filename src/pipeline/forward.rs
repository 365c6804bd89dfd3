//! Forwarding at the entry node: sends a request to its home, and turns the parts of the response into a
//! [`Reply`].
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
use super::delivery::Ending;
use super::dispatch::lost;
use super::forwarded::{Action, Entry, Forwarded, Part};
use super::locate::no_session;
use super::output::charge_large;
use super::parse::Parsed;
use super::{
    Connection, EncodedResponse, Events, Pipeline, Rejected, Reply, RequestContext, StreamEvent, admit, batch,
};
use crate::admission::Slot;
use crate::auth::Client;
use crate::mcp::refusal::Refusal;
use crate::mcp::{Era, Id, RequestStates, RpcError, parse};
use crate::net::Activity;

/// Time between two attempts to send an error to a home.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes that such an error takes beside its text.
const RETRY_BYTES: usize = 4096;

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
    home: u64,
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
    /// The link broke after the request was sent.
    Lost,
    /// This node stops and can wait no longer.
    Stopping,
    /// This node may not keep the connection.
    NoShare,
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
        home: u64,
        (frame, parsed): (Bytes, Parsed),
        entry: Entry,
        from: &Inbound<'_>,
    ) -> Reply {
        let (context, connection) = (from.context, from.connection);
        let (id, era) = (parsed.message.request_id().cloned(), parsed.era());
        let body = Bytes::from_owner(Sending { frame, _parsed: parsed });
        let request = request(context, Action::Message(entry), body);
        let exchange = Exchange::new(self, home, id.clone(), context, connection);
        let reply = exchange.run(request, move |exchange, failure| match (failure, era) {
            (Failure::Removed, Era::Legacy) => exchange.respond(no_session()),
            (Failure::Removed, Era::Modern) => exchange.respond(RequestStates::refusal()),
            _ if exchange.id.is_none() => Reply::Nothing,
            _ => exchange.respond(exchange.error(failure)),
        });
        Reply::Later(id, reply)
    }

    /// Counts the messages of the batch `frame`, and begins to forward it to `home`.
    pub(super) fn forward_batch(self: &Arc<Self>, home: u64, frame: Bytes, from: &Inbound<'_>) -> Reply {
        // The home refuses one that cannot be read.
        let members = batch::split(&frame).unwrap_or_default();
        let entry =
            (0..members.len()).fold(Entry::default(), |entry, at| entry.counted(at, admit::count(from)));
        members.iter().for_each(|_| self.recorder.message_in());
        let ids: Vec<Id> = members.into_iter().filter_map(request_id).collect();
        let for_each = move |error: RpcError| match ids.is_empty() {
            true => Reply::Nothing,
            false => Reply::Batch(ids.iter().map(|id| EncodedResponse::error(id, &error).body).collect()),
        };
        let (budget, client, bytes) = (&self.memory.requests, from.context.client.key(), frame.len());
        let awaited = || Pipeline::ends_wait(&frame).then(|| budget.reserve_awaited(client, bytes))?;
        let Some(charge) = budget.reserve(client, bytes).or_else(awaited) else {
            self.recorder.refused(Refusal::ClientMemoryFull.name());
            return for_each(Refusal::ClientMemoryFull.into());
        };
        let request = request(from.context, Action::Message(entry), charge.attach(frame));
        let exchange = Exchange::new(self, home, None, from.context, from.connection);
        let reply = exchange.run(request, move |exchange, failure| match failure {
            Failure::Removed => exchange.respond(no_session()),
            _ => for_each(exchange.error(failure)),
        });
        Reply::Later(None, reply)
    }

    /// Lets `home` serve a request that does not pass the phases: `action`, with the `body` that belongs to it.
    pub fn forward(
        self: &Arc<Self>,
        home: u64,
        (action, body): (Action, Bytes),
        context: &RequestContext,
        connection: Connection<'_>,
    ) -> BoxFuture<'static, Reply> {
        // The stream would take events from the session and end before it has passed them on.
        if matches!(action, Action::OpenStream(None)) && self.stop.is_cancelled() {
            return Box::pin(std::future::ready(Reply::Events(Events::retry())));
        }
        let id = matches!(action, Action::PostBesideSse).then(|| request_id(body.clone())).flatten();
        let beside_sse = id.as_ref().map(|_| context.clone());
        let (is_get, is_delete) =
            (matches!(action, Action::OpenStream(_)), matches!(action, Action::EndSession));
        let exchange = Exchange::new(self, home, id, context, connection);
        exchange.run(request(context, action, body), move |exchange, failure| match failure {
            Failure::Removed => exchange.respond(no_session()),
            // After two error statuses, clients never open the stream again.
            _ if is_get => Reply::Events(Events::retry()),
            _ if is_delete => exchange.respond(exchange.error(failure).with_status(502)),
            _ => {
                beside_sse.into_iter().for_each(|context| exchange.fail_beside_sse(&context, failure));
                exchange.respond(exchange.error(failure))
            }
        })
    }
}

fn request_id(message: Bytes) -> Option<Id> {
    parse(message).ok()?.request_id().cloned()
}

fn request(context: &RequestContext, action: Action, body: Bytes) -> Frame {
    Frame { head: to_body(&Forwarded { context: Cow::Borrowed(context), action }), body }
}

impl Exchange {
    fn new(
        pipeline: &Arc<Pipeline>,
        home: u64,
        id: Option<Id>,
        context: &RequestContext,
        Connection { admitted, .. }: Connection<'_>,
    ) -> Exchange {
        let (connection, slot) = admitted.map(|it| (it.activity.clone(), it.slot.clone())).unzip();
        let (client, connection) = (context.client.clone(), connection.unwrap_or_default());
        Exchange { pipeline: pipeline.clone(), home, id, client, connection, slot }
    }

    /// The reply of the home to `request`, or else what `failed` makes of the failure.
    fn run(
        self,
        request: Frame,
        failed: impl FnOnce(&Exchange, Failure) -> Reply + Send + 'static,
    ) -> BoxFuture<'static, Reply> {
        Box::pin(async move {
            let first = tokio::select! {
                biased;
                first = self.first_part(request) => first,
                failure = self.interruption(false) => Err(failure),
            };
            if let Ok((Part::Accepted { violations } | Part::Response { violations, .. }, ..)) = first
                && violations > 0
                && let Some(rates) = &self.pipeline.snapshot().rates
            {
                (0..violations).for_each(|_| rates.refused(&self.client));
            }
            match first {
                Ok((Part::Accepted { .. }, ..)) => Reply::Nothing,
                Ok((Part::Response { status, error_code, .. }, body, _)) => {
                    Reply::Response(EncodedResponse { body, status, error_code })
                }
                Ok((Part::Stream { is_endless }, id, frames)) => self.stream(frames, is_endless, &id),
                Ok((Part::Event(_) | Part::End, ..)) => failed(&self, Failure::Lost),
                Err(failure) => failed(&self, failure),
            }
        })
    }

    async fn first_part(&self, request: Frame) -> Result<(Part, Bytes, ResponseFrames), Failure> {
        let homes = self.pipeline.homes.as_ref().ok_or(Failure::Removed)?;
        let target = (homes.target)(self.home).ok_or(Failure::Removed)?;
        let mut frames = homes.pool.open(self.home, &target, request).await.map_err(|error| match error {
            PeerError::Lost { .. } => Failure::Lost,
            _ => Failure::Unreachable,
        })?;
        let (part, body) = self.next_part(&mut frames).await.ok_or(Failure::Lost)?;
        Ok((part, body, frames))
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

    /// The events in `frames`, which belong to the request `id` if that is not empty.
    fn stream(mut self, mut frames: ResponseFrames, is_endless: bool, id: &[u8]) -> Reply {
        self.id = self.id.or_else(|| Id::from_raw(&serde_json::from_slice(id).ok()?));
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
            };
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
            (request(context, Action::FailBesideSse, charge.attach(error)), self.clone());
        let retrying = async move {
            while let Err(Failure::Unreachable) = exchange.first_part(request.clone()).await {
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
        let home = self.home;
        let cause = match failure {
            Failure::Stopping => "the node of this connection is stopping".to_owned(),
            Failure::NoShare => "the node of this connection has lost contact with the cluster".to_owned(),
            Failure::Removed | Failure::Unreachable | Failure::Lost => {
                format!("node {home}, which has the session or call of this request, does not respond")
            }
        };
        let may_have_run = !matches!(failure, Failure::Removed | Failure::Unreachable);
        let outcome = if may_have_run { "the request may have run" } else { "the request has not run" };
        let data = serde_json::json!({ "node": home, "mayHaveRun": may_have_run });
        RpcError::internal(format!("{cause}; {outcome}")).with_data(&data).with_status(200)
    }
}
