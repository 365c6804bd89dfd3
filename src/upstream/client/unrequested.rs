//! Messages of an upstream outside of a request's own stream: server requests, log lines, progress, changes.
//!
//! A message that names a request goes to the client that waits for it. A message that names none goes to the
//! only client to which it can belong, or is dropped: a client must never see messages of another one.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::mcp::{
    Id, Method, Notification, RawObject, Request, RpcError, ServerRequest, encode_error, encode_notification,
    encode_result, raw,
};

use super::McpClient;
use super::forwarder::{Inbound, check_server_request};
use super::inbox::InboxSender;
use super::numbers::number;
use super::request_table::Attribution;

/// Server requests that may wait for the first call.
const EARLY_MAX: usize = 16;

impl McpClient {
    pub(super) fn take_request(self: &Arc<Self>, request: Request) {
        let id = request.id.clone();
        let response = if request.method == Method::Ping {
            encode_result(&id, &raw(&serde_json::json!({})))
        } else {
            let Some(reason) = self.send_server_request(request) else { return };
            encode_error(&id, &RpcError::internal(reason))
        };
        if !self.transport.try_send(response) {
            self.state.counts.dropped.add(1);
        }
    }

    /// Sends a server request to its client, or returns the reason why that is impossible.
    fn send_server_request(self: &Arc<Self>, server_request: Request) -> Option<String> {
        let is_of_session = self.sink.caller().is_some();
        match self.requests().attribution() {
            Attribution::Client(owner, inbox) => {
                self.requests().elicitations.asked(&server_request, &owner);
                match inbox
                    .put(Inbound::Request(Box::new(server_request.clone()), self.server_requests.token()))
                {
                    true => None,
                    false if is_of_session => self.ask_session(server_request),
                    false => Some("the client does not read its messages".to_owned()),
                }
            }
            Attribution::Nobody | Attribution::Gone if is_of_session => self.ask_session(server_request),
            attribution => {
                self.state.unowned(&server_request.method);
                self.requests().turns.end_overdue(&self.state, |_| true);
                Some(self.refusal_of_request(&attribution))
            }
        }
    }

    /// Sends a server request on the session's own stream. Returns the reason if its client cannot be asked.
    fn ask_session(self: &Arc<Self>, request: Request) -> Option<String> {
        let caller = self.sink.caller()?;
        let session = caller.session.as_ref()?;
        let server_requests = session.server_requests();
        if server_requests.is_none() && !self.introduced.initialized() {
            let mut early = self.early.lock();
            if early.len() < EARLY_MAX {
                early.push(request);
                return None;
            }
        }
        if let Err(failure) = check_server_request(caller, server_requests.is_some(), &request) {
            return Some(failure.message);
        }
        let id = request.id.clone();
        match ServerRequest::new(server_requests?) {
            Ok(server_request) => {
                let (method, params) = self.server_request(caller, request);
                session.push(server_request.encoded(&method, params.as_ref()));
                self.await_response(id, server_request, session.ended());
                None
            }
            Err(error) => Some(error.to_string()),
        }
    }

    fn refusal_of_request(&self, attribution: &Attribution) -> String {
        let remedy = if self.transport.has_own_streams() {
            "respond to initialize with an Mcp-Session-Id"
        } else {
            "give each session its own process (instances = \"session\")"
        };
        match attribution {
            Attribution::Several { calls, abandoned } => {
                let given_up = match abandoned {
                    0 => String::new(),
                    _ => format!(", {abandoned} of them cancelled without a response,"),
                };
                format!(
                    "{calls} requests or tasks are running{given_up} and the server request names no \
                     client; {remedy}"
                )
            }
            Attribution::Gone => "the client no longer waits for the call that asks this".to_owned(),
            Attribution::Client(..) | Attribution::Nobody => {
                "no call is running, so there is no client to ask".to_owned()
            }
        }
    }

    pub(super) fn take_notification(&self, notification: Notification) {
        // If requests have their own streams, the session's stream carries messages about the session itself.
        let is_of_session = self.transport.has_own_streams() && self.transport.is_private();
        match &notification.method {
            Method::Progress => self.take_progress(notification),
            Method::Cancelled => {
                // The client with this open server request; the upstream chooses unique ids for its server
                // requests.
                if let Some(id) = notification.params.get("requestId").and_then(Id::from_raw) {
                    for inbox in self.requests().inboxes() {
                        inbox.put(Inbound::RequestCancelled(id.clone()));
                    }
                }
            }
            Method::ElicitationComplete if !is_of_session => {
                match self.requests().elicitations.owner(&notification.params) {
                    Some(session) => {
                        let params = notification.params.to_raw();
                        session.push(encode_notification(&notification.method, Some(&params)));
                    }
                    None => self.state.unowned(&notification.method),
                }
            }
            Method::LogMessage if !is_of_session => match self.requests().attribution() {
                Attribution::Client(_, inbox) => self.put(&inbox, notification.method, notification.params),
                Attribution::Nobody => self.sink.on_notification(notification),
                Attribution::Gone | Attribution::Several { .. } => self.state.unowned(&notification.method),
            },
            method => {
                if method.tells_of_task() {
                    self.requests().task_told(&notification.params);
                }
                self.sink.on_notification(notification);
            }
        }
    }

    fn take_progress(&self, mut notification: Notification) {
        if self.transport.has_own_streams() {
            self.state.tells_progress_apart.store(true, Ordering::Relaxed);
        }
        let token = notification.params.get("progressToken").and_then(Id::from_raw);
        let inbox = token.and_then(|token| number(&token)).and_then(|id| self.requests().inbox(id));
        let Some((inbox, token)) = inbox.and_then(|inbox| inbox.token.clone().map(|token| (inbox, token)))
        else {
            self.state.counts.dropped.add(1);
            return;
        };
        notification.params.set("progressToken", token);
        self.put(&inbox, notification.method, notification.params);
    }

    fn put(&self, inbox: &InboxSender, method: Method, params: RawObject) {
        if !inbox.put(Inbound::Notification { method, params }) {
            self.state.counts.dropped.add(1);
        }
    }
}
