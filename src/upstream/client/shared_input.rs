//! An input request of a shared process to a session.
//!
//! The process does not say which call asks. So the request belongs to all calls of the session: it stays open
//! while one of them runs, and none of them counts its time meanwhile. If it ends without a response, the process
//! and the client are told.

use std::sync::{Arc, Weak};

use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::McpClient;
use super::call::charged;
use super::forwarder::{Inbound, encode_response, unanswered};
use super::input_turns::HeldTurn;
use super::request_table::RequestOwner;
use crate::mcp::{Id, Method, ServerRequest, ServerRequestError, SessionPort, encode_notification, raw};
use crate::memory::Charge;

/// One open input request. Each call of the session holds it.
pub(super) struct SharedInput {
    /// The id that the process gave it.
    pub(super) id: Id,
    pub(super) method: Method,
    /// Cancelled when the process has its response, or wants none.
    pub(super) ended: CancellationToken,
    client: Weak<McpClient>,
    _turn: Arc<HeldTurn>,
}

impl Drop for SharedInput {
    fn drop(&mut self) {
        if let Some(client) = self.client.upgrade().filter(|_| !self.ended.is_cancelled()) {
            let response = unanswered(&self.method).map_err(ServerRequestError::Refused);
            client.transport.try_send(encode_response(&self.id, &response));
        }
        self.ended.cancel();
    }
}

impl McpClient {
    /// Passes the response of `session` to `asked` on to the process, which has sent it as `id`. The response is
    /// charged like `charge`.
    pub(super) fn share_input(
        self: &Arc<Self>,
        (id, method): (Id, Method),
        (session, asked): (Arc<dyn SessionPort>, ServerRequest),
        turn: Arc<HeldTurn>,
        charge: Option<Arc<Charge>>,
    ) -> Arc<SharedInput> {
        let (ended, over) = (CancellationToken::new(), turn.0.over.clone());
        let client = Arc::downgrade(self);
        let input = Arc::new(SharedInput {
            id: id.clone(),
            method: method.clone(),
            ended: ended.clone(),
            client,
            _turn: turn,
        });
        let owner = RequestOwner::Session(session.clone());
        self.requests().turns.share(owner.clone(), &input);
        for inbox in self.requests().inboxes_of(&owner) {
            inbox.put(Inbound::Asked(input.clone()));
        }
        let client = self.clone();
        self.server_requests.spawn(async move {
            let params = raw(&json!({ "requestId": asked.id().as_json().trim_matches('"'), "reason": "the call that asked has ended" }));
            let (response, is_of_client) = tokio::select! {
                biased;
                () = ended.cancelled() => (None, false),
                () = over.cancelled() => (Some(client.give_way(&method)), false),
                response = asked.response() => (Some(response), true),
            };
            ended.cancel();
            if !is_of_client {
                session.push(encode_notification(&Method::Cancelled, Some(&params)));
            }
            if let Some(response) = response {
                let _ = client.transport.send(charged(charge.as_deref(), encode_response(&id, &response))).await;
            }
        });
        input
    }
}
