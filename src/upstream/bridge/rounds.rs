//! Calls of legacy clients at modern upstreams that ask something. Such an upstream ends the call with its
//! questions; the node puts them to the client, and calls again with the answers.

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
use crate::upstream::client::{McpClient, error_of, may_ask};
use crate::upstream::failure::Failure;
use crate::upstream::permits::RequestPermit;

/// Calls with questions for one request of a client. Modern clients stop there too.
const ROUNDS_MAX: usize = 10;
/// Pause before a call is repeated that only needs time; it doubles up to the longest.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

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
    let (mut rounds, mut pause) = (0, PAUSE);
    loop {
        let answer = client.call(&translated, &as_modern, responder, permit.clone()).await;
        let result = answer.map_err(|failure| to_modern::failure(request, failure))?;
        let Some(mut asked) = input_required(&result) else { return Ok(to_modern::result(result)) };
        translated.params.remove("inputResponses");
        match asked.remove("requestState") {
            Some(state) => translated.params.set("requestState", state),
            None => drop(translated.params.remove("requestState")),
        }
        let questions = asked.object("inputRequests").unwrap_or_default();
        if questions.is_empty() {
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
            continue;
        }
        rounds += 1;
        if rounds > ROUNDS_MAX {
            return Err(Failure::invalid(format!("it asks more than {ROUNDS_MAX} times in one call")));
        }
        let answers = questions.iter().map(async |(key, question)| {
            let answer = ask(question, caller, responder).await?;
            Ok::<_, Failure>((key, answer))
        });
        let mut responses = RawObject::new();
        for (key, (answer, page)) in try_join_all(answers).await? {
            responses.set(key, answer);
            pages.extend(page);
        }
        translated.params.set("inputResponses", responses.to_raw());
    }
}

/// Puts one question to the client. Returns its answer, and the id of the page to which it was sent, if any.
async fn ask(
    question: &RawJson,
    caller: &Caller,
    responder: &Responder,
) -> Result<(RawJson, Option<String>), Failure> {
    let members = question.to_object().unwrap_or_default();
    let method = Method::from(&*members.text("method").unwrap_or_default());
    if method.client_capability().is_none() {
        return Err(Failure::invalid(format!("it asks for {:?}, which is not a question", method.as_str())));
    }
    let params = members.object("params").unwrap_or_default();
    let mut question =
        Request { id: Id::from_number(0), method, params, meta: Meta::default(), param_headers: Vec::new() };
    may_ask(caller, responder.can_ask(), &question).map_err(|fault| {
        Failure::Refused(RpcError::internal(format!("the upstream asks a question: {}", fault.message)))
    })?;
    let page = (question.params.text("mode").as_deref() == Some("url")).then(random::hex::<16>);
    if let Some(page) = &page {
        question.params.set("elicitationId", raw(page));
    }
    let params = (!question.params.is_empty()).then(|| question.params.to_raw());
    let answer = responder.ask(&question.method, params.as_ref()).await;
    match answer {
        Ok(answer) => Ok((answer, page)),
        Err(ServerRequestError::Refused(_)) if question.method == Method::CreateElicitation => {
            Ok((raw(&json!({ "action": "cancel" })), page))
        }
        Err(ServerRequestError::Refused(error)) => Err(Failure::Refused(error_of(&error))),
        Err(ServerRequestError::Disconnected) => Err(Failure::ClientGone),
        Err(error) => Err(Failure::Refused(RpcError::internal(error.to_string()))),
    }
}
