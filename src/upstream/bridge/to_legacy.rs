//! Calls of modern clients at upstreams that speak only the legacy era.
//!
//! Such an upstream knows sessions, which these clients do not have. They use the connection that clients
//! share, a session of their principal at a URL, or one for a single call where each session has a process.

use bytes::Bytes;
use erlmcp_peer::random;
use http::StatusCode;
use ring::digest::{SHA256, digest};
use serde_json::json;
use smol_str::SmolStr;
use tokio_util::sync::CancellationToken;

use super::with_params;
use crate::mcp::{
    APPS_EXTENSION, Caller, Era, INPUT_REQUIRED, LEGACY_LATEST, LogLevel, META_PREFIX, Method, RawJson,
    RawObject, Request, RpcError, SessionPort, code, raw,
};
use crate::upstream::catalog::CatalogStore;
use crate::upstream::failure::Failure;

/// The request without what a session has told the upstream already.
pub(crate) fn request(request: &Request) -> Request {
    let mut params = request.params.clone();
    let meta = params.object("_meta");
    let mut kept = RawObject::new();
    for (name, value) in meta.iter().flat_map(RawObject::iter) {
        if !name.starts_with(META_PREFIX) {
            kept.set(name, value.to_owned());
        }
    }
    match kept.is_empty() {
        true => drop(params.remove("_meta")),
        false => params.set("_meta", kept.to_raw()),
    }
    // The client comes back from the pages to which it was sent, see [`outcome`].
    params.remove("inputResponses");
    with_params(request, params)
}

/// Whether `request` calls a tool that runs only as a task.
pub(crate) fn needs_task(catalogs: &CatalogStore, request: &Request) -> bool {
    if request.method != Method::ToolsCall {
        return false;
    }
    let Some(name) = request.params.text("name") else { return false };
    let catalog = catalogs.newest(Era::Legacy);
    let tool = catalog.tools.items.iter().find(|tool| *tool.key == *name);
    let Some(tool) = tool.filter(|tool| tool.raw.get().contains("taskSupport")) else { return false };
    let members = tool.raw.to_object().unwrap_or_default();
    let execution = members.object("execution");
    execution.is_some_and(|execution| execution.text("taskSupport").as_deref() == Some("required"))
}

/// The client as the legacy era knows it, but without a session.
pub(crate) fn caller(caller: &Caller) -> Caller {
    Caller { version: LEGACY_LATEST, ..caller.clone() }
}

/// The outcome as the modern era has it. An error that sends the client to pages first becomes an input
/// request.
pub(super) fn outcome(
    request: &Request,
    caller: &Caller,
    outcome: Result<RawJson, Failure>,
) -> Result<RawJson, Failure> {
    outcome.or_else(|failure| match failure {
        Failure::Refused(error) if error.code == code::URL_ELICITATION_REQUIRED => {
            pages(&error).filter(|_| caller.capabilities.has_under("elicitation", "url")).ok_or_else(|| {
                let required = json!({ "elicitation": { "url": {} } });
                Failure::Refused(RpcError::capability_missing(&required))
            })
        }
        Failure::Refused(error) => Err(Failure::Refused(translated(request, error))),
        failure => Err(failure),
    })
}

/// The pages in `error` as input requests.
fn pages(error: &RpcError) -> Option<RawJson> {
    let data = error.data.as_ref()?.to_object().ok()?;
    let pages: Vec<RawObject> = data.read("elicitations").ok()??;
    let mut server_requests = RawObject::new();
    for (number, mut params) in pages.into_iter().enumerate() {
        params.remove("elicitationId");
        let mut server_request = RawObject::one("method", Method::CreateElicitation.as_str());
        server_request.set("params", params.to_raw());
        server_requests.set(&format!("page{number}"), server_request.to_raw());
    }
    let mut result = RawObject::one("resultType", INPUT_REQUIRED);
    result.set("inputRequests", server_requests.to_raw());
    Some(result.to_raw())
}

fn translated(request: &Request, error: RpcError) -> RpcError {
    match error.code {
        code::RESOURCE_NOT_FOUND_LEGACY => {
            let uri = request.params.text("uri").unwrap_or_default();
            RpcError { code: code::INVALID_PARAMS, ..error }.with_data(&json!({ "uri": uri }))
        }
        code::METHOD_NOT_FOUND => error.with_status(StatusCode::NOT_FOUND.as_u16()),
        _ => error,
    }
}

/// Session at an upstream for a client that has none.
pub(crate) struct BridgedSession {
    key: String,
    log_level: Option<LogLevel>,
    ended: CancellationToken,
}

impl BridgedSession {
    /// A new one for a request of `caller`.
    pub(crate) fn of_call(caller: &Caller) -> BridgedSession {
        BridgedSession {
            key: random::hex::<16>(),
            log_level: caller.log_level,
            ended: CancellationToken::new(),
        }
    }

    /// The one for all requests of the principal of `caller` that declare the same as it does, because the
    /// upstream is told that only once, and that have the same `forwarded` headers. It lasts until it is evicted.
    pub(crate) fn of_principal(caller: &Caller, forwarded: &[&(SmolStr, SmolStr)]) -> BridgedSession {
        let asked = ["elicitation", "sampling", "roots"].map(|name| caller.capabilities.has(name));
        let modes = ["form", "url"].map(|mode| caller.capabilities.has_under("elicitation", mode));
        let apps = caller.capabilities.has_under("extensions", APPS_EXTENSION);
        let headers = digest(&SHA256, raw(forwarded).get().as_bytes());
        let (owner, level) = (caller.principal.as_owner(), caller.log_level);
        let key = format!("{owner} {asked:?} {modes:?} {apps} {level:?} {headers:?}");
        BridgedSession { key, log_level: caller.log_level, ended: CancellationToken::new() }
    }
}

impl SessionPort for BridgedSession {
    fn key(&self) -> &str {
        &self.key
    }

    /// The client has no stream beside that of its call.
    fn push(&self, _: Bytes) {}

    fn ended(&self) -> CancellationToken {
        self.ended.clone()
    }

    fn log_level(&self) -> Option<LogLevel> {
        self.log_level
    }
}
