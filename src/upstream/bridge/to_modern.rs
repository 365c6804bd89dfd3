//! Calls of legacy clients at upstreams that speak only the modern era.
//!
//! Each request there carries what a session holds.

use crate::mcp::{Caller, LogLevel, MODERN_LATEST, Method, RawJson, Request, RpcError, code, older, raw};
use crate::upstream::client::handshake::ClientMeta;
use crate::upstream::failure::Failure;

use super::with_params;

/// Level of log messages for a client that has set none.
const LOG_LEVEL: LogLevel = LogLevel::Info;
/// Members of a result that only the modern era has.
const MODERN_MEMBERS: [&str; 3] = ["resultType", "ttlMs", "cacheScope"];

fn log_level(caller: &Caller) -> LogLevel {
    caller.session.as_ref().and_then(|session| session.log_level()).unwrap_or(LOG_LEVEL)
}

/// The client as the modern era knows it.
pub(super) fn caller(caller: &Caller) -> Caller {
    Caller { version: MODERN_LATEST, log_level: Some(log_level(caller)), session: None, ..caller.clone() }
}

/// The request with what the session of the client holds.
pub(super) fn request(request: &Request, caller: &Caller) -> Request {
    let mut params = request.params.clone();
    // There are no tasks across the eras: the call runs to its end.
    params.remove("task");
    let held = raw(&ClientMeta {
        version: MODERN_LATEST.as_str(),
        capabilities: caller.capabilities.across_eras(),
        log_level: Some(log_level(caller)),
        info: caller.client_info.as_ref(),
    });
    let own = params.object("_meta");
    let meta = match own {
        None => held,
        Some(mut own) => {
            let held = held.to_object().unwrap_or_default();
            held.iter().for_each(|(name, value)| own.set(name, value.to_owned()));
            own.to_raw()
        }
    };
    params.set("_meta", meta);
    with_params(request, params)
}

/// The result without members that the legacy era does not have.
pub(super) fn result(result: RawJson) -> RawJson {
    let Ok(mut members) = result.to_object() else { return result };
    MODERN_MEMBERS.iter().for_each(|member| drop(members.remove(member)));
    // Legacy clients take only an object here.
    if members.get("structuredContent").is_some_and(|content| !content.get().starts_with('{')) {
        older::say_as_text(&mut members);
        members.remove("structuredContent");
    }
    members.to_raw()
}

/// The failure as the legacy era has it.
pub(super) fn failure(request: &Request, failure: Failure) -> Failure {
    let Failure::Refused(error) = failure else { return failure };
    match error.code {
        code::CAPABILITY_MISSING => {
            let data = error.data.as_ref().and_then(|data| data.to_object().ok());
            let needed = data.and_then(|data| data.object("requiredCapabilities"));
            let names: Vec<&str> =
                needed.iter().flat_map(|needed| needed.iter().map(|(name, _)| name)).collect();
            let message =
                format!("{} needs a client with the capability {}", request.method, names.join(", "));
            Failure::Refused(RpcError { message, ..error })
        }
        code::INVALID_PARAMS if request.method == Method::ResourcesRead && error.data.is_some() => {
            Failure::Refused(RpcError { code: code::RESOURCE_NOT_FOUND_LEGACY, ..error })
        }
        // Errors of this node, not of the client.
        code::HEADER_MISMATCH | code::VERSION_UNSUPPORTED => {
            Failure::invalid(format!("it refuses a translated request: {}", error.message))
        }
        _ => Failure::Refused(error),
    }
}
