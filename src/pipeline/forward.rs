//! Requests that continue a call on another node, on both of these nodes.

use std::sync::Arc;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::modern::caller_of;
use super::{Pipeline, Revision, VersionHeader, detect_revision};
use crate::mcp::{
    CallResult, Caller, Message, Outbound, RawJson, Request, Responder, RpcError, encode_call, parse,
};
use crate::relay::{RelayedRequest, RelayedResponse};

/// Bytes of notifications that are forwarded with a response; more are dropped.
const MESSAGES_BYTES_MAX: usize = 64 * 1024;

impl Pipeline {
    /// Serves a modern request here, or on the node on which its call waits.
    pub(super) async fn serve_where_it_waits(
        &self,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
    ) -> CallResult {
        let relay = self.relay.as_ref().and_then(|relay| Some((relay, relay.target(request)?)));
        let Some((relay, node)) = relay else { return self.serve_in_time(request, caller, responder).await };
        let message = encode_call(&request.id, &request.method, &request.params);
        let relayed = RelayedRequest {
            principal: caller.principal.to_string(),
            address: caller.address,
            message: raw_of(&message)?,
        };
        let response = tokio::select! {
            response = Box::pin(relay.send(node, &relayed)) => response?,
            () = responder.cancelled().cancelled() => {
                return Err(RpcError::internal("the request was cancelled"));
            }
        };
        for message in response.messages {
            let _ = responder.send(message.into_bytes()).await;
        }
        response.outcome
    }

    /// Responds to a request that another node has forwarded.
    pub async fn respond_to_relayed(self: Arc<Self>, relayed: RelayedRequest) -> RelayedResponse {
        let mut messages = Vec::new();
        let outcome = self.serve_relayed(relayed, &mut messages).await;
        RelayedResponse { messages, outcome }
    }

    async fn serve_relayed(&self, relayed: RelayedRequest, messages: &mut Vec<RawJson>) -> CallResult {
        let message = parse(relayed.message.into_bytes()).map_err(|(_, error)| error)?;
        let revision =
            detect_revision(&message, VersionHeader::NoSuchThing).map_err(|refused| refused.error)?;
        let (Message::Request(request), Revision::Modern(version)) = (message, revision) else {
            return Err(RpcError::invalid_request("this is not a modern request"));
        };
        let caller = caller_of(&request, version, relayed.principal.into(), relayed.address)?;
        let (responder, mut outbox) = Responder::new(None, CancellationToken::new());
        let mut serving = std::pin::pin!(self.serve_in_time(&request, &caller, &responder));
        let mut bytes = 0;
        loop {
            let message = tokio::select! {
                biased;
                Some(message) = outbox.recv() => message,
                outcome = &mut serving => return outcome,
            };
            if let Outbound::Message(message) = message {
                bytes += message.len();
                messages.extend(raw_of(&message).ok().filter(|_| bytes <= MESSAGES_BYTES_MAX));
            }
        }
    }
}

fn raw_of(message: &Bytes) -> Result<RawJson, RpcError> {
    serde_json::from_slice(message).map_err(|error| RpcError::internal(error.to_string()))
}
