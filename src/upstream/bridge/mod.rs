//! Bridge between the protocol eras: a client is served by an upstream that speaks only the other one.

mod rounds;
mod suspended;
pub(super) mod task;
pub(super) mod to_legacy;
mod to_modern;

use std::sync::Arc;

use super::catalog::CatalogStore;
use super::client::McpClient;
use super::failure::Failure;
use super::permits::RequestPermit;
use crate::mcp::{Caller, Era, Meta, RawJson, RawObject, Request, Responder};

pub(super) use suspended::SuspendedCalls;

/// A copy of `request` for the other era, with these `params`.
fn with_params(request: &Request, params: RawObject) -> Request {
    let Meta { progress_token, traceparent, span, charge, headers, .. } = request.meta.clone();
    Request {
        id: request.id.clone(),
        method: request.method.clone(),
        params,
        meta: Meta { progress_token, traceparent, span, charge, headers, ..Meta::default() },
    }
}

/// Serves a request of a client, in the era that the upstream speaks.
///
/// # Errors
/// The error of the upstream, with the code that the client's revision defines for it, or the reason why
/// there is no response.
pub(super) async fn call(
    client: &Arc<McpClient>,
    (catalogs, suspended): (&CatalogStore, &Arc<SuspendedCalls>),
    request: &Request,
    caller: &Caller,
    responder: &Responder,
    permit: RequestPermit,
) -> Result<RawJson, Failure> {
    if client.speaks(caller.era()) {
        return client.call(request, caller, responder, permit).await;
    }
    match caller.era() {
        Era::Modern => {
            let (translated, as_legacy) = (to_legacy::request(request), to_legacy::caller(caller));
            let (client, needs_task) = (client.clone(), to_legacy::needs_task(catalogs, request));
            let work = async move |responder: Responder| {
                if needs_task {
                    Box::pin(task::run(&client, translated, &as_legacy, &responder, permit)).await
                } else {
                    client.call(&translated, &as_legacy, &responder, permit).await
                }
            };
            Box::pin(suspended.serve(request, caller, responder, work)).await
        }
        Era::Legacy => Box::pin(rounds::call(client, request, caller, responder, permit)).await,
    }
}
