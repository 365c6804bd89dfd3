//! Modern requests: each stands alone, and its link is its stream.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::authorize::Permitted;
use super::context::Inbound;
use super::dispatch::lost;
use super::record::log_span;
use super::revision::missing;
use super::{
    EncodedResponse, Events, PendingCall, Pipeline, Rejected, Reply, capabilities, input_requests, listen,
};
use crate::admission::Slot;
use crate::auth::Client;
use crate::mcp::{
    Caller, ClientCapabilities, Era, Method, Request, Responder, Routing, RpcError, Version,
    encode_modern_result,
};

impl Pipeline {
    pub(super) fn serve_modern(
        self: &Arc<Self>,
        request: Request,
        version: Version,
        permitted: Permitted,
        from: &Inbound<'_>,
    ) -> Result<Reply, Rejected> {
        let refuse = |error: RpcError| Rejected::of(&request.id, error);
        let caller = caller_of(&request, version, &from.context.client).map_err(refuse)?;
        let method = &request.method;
        if !capabilities::offered(permitted.catalog(), Era::Modern, method) {
            return Err(refuse(RpcError::method_not_found(Era::Modern, method)));
        }
        if *method == Method::Discover {
            return Ok(Reply::Response(EncodedResponse::result(
                &request.id,
                &self.discover(permitted.catalog()),
            )));
        }
        if let Routing::List(kind) = method.routing() {
            return Ok(self.list(&permitted, Era::Modern, kind, &request));
        }
        let id = (!from.context.has_headers()).then(|| request.id.clone());
        if *method == Method::Listen {
            let listening = listen::open(self, &permitted, &request, caller, from).map_err(refuse)?;
            return Ok(Reply::Events(Events::from(listening).named(id)));
        }
        let cancelled = CancellationToken::new();
        let (responder, frames) = Responder::new(None, cancelled.clone());
        let (log_level, logged) = (caller.log_level, log_span(&request));
        let work = self.clone().work_modern(permitted, request, caller, responder, from.slot());
        let work = Box::pin(work.instrument(logged));
        let call = PendingCall::new(work, frames, log_level, cancelled);
        Ok(Reply::Events(self.events(call, None).named(id)))
    }

    async fn work_modern(
        self: Arc<Self>,
        permitted: Permitted,
        request: Request,
        caller: Caller,
        responder: Responder,
        slot: Option<Arc<Slot>>,
    ) -> EncodedResponse {
        let _running = self.recorder.call_begun();
        let served = tokio::select! {
            biased;
            served = self.serve_in_time(&permitted, &request, &caller, &responder) => served,
            () = lost(slot.as_deref()) => Err(Pipeline::cut_off(&permitted, &request)),
        };
        let served = served.and_then(|result| input_requests::check(result, &caller.capabilities));
        match served {
            Ok(result) => EncodedResponse::of(encode_modern_result(&request.id, &result, &self.server_info)),
            Err(error) => EncodedResponse::failure(&request, &error),
        }
    }
}

/// The sender of a request, as the request itself describes it.
///
/// # Errors
/// -32602 if it does not say what the client can do.
fn caller_of(request: &Request, version: Version, client: &Client) -> Result<Caller, RpcError> {
    let capabilities = request.meta.client_capabilities.as_ref();
    let capabilities = capabilities.ok_or_else(|| missing("clientCapabilities"))?;
    Ok(Caller {
        version,
        principal: client.principal.clone(),
        address: client.address,
        capabilities: Arc::new(ClientCapabilities::read(capabilities)?),
        client_info: request.meta.client_info.clone(),
        log_level: request.meta.log_level,
        session: None,
    })
}
