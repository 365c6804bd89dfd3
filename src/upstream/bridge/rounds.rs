//! Calls of legacy clients at modern upstreams that ask something. Such an upstream ends the call with its
//! input requests; the node puts them to the client, and calls again with the responses.

use std::sync::Arc;
use std::time::Duration;

use erlmcp_peer::random;
use futures_util::future::try_join_all;
use serde_json::json;

use super::to_modern;
use crate::mcp::{
    Caller, Id, Meta, Method, RawJson, RawObject, Request, Responder, RpcError, ServerRequestError,
    input_required, raw,
};
use crate::upstream::client::{McpClient, check_server_request, error_of};
use crate::upstream::failure::Failure;
use crate::upstream::permits::RequestPermit;

/// Calls with input requests for one request of a client. Modern clients stop there too.
const ROUNDS_MAX: usize = 10;
/// Backoff before a call is repeated that only needs time; it doubles up to the longest.
const BACKOFF: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Serves a request, and asks the client what the upstream wants to know.
pub(super) async fn call(
    client: &Arc<McpClient>,
    request: &Request,
    caller: &Caller,
    responder: &Responder,
    permit: RequestPermit,
) -> Result<RawJson, Failure> {
    let mut pages = Vec::new();
    let outcome = converse(client, request, caller, responder, permit, &mut pages).await;
    for page in pages {
        let params = raw(&json!({ "elicitationId": page }));
        let _ = responder.notify(Method::ElicitationComplete.as_str(), &params).await;
    }
    outcome
}

/// Calls until there is a result. `pages`: ids of the pages to which the client was sent.
async fn converse(
    client: &Arc<McpClient>,
    request: &Request,
    caller: &Caller,
    responder: &Responder,
    permit: RequestPermit,
    pages: &mut Vec<String>,
) -> Result<RawJson, Failure> {
    let (as_modern, mut translated) = (to_modern::caller(caller), to_modern::request(request, caller));
    let (mut rounds, mut delay) = (0, BACKOFF);
    // The responses carry their charge, so they are kept as long as their copy in the request.
    let mut responses;
    loop {
        let response = client.call(&translated, &as_modern, responder, permit.clone()).await;
        let result = response.map_err(|failure| to_modern::failure(request, failure))?;
        let Some(mut asked) = input_required(&result) else { return Ok(to_modern::result(result)) };
        translated.params.remove("inputResponses");
        match asked.remove("requestState") {
            Some(state) => translated.params.set("requestState", state),
            None => drop(translated.params.remove("requestState")),
        }
        let server_requests = asked.object("inputRequests").unwrap_or_default();
        if server_requests.is_empty() {
            tokio::time::sleep(delay).await;
            delay = (2 * delay).min(BACKOFF_MAX);
            continue;
        }
        rounds += 1;
        if rounds > ROUNDS_MAX {
            return Err(Failure::invalid(format!("it asks more than {ROUNDS_MAX} times in one call")));
        }
        let replies = server_requests.iter().map(async |(key, server_request)| {
            let response = ask(server_request, caller, responder).await?;
            Ok::<_, Failure>((key, response))
        });
        responses = RawObject::new();
        for (key, (response, page)) in try_join_all(replies).await? {
            responses.set(key, response);
            pages.extend(page);
        }
        translated.params.set("inputResponses", responses.to_raw());
    }
}

/// Puts one input request to the client. Returns its response, and the id of the page to which it was sent,
/// if any.
async fn ask(
    server_request: &RawJson,
    caller: &Caller,
    responder: &Responder,
) -> Result<(RawJson, Option<String>), Failure> {
    let members = server_request.to_object().unwrap_or_default();
    let method = Method::from(&*members.text("method").unwrap_or_default());
    if method.client_capability().is_none() {
        return Err(Failure::invalid(format!(
            "it asks for {:?}, which is not an input request",
            method.as_str()
        )));
    }
    let params = members.object("params").unwrap_or_default();
    let mut server_request = Request { id: Id::from_number(0), method, params, meta: Meta::default() };
    check_server_request(caller, responder.accepts_requests(), &server_request).map_err(|failure| {
        Failure::Refused(RpcError::internal(format!("the upstream requests input: {}", failure.message)))
    })?;
    let page = (server_request.params.text("mode").as_deref() == Some("url")).then(random::hex::<16>);
    if let Some(page) = &page {
        server_request.params.set("elicitationId", raw(page));
    }
    let params = (!server_request.params.is_empty()).then(|| server_request.params.to_raw());
    let response = responder.ask(&server_request.method, params.as_ref()).await;
    match response {
        Ok(response) => Ok((response, page)),
        Err(ServerRequestError::Refused(_)) if server_request.method == Method::CreateElicitation => {
            Ok((raw(&json!({ "action": "cancel" })), page))
        }
        Err(ServerRequestError::Refused(error)) => Err(Failure::Refused(error_of(&error))),
        Err(ServerRequestError::Disconnected) => Err(Failure::ClientGone),
        Err(error) => Err(Failure::Refused(RpcError::internal(error.to_string()))),
    }
}
