//! Modern requests: each stands alone, and its link is its stream.

use std::net::IpAddr;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::legacy::lost;
use super::record::{end_span, log_span};
use super::revision::missing;
use super::{
    EncodedResponse, Events, PendingCall, Pipeline, Rejected, Reply, RequestContext, Revision, capabilities,
    input_requests, listen,
};
use crate::admission::Slot;
use crate::auth::client_address::address_block;
use crate::mcp::{
    Caller, ClientCapabilities, Era, Method, Request, Responder, Routing, RpcError, Version,
    encode_modern_result,
};
use crate::util::clock;

impl Pipeline {
    pub(super) fn serve_modern(
        self: &Arc<Self>,
        request: Request,
        revision: Revision,
        from: &RequestContext,
    ) -> Result<Reply, Rejected> {
        let Revision::Modern(version) = revision else { unreachable!("{revision:?} is not modern") };
        let refuse = |error: RpcError| Rejected::of(&request.id, error);
        let address = address_block(from.address);
        let caller = caller_of(&request, version, from.principal.clone(), address).map_err(refuse)?;
        let method = &request.method;
        if !capabilities::offered(&self.router.routes().catalog(Era::Modern), Era::Modern, method) {
            return Err(refuse(RpcError::method_not_found(Era::Modern, method)));
        }
        if *method == Method::Discover {
            return Ok(Reply::Response(EncodedResponse::result(&request.id, &self.discover())));
        }
        if let Routing::List(kind) = method.routing() {
            return Ok(self.list(Era::Modern, kind, &request));
        }
        let id = from.headers.is_none().then(|| request.id.clone());
        if *method == Method::Listen {
            let listening = listen::open(self, &request, caller, from.slot.clone()).map_err(refuse)?;
            return Ok(Reply::Events(Events::from(listening).named(id)));
        }
        let cancelled = CancellationToken::new();
        let (responder, frames) = Responder::new(None, cancelled.clone());
        let (log_level, logged) = (caller.log_level, log_span(&request));
        let work = self.clone().work_modern(request, caller, responder, from.slot.clone());
        let work = Box::pin(work.instrument(logged));
        let call = PendingCall::new(work, frames, log_level, cancelled);
        Ok(Reply::Events(self.events(call, None).named(id)))
    }

    async fn work_modern(
        self: Arc<Self>,
        request: Request,
        caller: Caller,
        responder: Responder,
        slot: Option<Arc<Slot>>,
    ) -> EncodedResponse {
        let started_us = clock::monotonic_us();
        let _running = self.recorder.call_begun();
        let served = tokio::select! {
            biased;
            served = self.serve_where_it_waits(&request, &caller, &responder) => served,
            () = lost(slot.as_deref()) => Err(self.cut_off(&request, &caller)),
        };
        let served = served.and_then(|result| input_requests::check(result, &caller.capabilities));
        end_span(&request, &served);
        let outcome = match served {
            Ok(result) => EncodedResponse::of(encode_modern_result(&request.id, &result, &self.server_info)),
            Err(error) => EncodedResponse::error(&request.id, &error),
        };
        self.count_response(&request.method, started_us, outcome.error_code);
        outcome
    }
}

/// The sender of a request, as the request itself describes it.
///
/// # Errors
/// -32602 if it does not say what the client can do.
pub(super) fn caller_of(
    request: &Request,
    version: Version,
    principal: Arc<str>,
    address: IpAddr,
) -> Result<Caller, RpcError> {
    let capabilities = request.meta.client_capabilities.as_ref();
    let capabilities = capabilities.ok_or_else(|| missing("clientCapabilities"))?;
    Ok(Caller {
        version,
        principal,
        address,
        capabilities: Arc::new(ClientCapabilities::read(capabilities)?),
        client_info: request.meta.client_info.clone(),
        log_level: request.meta.log_level,
        session: None,
    })
}
