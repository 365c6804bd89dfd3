//! Forwards the messages that an upstream sends before the result of a request (progress, log lines,
//! server requests) to the client.
//!
//! Notifications pass unchanged. Requests of the upstream are sent to the client, several at the same time,
//! and the responses return with the upstream's own ids. If a client cannot be asked, the upstream gets an
//! error, never silence.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::mcp::{
    Caller, Era, Id, LogLevel, Meta, Method, RawJson, RawObject, Request, Responder, RpcError, ServerRequest,
    ServerRequestError, code, encode_error, encode_result, raw,
};
use crate::upstream::failure::Failure;

use super::call::charged;
use super::input_turns::HeldTurn;
use super::request_table::RequestOwner;
use super::shared_input::SharedInput;
use super::{McpClient, progress_tokens};

/// Most open server requests of one request to its client.
const SERVER_REQUESTS_OPEN_MAX: usize = 16;
/// Time for the upstream to apply a response: it may have to look at the folders that it names.
pub(super) const APPLYING: Duration = Duration::from_millis(50);

type Task<'a> = Pin<Box<dyn Future<Output = Id> + Send + 'a>>;

/// Message of an upstream for a running request, before its result.
pub(super) enum Inbound {
    /// A notification; the progress token in it is the client's.
    Notification {
        /// Its method.
        method: Method,
        /// Its params.
        params: RawObject,
    },
    /// A server request to the client, which counts as open.
    Request(Box<Request>, TaskTrackerToken),
    /// The upstream has cancelled its server request.
    RequestCancelled(Id),
    /// Another call of the session has passed this input request on.
    Asked(Arc<SharedInput>),
}

impl Inbound {
    /// A copy that keeps only its params in memory, not its whole message.
    pub(super) fn detached(self) -> Inbound {
        match self {
            Inbound::Notification { method, params } => {
                Inbound::Notification { method, params: params.detached() }
            }
            Inbound::Request(request, open) => {
                let params = request.params.detached();
                Inbound::Request(Box::new(Request { params, meta: Meta::default(), ..*request }), open)
            }
            Inbound::RequestCancelled(_) | Inbound::Asked(_) => self,
        }
    }

    /// Bytes of its params.
    pub(super) fn weight(&self) -> usize {
        let params = match self {
            Inbound::Notification { params, .. } => params,
            Inbound::Request(request, _) => &request.params,
            Inbound::RequestCancelled(_) | Inbound::Asked(_) => return 0,
        };
        params.iter().map(|(key, value)| key.len() + value.get().len()).sum()
    }
}

/// Forwarder of one running request.
pub(super) struct Forwarder<'a> {
    request: &'a Request,
    caller: &'a Caller,
    responder: &'a Responder,
    client: &'a Arc<McpClient>,
    /// Made with the first server request.
    tasks: Option<FuturesUnordered<Task<'a>>>,
    open: HashMap<Id, (Method, CancellationToken)>,
    /// Made with the first server request of a shared process.
    turn: Option<Arc<HeldTurn>>,
}

