//! Requests that continue a call on another node. The node of the client admits and records such a request;
//! the node of the call runs the other phases.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::context::{Connection, Inbound};
use super::dispatch::lost;
use super::parse::Parsed;
use super::{EncodedResponse, PendingCall, Pipeline, Rejected, Reply, RequestContext, StreamItem};
use crate::mcp::{LogLevel, Message, Outbound, RawJson, RequestStates, Responder, RpcError, encode_call};

/// Bytes of notifications that are forwarded with a response; more are dropped.
const MESSAGES_BYTES_MAX: usize = 64 * 1024;

/// A client's request on its way to another node.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForwardedRequest {
    /// Its sender, and what came with it.
    pub context: RequestContext,
    /// The JSON-RPC request.
    pub message: RawJson,
}

/// The response of that node.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForwardedResponse {
    /// Notifications before the response.
    pub messages: Vec<RawJson>,
    /// The JSON-RPC response.
    pub response: RawJson,
    /// Its HTTP status.
    pub status: u16,
    /// Its JSON-RPC code if it is an error.
    pub error_code: Option<i64>,
}

impl Pipeline {
    /// Begins to forward a request to `node`.
    ///
    /// # Errors
    /// It is not a request.
    pub(super) fn forward(
        self: &Arc<Self>,
        node: u64,
        parsed: Parsed,
        from: &Inbound<'_>,
    ) -> Result<Reply, Rejected> {
        let Message::Request(request) = parsed.message else { return Err(RequestStates::refusal().into()) };
        let message = raw_of(&encode_call(&request.id, &request.method, &request.params))?;
        let forwarded = ForwardedRequest { context: from.context.clone(), message };
        let id = (!from.context.has_headers()).then(|| request.id.clone());
        let (pipeline, slot, cancelled) = (self.clone(), from.slot(), CancellationToken::new());
        let (responder, frames) = Responder::new(None, cancelled.clone());
        let work = Box::pin(async move {
            let _running = pipeline.recorder.call_begun();
            let response = tokio::select! {
                response = pipeline.send(node, &forwarded, &responder) => response,
                () = lost(slot.as_deref()) => Err(Pipeline::cut_off(None, &request)),
            };
            response.unwrap_or_else(|error| EncodedResponse::failure(&request, &error))
        });
        // The other node has dropped the log messages that the client does not want.
        let call = PendingCall::new(work, frames, Some(LogLevel::Debug), cancelled);
        Ok(Reply::Events(self.events(call, None).named(id)))
    }

    async fn send(
        &self,
        node: u64,
        request: &ForwardedRequest,
        responder: &Responder,
    ) -> Result<EncodedResponse, RpcError> {
        let relay = self.relay.as_ref().ok_or_else(RequestStates::refusal)?;
        let response = relay.send(node, request.context.client.key(), request).await?;
        let ForwardedResponse { messages, response, status, error_code } =
            Option::ok_or_else(response, RequestStates::refusal)?;
        for message in messages {
            let _ = responder.send(message.into_bytes()).await;
        }
        Ok(EncodedResponse { body: response.into_bytes(), status, error_code })
    }

    /// Serves a request that another node has forwarded; `None` if it is no call.
    pub async fn receive_forwarded(self: Arc<Self>, request: ForwardedRequest) -> Option<ForwardedResponse> {
        let (context, connection) = (&request.context, Connection::default());
        let from = Inbound { context, connection, snapshot: self.snapshot(), is_forwarded: true };
        let (mut messages, mut bytes) = (Vec::new(), 0);
        let EncodedResponse { body, status, error_code } =
            match self.run(request.message.into_bytes(), &from).await {
                Reply::Response(response) => response,
                Reply::Events(mut events) => loop {
                    match events.call()?.next().await {
                        StreamItem::Done(response) => break response,
                        StreamItem::Message(Outbound::Message(message)) => {
                            bytes += message.len();
                            messages.extend(raw_of(&message).ok().filter(|_| bytes <= MESSAGES_BYTES_MAX));
                        }
                        StreamItem::Message(Outbound::CloseStream { .. }) => {}
                    }
                },
                _ => return None,
            };
        Some(ForwardedResponse { messages, response: raw_of(&body).ok()?, status, error_code })
    }
}

fn raw_of(message: &Bytes) -> Result<RawJson, RpcError> {
    serde_json::from_slice(message).map_err(|error| RpcError::internal(error.to_string()))
}
