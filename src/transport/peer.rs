//! Requests that other nodes forward to this one, as the home of their sessions, suspended calls and tasks.
//!
//! This transport forwards nothing again. To the pipeline, each request is a connection of its own.

use std::sync::Arc;

use bytes::Bytes;
use erlmcp_peer::{Frame, FrameWriter};

use super::{HttpService, response, sse_pair};
use crate::auth::ClientKey;
use crate::net::Activity;
use crate::pipeline::{Action, EncodedResponse, Events, Forwarded, Part, Reply, StreamEvent, until_written};

/// The response to one forwarded request.
struct Responding<'a> {
    service: &'a HttpService,
    writer: FrameWriter,
    client: ClientKey,
    /// Cut when its client uses most memory.
    connection: &'a Arc<Activity>,
}

impl HttpService {
    /// Serves one forwarded `request`; `None` if the response is not sent in whole.
    pub async fn serve_forwarded(self: &Arc<Self>, request: Frame, mut writer: FrameWriter) -> Option<()> {
        let connection = Arc::<Activity>::default();
        let _serving = connection.begin();
        // On the heap, so that an idle stream does not keep room for it.
        let replying = Box::pin(self.reply(request, &connection));
        let (client, reply, violations) = tokio::select! {
            biased;
            replied = replying => replied?,
            () = writer.closed() => return None,
        };
        let responding = Responding { service: self, writer, client, connection: &connection };
        tokio::select! {
            biased;
            sent = responding.send_all(reply, violations) => sent,
            _ = connection.leaves() => None,
        }
    }

    /// The client of `request`, the reply, whose events are a stream, and the number of refusals for a rate.
    /// `None` if it cannot be read.
    async fn reply(
        self: &Arc<Self>,
        request: Frame,
        connection: &Arc<Activity>,
    ) -> Option<(ClientKey, Reply, u32)> {
        let Frame { head, body } = request;
        let Forwarded { context, action } = serde_json::from_slice(&head).ok()?;
        drop(head);
        let (pipeline, client) = (&self.pipeline, context.client.key());
        let stream_id = context.session_id.as_deref().unwrap_or_default();
        let served = match action {
            Action::Message(entry) => {
                let (reply, violations) = pipeline.receive_forwarded(body, &context, entry).await;
                let reply = match reply {
                    Reply::Events(events) if !context.takes_stream => Reply::Response(events.result().await),
                    Reply::Events(mut events) => {
                        let response = events.soon(|| pipeline.output(client, Some(connection))).await;
                        response.map_or(Reply::Events(events), Reply::Response)
                    }
                    reply => reply,
                };
                return Some((client, reply, violations));
            }
            Action::OpenStream(after) => pipeline.open_stream(&context, after.as_deref()).map(Reply::Events),
            Action::EndSession => pipeline.end_session(&context).map(|()| Reply::Nothing),
            Action::PostBesideSse => {
                sse_pair::deliver(self, stream_id, &context.client, body).await.map(|()| Reply::Nothing)
            }
            Action::FailBesideSse => {
                sse_pair::tell(self, stream_id, &context.client, body).await.map(|()| Reply::Nothing)
            }
        };
        let reply = match served {
            Ok(reply) => reply,
            Err(rejected) => Reply::Response(pipeline.refuse(&context.client, rejected).await),
        };
        // These count against the rate here. A client that is blocked for that is soon blocked at its entry too.
        let is_blocked = pipeline.rates().get().is_some_and(|rates| rates.is_blocked(&context.client));
        Some((client, reply, is_blocked.into()))
    }
}

impl Responding<'_> {
    /// `None` if the entry node has given up.
    async fn send_all(mut self, reply: Reply, violations: u32) -> Option<()> {
        let result = Part::Response { status: 200, error_code: None, violations };
        let (part, body) = match reply {
            Reply::Events(events) => return self.send_events(events).await,
            Reply::Response(EncodedResponse { body, status, error_code }) => {
                (Part::Response { status, error_code, violations }, body)
            }
            Reply::List(parts) => (result, parts.concat().into()),
            Reply::Batch(responses) => (result, response::array(responses)),
            // No session is opened by a forwarded message.
            _ => (Part::Accepted { violations }, Bytes::new()),
        };
        self.send(part, body).await
    }

    async fn send_events(&mut self, mut events: Events) -> Option<()> {
        let id = events.stored_request().map(|id| Bytes::copy_from_slice(id.as_json().as_bytes()));
        self.send(Part::Stream { is_endless: events.is_endless() }, id.unwrap_or_default()).await?;
        loop {
            let event = tokio::select! {
                biased;
                () = self.writer.closed() => return None,
                event = events.next() => event,
            };
            let Some(mut event) = event else { return self.send(Part::End, Bytes::new()).await };
            let message = match &mut event {
                StreamEvent::Message { message, .. } => std::mem::take(message),
                StreamEvent::Start(..) | StreamEvent::Pause(_) => Bytes::new(),
            };
            self.send(Part::Event(event), message).await?;
        }
    }

    async fn send(&mut self, part: Part, body: Bytes) -> Option<()> {
        let body =
            until_written(&self.service.pipeline.memory().responses, self.client, self.connection, body);
        let is_last = !matches!(part, Part::Stream { .. } | Part::Event(_));
        self.writer.send(part.with(body), is_last).await.ok()
    }
}