impl<'a> Forwarder<'a> {
    pub(super) fn new(
        request: &'a Request,
        caller: &'a Caller,
        responder: &'a Responder,
        client: &'a Arc<McpClient>,
    ) -> Forwarder<'a> {
        Forwarder { request, caller, responder, client, tasks: None, open: HashMap::new(), turn: None }
    }

    /// Whether a server request to the client is open.
    pub(super) fn awaits_input(&self) -> bool {
        self.tasks.as_ref().is_some_and(|tasks| !tasks.is_empty())
    }

    /// Drives the open server requests; pends while there are none.
    pub(super) async fn drive(&mut self) {
        match self.tasks.get_or_insert_default().next().await {
            Some(id) => {
                self.open.remove(&id);
            }
            None => std::future::pending().await,
        }
    }

    /// Sends the last server requests before the response, where they outlive the call.
    pub(super) async fn finish(&mut self) {
        while self.client.sink.caller().is_some() && self.awaits_input() {
            self.drive().await;
        }
    }

    /// Passes one message on.
    ///
    /// # Errors
    /// The client no longer reads, or has not declared what the upstream asks for.
    pub(super) async fn take(&mut self, inbound: Inbound) -> Result<(), Failure> {
        match inbound {
            Inbound::Notification { method, params } => {
                if method == Method::LogMessage && !wants(self.caller, &params) {
                    return Ok(());
                }
                let params = self.client.state.expose(self.caller, &method, params);
                Ok(self.responder.notify(&method, &params.to_raw()).await?)
            }
            Inbound::Request(server_request, open) => match refusal(self.caller, &server_request) {
                Some(error) => {
                    // Not awaited: the call is over.
                    self.client.transport.try_send(encode_error(&server_request.id, &error));
                    Err(Failure::Refused(error))
                }
                None => {
                    Box::pin(self.ask(*server_request, open)).await;
                    Ok(())
                }
            },
            Inbound::Asked(input) => {
                self.wait_for(input);
                Ok(())
            }
            Inbound::RequestCancelled(id) => {
                if let Some((_, cancelled)) = self.open.get(&id) {
                    cancelled.cancel();
                }
                Ok(())
            }
        }
    }

    /// Keeps `input` open, and stops the time of this call until its end.
    pub(super) fn wait_for(&mut self, input: Arc<SharedInput>) {
        if self.open.get(&input.id).is_some_and(|(_, ended)| !ended.is_cancelled())
            || input.ended.is_cancelled()
        {
            return;
        }
        self.open.insert(input.id.clone(), (input.method.clone(), input.ended.clone()));
        let waiting = self.responder.await_input();
        self.tasks.get_or_insert_default().push(Box::pin(async move {
            let _waiting = waiting;
            input.ended.cancelled().await;
            input.id.clone()
        }));
    }

    /// Sends `error` to the upstream as the response to its server request `id`.
    fn refuse(&mut self, id: Id, error: &RpcError) {
        let (message, client) = (encode_error(&id, error), self.client);
        self.tasks.get_or_insert_default().push(Box::pin(async move {
            let _ = client.transport.send(message).await;
            id
        }));
    }

    async fn ask(&mut self, request: Request, open: TaskTrackerToken) {
        let (id, responder, client) = (request.id.clone(), self.responder, self.client);
        let refused = match check_server_request(self.caller, responder.accepts_requests(), &request) {
            Ok(()) if self.open.len() >= SERVER_REQUESTS_OPEN_MAX || self.open.contains_key(&id) => {
                Some(RpcError::internal(format!(
                    "{SERVER_REQUESTS_OPEN_MAX} server requests of this request are open, or this id is \
                     among them"
                )))
            }
            Ok(()) => None,
            Err(failure) => Some(failure),
        };
        if let Some(failure) = refused {
            return self.refuse(id, &failure);
        }
        let (method, params) = client.server_request(self.caller, request);
        // Where the connection belongs to the client's session, the server request outlives the call.
        let (is_own, charge) = (client.sink.caller().is_some(), self.request.meta.charge.as_deref());
        let begin = || client.requests().turns.begin(self.request, RequestOwner::of(self.caller));
        let turn = (!is_own && client.has_one_stream()).then(|| self.turn.get_or_insert_with(begin).clone());
        if let (Some(turn), Some(session)) = (&turn, self.caller.session.clone()) {
            return match responder.put(&method, params.as_ref()).await {
                Ok(asked) => {
                    let charge = self.request.meta.charge.clone();
                    self.wait_for(client.share_input((id, method), (session, asked), turn.clone(), charge));
                }
                Err(error) => self.refuse(id, &RpcError::internal(error.to_string())),
            };
        }
        let (turn, cancelled) = (turn.map(|turn| turn.0.over.clone()), CancellationToken::new());
        self.open.insert(id.clone(), (method.clone(), cancelled.clone()));
        self.tasks.get_or_insert_default().push(Box::pin(async move {
            let _open = open;
            let response = if is_own {
                match responder.put(&method, params.as_ref()).await {
                    Ok(server_request) => {
                        client.await_response(id.clone(), server_request, cancelled);
                        return id;
                    }
                    Err(error) => Err(error),
                }
            } else {
                tokio::select! {
                    biased;
                    Some(()) = OptionFuture::from(turn.map(CancellationToken::cancelled_owned)) => client.give_way(&method),
                    response = responder.ask(&method, params.as_ref()) => response,
                    () = cancelled.cancelled() => return id,
                }
            };
            let _ = client.transport.send(charged(charge, encode_response(&id, &response))).await;
            id
        }));
    }
}

