//! Protocol errors: the `error` that a client gets if its message cannot be served.
//!
//! An error is the response to one request. A rejection under load is a refusal, and a failure of the node is
//! an error; both end as an error only at the edge.

use serde::{Deserialize, Serialize};

use super::{Era, RawJson, raw};
use crate::mcp::refusal::Refusal;

/// The codes used here, by name.
pub mod code {
    /// A credential is required, and the client has sent none.
    pub const NO_CREDENTIAL: i64 = 40_101;
    /// The credential is wrong, removed or expired.
    pub const BAD_CREDENTIAL: i64 = 40_102;
    /// The text is not JSON.
    pub const PARSE: i64 = -32700;
    /// JSON, but no JSON-RPC message that fits here.
    pub const INVALID_REQUEST: i64 = -32600;
    /// Unknown, removed, or not offered.
    pub const METHOD_NOT_FOUND: i64 = -32601;
    /// Parameters missing or of the wrong shape.
    pub const INVALID_PARAMS: i64 = -32602;
    /// We failed.
    pub const INTERNAL: i64 = -32603;
    /// Legacy: the resource does not exist.
    pub const RESOURCE_NOT_FOUND_LEGACY: i64 = -32002;
    /// Modern: a required header is missing or differs from the body.
    pub const HEADER_MISMATCH: i64 = -32020;
    /// Modern: the client has not declared a capability that the request needs.
    pub const CAPABILITY_MISSING: i64 = -32021;
    /// Modern: the revision is not supported.
    pub const VERSION_UNSUPPORTED: i64 = -32022;
    /// Legacy: the client has to visit pages first (MCP 2025-11-25, URLElicitationRequired).
    pub const URL_ELICITATION_REQUIRED: i64 = -32042;
    /// Legacy: no session of that id.
    pub const SESSION_NOT_FOUND: i64 = -32001;
    /// The request was cancelled by its client.
    pub const CANCELLED: i64 = -32800;

    /// All of them.
    pub const ALL: &[i64] = &[
        PARSE,
        INVALID_REQUEST,
        METHOD_NOT_FOUND,
        INVALID_PARAMS,
        INTERNAL,
        RESOURCE_NOT_FOUND_LEGACY,
        HEADER_MISMATCH,
        CAPABILITY_MISSING,
        VERSION_UNSUPPORTED,
        URL_ELICITATION_REQUIRED,
        SESSION_NOT_FOUND,
        CANCELLED,
    ];
}

/// A JSON-RPC error with its HTTP status.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
#[error("{message} ({code})")]
pub struct RpcError {
    /// The JSON-RPC code.
    pub code: i64,
    /// One line for a person.
    pub message: String,
    /// `error.data`, raw.
    pub data: Option<RawJson>,
    /// Status of an HTTP response that holds only this error.
    pub status: u16,
}

impl RpcError {
    /// An error with the HTTP status 200, as JSON-RPC over HTTP does for errors of the method itself.
    #[must_use]
    pub fn new(code: i64, message: impl Into<String>) -> RpcError {
        RpcError { code, message: message.into(), data: None, status: 200 }
    }

    /// Copy of the error with another HTTP status.
    #[must_use]
    pub fn with_status(mut self, status: u16) -> RpcError {
        self.status = status;
        self
    }

    /// Copy of the error with `error.data`.
    #[must_use]
    pub fn with_data<T: Serialize + ?Sized>(mut self, data: &T) -> RpcError {
        self.data = Some(raw(data));
        self
    }

    /// -32700 under 400.
    #[must_use]
    pub fn parse(reason: impl Into<String>) -> RpcError {
        RpcError::new(code::PARSE, format!("parse error: {}", reason.into())).with_status(400)
    }

    /// -32600 under 400.
    #[must_use]
    pub fn invalid_request(reason: impl Into<String>) -> RpcError {
        RpcError::new(code::INVALID_REQUEST, reason).with_status(400)
    }

    /// -32601; modern answers it with 404, legacy with 200.
    #[must_use]
    pub fn method_not_found(era: Era, method: &str) -> RpcError {
        let status = if era == Era::Modern { 404 } else { 200 };
        RpcError::new(code::METHOD_NOT_FOUND, format!("method not found: {method}")).with_status(status)
    }

    /// -32602 under 200.
    #[must_use]
    pub fn invalid_params(reason: impl Into<String>) -> RpcError {
        RpcError::new(code::INVALID_PARAMS, reason)
    }

    /// -32603 under 200.
    #[must_use]
    pub fn internal(reason: impl Into<String>) -> RpcError {
        RpcError::new(code::INTERNAL, reason)
    }

    /// Unknown resource: -32002 (legacy) or -32602 (modern), with `data.uri`.
    #[must_use]
    pub fn resource_not_found(era: Era, uri: &str) -> RpcError {
        let code = match era {
            Era::Legacy => code::RESOURCE_NOT_FOUND_LEGACY,
            Era::Modern => code::INVALID_PARAMS,
        };
        RpcError::new(code, format!("resource not found: {uri}"))
            .with_data(&serde_json::json!({ "uri": uri }))
    }

    /// -32021 under 400: the client has to declare `required` (an object like its capabilities).
    #[must_use]
    pub fn capability_missing(required: &serde_json::Value) -> RpcError {
        RpcError::new(
            code::CAPABILITY_MISSING,
            "the request needs a capability that the client did not declare",
        )
        .with_data(&serde_json::json!({ "requiredCapabilities": required }))
        .with_status(400)
    }
}

impl From<Refusal> for RpcError {
    fn from(refusal: Refusal) -> RpcError {
        RpcError::new(refusal.code(), refusal.to_string()).with_status(refusal.status())
    }
}
