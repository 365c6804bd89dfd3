//! `params._meta`, as far as the node reads it.

use std::sync::Arc;

use serde::Deserialize;
use smol_str::SmolStr;

use super::raw_json::text_of;
use super::{RawJson, RawObject, RpcError};
use crate::memory::Charge;
use crate::telemetry::OpenSpan;

/// Severity of a log message, with the protocol's names (RFC 5424).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, serde::Serialize)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
#[allow(missing_docs, reason = "the words are the protocol's own")]
pub enum LogLevel {
    Debug,
    Info,
    Notice,
    Warning,
    Error,
    Critical,
    Alert,
    Emergency,
}

/// Metadata of a request. Unknown members stay in [`Request::params`](super::Request).
#[derive(Clone, Debug, Default)]
pub struct Meta {
    /// `io.modelcontextprotocol/protocolVersion`: present means that the request claims an era.
    pub protocol_version: Option<SmolStr>,
    /// `io.modelcontextprotocol/clientCapabilities`, raw (modern).
    pub client_capabilities: Option<RawJson>,
    /// `io.modelcontextprotocol/clientInfo`, raw (modern).
    pub client_info: Option<RawJson>,
    /// `io.modelcontextprotocol/logLevel` (modern): no logs are sent without it.
    pub log_level: Option<LogLevel>,
    /// `progressToken`, raw: a string or a number.
    pub progress_token: Option<RawJson>,
    /// `traceparent` (W3C Trace Context).
    pub traceparent: Option<String>,
    /// Whether there are members beside these.
    pub has_others: bool,
    /// The node's own span of the request, if it is traced.
    pub span: Option<OpenSpan>,
    /// The memory of a client's request. It counts as long as the request or a copy of it is held.
    pub charge: Option<Arc<Charge>>,
    /// The client's HTTP headers that may go on to upstreams: name in lower case, and value.
    pub headers: Option<Arc<[(SmolStr, SmolStr)]>>,
}

/// The HTTP headers of a trace (W3C Trace Context and Baggage). Members of `_meta` have the same names.
pub const TRACE_HEADERS: [&str; 3] = ["traceparent", "tracestate", "baggage"];

/// Prefix of members of `_meta` that only the modern era has.
pub const META_PREFIX: &str = "io.modelcontextprotocol/";

impl Meta {
    /// Those of [`Meta::headers`] that have one of these `names`.
    pub fn headers_in<'a>(
        &'a self,
        names: &'a [impl AsRef<str>],
    ) -> impl Iterator<Item = &'a (SmolStr, SmolStr)> {
        let all = self.headers.iter().flat_map(|all| all.iter());
        all.filter(|(name, _)| names.iter().any(|it| it.as_ref().eq_ignore_ascii_case(name)))
    }

    /// Reads `_meta` from `params`. It may be absent or null; any other type is an error.
    ///
    /// # Errors
    /// -32602 under 400 that names the member.
    pub fn read(params: &RawObject) -> Result<Meta, RpcError> {
        let Some(value) = params.present("_meta") else { return Ok(Meta::default()) };
        let bad = |what: &str, error: serde_json::Error| {
            RpcError::invalid_params(format!("params._meta{what}: {error}")).with_status(400)
        };
        let mut meta = Meta::default();
        let members = value.members().map_err(|error| bad("", error))?;
        for (name, json) in &members.0 {
            match (name.strip_prefix(META_PREFIX), &**name) {
                _ if *json == "null" => meta.has_others = true,
                (Some("protocolVersion"), _) => {
                    let version = text_of(json).map_or_else(|| serde_json::from_str(json), Ok);
                    meta.protocol_version =
                        Some(version.map_err(|error| bad(".protocolVersion", error))?.into());
                }
                (Some("clientCapabilities"), _) => meta.client_capabilities = Some(value.part(json)),
                (Some("clientInfo"), _) => meta.client_info = Some(value.part(json)),
                (Some("logLevel"), _) => {
                    meta.log_level = serde_json::from_str(json).map_err(|error| bad(".logLevel", error))?;
                }
                (_, "progressToken") => meta.progress_token = Some(value.part(json)),
                (_, "traceparent") => meta.traceparent = text_of(json).map(Into::into),
                _ => meta.has_others = true,
            }
        }
        Ok(meta)
    }
}
