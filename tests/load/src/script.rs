//! The requests that all connections send, and the check of their responses.

use std::borrow::Cow;
use std::fmt;

use anyhow::{Context as _, Result, bail};
use clap::ValueEnum;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::target::Target;
use crate::wire::Wire;

/// Revision of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Revision {
    /// Each connection opens a session first
    #[value(name = "2025-11-25")]
    Legacy,
    /// Each request stands alone
    #[value(name = "2026-07-28")]
    Modern,
}

impl Revision {
    fn name(self) -> &'static str {
        match self {
            Revision::Legacy => "2025-11-25",
            Revision::Modern => "2026-07-28",
        }
    }
}

/// The request that is sent again and again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Workload {
    pub(crate) revision: Revision,
    pub(crate) method: String,
    pub(crate) params: Value,
    /// Text that the response must return.
    pub(crate) text: Option<String>,
    /// More lines for the head of requests by HTTP, each with its end.
    pub(crate) headers: String,
}

/// A request, prepared for each target.
pub(crate) struct Script {
    pub(crate) targets: Vec<Prepared>,
    pub(crate) revision: Revision,
    before_id: String,
    behind_id: String,
    /// More headers of a request by HTTP.
    pub(crate) question_head: String,
    text: Option<String>,
    initialize: String,
}

pub(crate) struct Prepared {
    pub(crate) target: Target,
    /// Head of all requests by HTTP, without path and length.
    pub(crate) head: String,
    /// Connection for the messages of event streams, which all clients share.
    pub(crate) posts: Mutex<Option<Wire>>,
}

impl Script {
    pub(crate) fn new(workload: Workload, targets: Vec<Target>) -> Script {
        let Workload { revision, method, mut params, text, headers } = workload;
        let mut question_head = String::new();
        if revision == Revision::Modern {
            params["_meta"] = json!({ "io.modelcontextprotocol/protocolVersion": revision.name(),
                                               "io.modelcontextprotocol/clientCapabilities": {} });
            question_head = format!("Mcp-Method: {method}\r\n");
            if let Some(name) = params["name"].as_str() {
                question_head += &format!("Mcp-Name: {name}\r\n");
            }
        }
        let prepared = |target: Target| Prepared {
            head: format!(
                "Host: {}\r\nContent-Type: application/json\r\n\
                 Accept: application/json, text/event-stream\r\nMCP-Protocol-Version: {}\r\n{headers}",
                target.host,
                revision.name()
            ),
            posts: Mutex::new(None),
            target,
        };
        let client = json!({ "name": "erlmcp-load", "version": env!("CARGO_PKG_VERSION") });
        let hello = json!({ "protocolVersion": revision.name(), "capabilities": {}, "clientInfo": client });
        Script {
            targets: targets.into_iter().map(prepared).collect(),
            revision,
            before_id: r#"{"jsonrpc":"2.0","id":"#.to_owned(),
            behind_id: format!(r#","method":"{method}","params":{params}}}"#),
            question_head,
            text,
            initialize: format!(r#"{{"jsonrpc":"2.0","id":0,"method":"initialize","params":{hello}}}"#),
        }
    }

    pub(crate) fn workload(&self, id: u64) -> String {
        format!("{}{id}{}", self.before_id, self.behind_id)
    }

    pub(crate) fn initialize(&self) -> &str {
        &self.initialize
    }

    /// Judges a message; `None` if it is not a response. Request 0 is `initialize`.
    pub(crate) fn judge(&self, message: &[u8], id: u64) -> Result<Option<Outcome>> {
        let response: Response<'_> = serde_json::from_slice(message).context("the response is not JSON")?;
        if response.method.is_some() {
            return Ok(None);
        }
        if let Some(error) = response.error {
            return Ok(Some(Outcome::Refused(format!("error {}", error.code))));
        }
        let text = response.result.as_ref().and_then(|result| result.content.first()?.text.as_deref());
        let is_right = response.id == Some(id)
            && response.result.is_some()
            && (id == 0 || self.text.is_none() || text == self.text.as_deref());
        Ok(Some(if is_right { Outcome::Right } else { Outcome::Wrong }))
    }
}

impl Prepared {
    /// A request by HTTP.
    pub(crate) fn post(&self, path: &str, headers: &str, body: &str) -> String {
        let (head, length) = (&self.head, body.len());
        format!("POST {path} HTTP/1.1\r\n{head}{headers}Content-Length: {length}\r\n\r\n{body}")
    }
}

/// Part of a response that is checked.
#[derive(Deserialize)]
struct Response<'a> {
    id: Option<u64>,
    method: Option<IgnoredAny>,
    #[serde(borrow)]
    result: Option<ToolResult<'a>>,
    error: Option<RpcError>,
}

#[derive(Deserialize)]
struct ToolResult<'a> {
    #[serde(borrow, default)]
    content: Vec<Content<'a>>,
}

#[derive(Deserialize)]
struct Content<'a> {
    #[serde(borrow)]
    text: Option<Cow<'a, str>>,
}

#[derive(Deserialize)]
struct RpcError {
    code: i64,
}

/// Outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Right,
    /// Another id or another text.
    Wrong,
    /// An error, with its code.
    Refused(String),
}

/// The server does not let a client in, with the code of its error.
#[derive(Debug)]
pub(crate) struct Refusal(pub(crate) String);

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refusal {}

impl Refusal {
    /// Whether the server is full or the client too fast, so that it may try again.
    pub(crate) fn is_for_now(&self) -> bool {
        ["error 503", "error 429", "status 503", "status 429"].iter().any(|code| self.0.starts_with(code))
    }
}

impl Outcome {
    /// # Errors
    /// The response is not right.
    pub(crate) fn right(self) -> Result<()> {
        match self {
            Outcome::Right => Ok(()),
            Outcome::Wrong => bail!("wrong response"),
            Outcome::Refused(code) => bail!(Refusal(code)),
        }
    }
}