impl Drop for Forwarder<'_> {
    /// A shared process gets a response to what it has asked, so that it ends the call.
    fn drop(&mut self) {
        let is_only_call = self.turn.is_some() && self.caller.session.is_none();
        let open = self.open.iter().filter(|(_, (_, cancelled))| is_only_call && !cancelled.is_cancelled());
        for (id, (method, _)) in open {
            self.client
                .transport
                .try_send(encode_response(id, &unanswered(method).map_err(ServerRequestError::Refused)));
        }
    }
}

impl McpClient {
    /// Method and params of a server request as `caller` gets it.
    pub(super) fn server_request(&self, caller: &Caller, request: Request) -> (Method, Option<RawJson>) {
        let params = self.state.expose(caller, &request.method, request.params);
        let params = progress_tokens::expose(self.state.name(), params);
        (request.method, (!params.is_empty()).then(|| params.to_raw()))
    }

    /// The response to an input request that has to give way to another client.
    pub(super) fn give_way(&self, method: &Method) -> Result<RawJson, ServerRequestError> {
        tracing::info!(
            upstream = self.state.name(),
            "cancelled an input request that kept other clients from being asked (gateway.shared_input_ms)"
        );
        unanswered(method).map_err(ServerRequestError::Refused)
    }

    /// Passes the response to `server_request` on to the upstream, under its own `id`, whenever it comes.
    pub(super) fn await_response(
        self: &Arc<Self>,
        id: Id,
        server_request: ServerRequest,
        cancelled: CancellationToken,
    ) {
        let (client, longest) = (self.clone(), Duration::from_millis(self.state.options.call_max_ms));
        self.server_requests.spawn(async move {
            let response = tokio::select! {
                response = server_request.response() => response,
                () = tokio::time::sleep(longest) => Err(ServerRequestError::Disconnected),
                () = cancelled.cancelled() => return,
                () = client.closed.cancelled() => return,
            };
            let _ = client.transport.send(encode_response(&id, &response)).await;
            tokio::time::sleep(APPLYING).await;
        });
    }
}

/// The result or the error for an input request whose client does not respond.
pub(in crate::upstream) fn unanswered(method: &Method) -> Result<RawJson, RawJson> {
    match method {
        Method::CreateElicitation => Ok(raw(&json!({ "action": "cancel" }))),
        _ => Err(raw(&json!({ "code": code::INTERNAL, "message": "the client gave no response" }))),
    }
}

pub(super) fn encode_response(id: &Id, response: &Result<RawJson, ServerRequestError>) -> Bytes {
    match response {
        Ok(result) => encode_result(id, result),
        Err(ServerRequestError::Refused(error)) => {
            let error = error.get();
            Bytes::from(format!(r#"{{"jsonrpc":"2.0","id":{},"error":{error}}}"#, id.as_json()))
        }
        Err(error) => encode_error(id, &RpcError::internal(error.to_string())),
    }
}

/// Whether this client takes this server request.
pub(in crate::upstream) fn check_server_request(
    caller: &Caller,
    accepts_requests: bool,
    request: &Request,
) -> Result<(), RpcError> {
    if caller.era() == Era::Modern || !accepts_requests {
        return Err(RpcError::method_not_found(Era::Legacy, &request.method));
    }
    match caller.capabilities.lacks(&request.method, request.params.text("mode").as_deref()) {
        Some(needed) => {
            let reason = format!("{}: the client has not declared the capability {needed}", request.method);
            Err(RpcError::new(code::METHOD_NOT_FOUND, reason))
        }
        None => Ok(()),
    }
}

/// Whether this client has requested log messages of the level in `params`.
pub(in crate::upstream) fn wants(caller: &Caller, params: &RawObject) -> bool {
    let level = params.read::<LogLevel>("level").ok().flatten();
    match &caller.session {
        None => caller.log_level.is_some_and(|least| level.is_none_or(|level| level >= least)),
        Some(session) => session.log_level().is_none_or(|least| level.is_none_or(|level| level >= least)),
    }
}

/// The error for a modern client whose upstream asks for what the client has not declared; `None` for a
/// server request that it takes, and for all other clients.
fn refusal(caller: &Caller, server_request: &Request) -> Option<RpcError> {
    if caller.era() == Era::Modern || caller.session.is_some() {
        return None;
    }
    let lacks =
        caller.capabilities.lacks(&server_request.method, server_request.params.text("mode").as_deref());
    lacks.map(|required| RpcError::capability_missing(&required))
}
