//! Requests that other nodes forward to this one, as the home of their sessions, suspended calls and tasks.
//!
//! This transport forwards nothing again. To the pipeline, each request is a connection of its own.

use std::sync::Arc;

use bytes::Bytes;
use erlmcp_peer::{Frame, FrameWriter};

use super::{HttpService, response, sse_pair};
use crate::auth::ClientKey;
use crate::net::Activity;
use crate::pipeline::{
    Action, EncodedResponse, Events, Forwarded, Part, PeerRequest, Reply, StreamEvent, until_written,
};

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
        let Frame { head, body } = request;
        let forwarded = match serde_json::from_slice(&head).ok()? {
            PeerRequest::Forwarded(forwarded) => Box::new(forwarded),
            PeerRequest::Sessions(request) => {
                let response = self.pipeline.serve_sessions(request, &body)?;
                return writer.send(Part::End.with(response), true).await.ok();
            }
        };
        drop(head);
        let (connection, client) = (Arc::<Activity>::default(), forwarded.context.client.key());
        let _serving = connection.begin();
        // On the heap, so that an idle stream does not keep room for it.
        let replying = Box::pin(self.reply(forwarded, body, &connection));
        let replied = tokio::select! {
            biased;
            replied = replying => replied,
            () = writer.closed() => return None,
        };
        let responding = Responding { service: self, writer, client, connection: &connection };
        tokio::select! {
            biased;
            sent = responding.send_all(replied) => sent,
            _ = connection.leaves() => None,
        }
    }

    /// The result of [`Pipeline::serve_forwarded`](crate::pipeline::Pipeline::serve_forwarded), whose events are a
    /// stream.
    async fn reply(
        self: &Arc<Self>,
        forwarded: Box<Forwarded<'_>>,
        body: Bytes,
        connection: &Arc<Activity>,
    ) -> Option<(Reply, u32)> {
        let (pipeline, context) = (&self.pipeline, &forwarded.context);
        let stream_id = context.session_id.as_deref().unwrap_or_default();
        let delivered = match forwarded.action {
            Action::PostBesideSse => sse_pair::deliver(self, stream_id, &context.client, body).await,
            Action::FailBesideSse => sse_pair::tell(self, stream_id, &context.client, body).await,
            _ => {
                let (reply, violations) = pipeline.serve_forwarded(&forwarded, body).await?;
                let reply = match reply {
                    Reply::Events(events) if !context.takes_stream => Reply::Response(events.result().await),
                    Reply::Events(mut events) => {
                        let response =
                            events.soon(|| pipeline.output(context.client.key(), Some(connection))).await;
                        response.map_or(Reply::Events(events), Reply::Response)
                    }
                    reply => reply,
                };
                return Some((reply, violations));
            }
        };
        Some(pipeline.reply_to_entry(&context.client, delivered.map(|()| Reply::Nothing)).await)
    }
}

impl Responding<'_> {
    /// `None` if the entry node has given up.
    async fn send_all(mut self, replied: Option<(Reply, u32)>) -> Option<()> {
        let Some((reply, violations)) = replied else { return self.send(Part::Moved, Bytes::new()).await };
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
