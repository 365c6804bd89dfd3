//! Handshakes with an upstream: `initialize` and `server/discover`, in the name of the node or of one
//! client.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use erlmcp_peer::random;
use serde::Serialize;

use crate::mcp::{
    APPS_EXTENSION, Caller, Era, Id, LEGACY_LATEST, ListKind, LogLevel, MODERN_LATEST, Meta, Method, RawJson,
    RawObject, Request, Version, encode_notification, raw,
};

use crate::upstream::catalog::ServerDescription;
use crate::upstream::failure::Failure;

use super::pending_request::IDS;
use super::{McpClient, RequestTable};

/// The last revision in which a server offers completions without declaring them.
const UNDECLARED_COMPLETIONS: &str = "2024-11-05";

impl McpClient {
    /// `server/discover`: the features of the upstream in the modern era.
    ///
    /// # Errors
    /// The reason why it does not support that era.
    pub(in crate::upstream) async fn discover(
        self: &Arc<Self>,
        within: Duration,
    ) -> Result<ServerDescription, Failure> {
        let asked = self.ask(Era::Modern, Method::Discover, RawObject::new(), within);
        let description = read_discovered(&asked.await?)?;
        self.is_modern.store(true, Ordering::Relaxed);
        Ok(description)
    }

    /// `initialize` with `params`, and `notifications/initialized`: a legacy session. `all_requests`: those
    /// of all sessions, for an upstream that cannot distinguish them.
    ///
    /// # Errors
    /// The reason why there is none.
    pub(in crate::upstream) async fn initialize(
        self: &Arc<Self>,
        params: RawObject,
        all_requests: &Arc<RequestTable>,
        within: Duration,
    ) -> Result<ServerDescription, Failure> {
        let result = self.ask(Era::Legacy, Method::Initialize, params, within).await?;
        let (description, version) = read_initialized(&result)?;
        if !self.transport.is_private() {
            let _ = self.all_requests.set(all_requests.clone());
        }
        self.transport.on_version(version);
        self.transport.send(encode_notification(&Method::Initialized, None)).await?;
        self.transport.on_initialized();
        self.is_legacy.store(true, Ordering::Relaxed);
        Ok(description)
    }

    /// In place of `initialize` on a connection that continues a session. False if the upstream has lost it.
    ///
    /// # Errors
    /// The upstream does not respond.
    pub(in crate::upstream) async fn resume(self: &Arc<Self>, within: Duration) -> Result<bool, Failure> {
        // The ids differ from those of the last node, whose calls may still run.
        self.least_id.store(IDS + u64::from(u32::from_be_bytes(random::bytes())) % IDS, Ordering::Relaxed);
        match self.ask(Era::Legacy, Method::Ping, RawObject::new(), within).await {
            _ if self.closed.is_cancelled() => Ok(false),
            Ok(_) | Err(Failure::Refused(_)) => {
                self.transport.on_initialized();
                self.is_legacy.store(true, Ordering::Relaxed);
                Ok(true)
            }
            Err(failure) if failure.meaning().is_outage => Err(failure),
            Err(_) => Ok(false),
        }
    }
}

/// Our own name towards upstreams.
fn client_info() -> RawJson {
    raw(&serde_json::json!({ "name": "erlmcp-node", "version": env!("CARGO_PKG_VERSION") }))
}

/// The capabilities of the node in both eras. Servers list their MCP Apps only for a client that can show them;
/// other clients of the node ignore them.
fn own_capabilities() -> RawObject {
    let apps = serde_json::json!({ APPS_EXTENSION: { "mimeTypes": ["text/html;profile=mcp-app"] } });
    RawObject::one("extensions", &apps)
}

/// Params of `initialize` for a connection of the node. If it `server_requests` clients, one that lacks the
/// capability responds with an error. A process that clients share has no `roots`: it may take those of one
/// for all.
pub(in crate::upstream) fn initialize_for_node(server_requests: bool, has_roots: bool) -> RawObject {
    let mut capabilities = own_capabilities();
    if server_requests {
        capabilities.set("elicitation", raw(&serde_json::json!({ "form": {}, "url": {} })));
        capabilities.set("sampling", raw(&serde_json::json!({})));
    }
    if has_roots {
        capabilities.set("roots", raw(&serde_json::json!({})));
    }
    initialize(LEGACY_LATEST.as_str(), capabilities.to_raw(), client_info())
}

/// Params of `initialize` as this client sent them to us.
pub(in crate::upstream) fn initialize_for(caller: &Caller) -> RawObject {
    let info = caller.client_info.clone().unwrap_or_else(client_info);
    initialize(caller.version.as_str(), caller.capabilities.to_raw(), info)
}

fn initialize(version: &str, capabilities: RawJson, info: RawJson) -> RawObject {
    let mut params = RawObject::new();
    params.set("protocolVersion", raw(version));
    params.set("capabilities", capabilities);
    params.set("clientInfo", info);
    params
}

/// Reads the result of `initialize`: the features and the revision.
///
/// # Errors
/// The error in the result.
fn read_initialized(result: &RawJson) -> Result<(ServerDescription, Version), Failure> {
    let members = result.to_object();
    let members = members.map_err(|error| Failure::invalid(format!("initialize: {error}")))?;
    let text = members.text("protocolVersion").unwrap_or_default();
    let version = Version::known(&text).filter(|version| version.era() == Era::Legacy);
    let other = || Failure::invalid(format!("initialize: it responds with revision {text:?}"));
    let version = version.ok_or_else(other)?;
    let mut description = ServerDescription::read(result)?;
    if version.as_str() == UNDECLARED_COMPLETIONS {
        description.capabilities.set("completions", RawObject::new().to_raw());
    }
    Ok((description, version))
}

/// Members of `_meta` that each modern request repeats, because there is no session to hold them.
#[derive(Serialize)]
pub(in crate::upstream) struct ClientMeta<'a> {
    #[serde(rename = "io.modelcontextprotocol/protocolVersion")]
    pub(in crate::upstream) version: &'a str,
    #[serde(rename = "io.modelcontextprotocol/clientInfo", skip_serializing_if = "Option::is_none")]
    pub(in crate::upstream) info: Option<&'a RawJson>,
    #[serde(rename = "io.modelcontextprotocol/clientCapabilities")]
    pub(in crate::upstream) capabilities: RawObject,
    #[serde(rename = "io.modelcontextprotocol/logLevel", skip_serializing_if = "Option::is_none")]
    pub(in crate::upstream) log_level: Option<LogLevel>,
}

/// A request of our own; in the modern era everything about us is in it.
pub(super) fn own_request(era: Era, method: Method, mut params: RawObject) -> Request {
    let mut meta = Meta::default();
    if era == Era::Modern {
        let own = ClientMeta {
            version: MODERN_LATEST.as_str(),
            info: Some(&client_info()),
            capabilities: own_capabilities(),
            log_level: None,
        };
        params.set("_meta", raw(&own));
        meta.protocol_version = Some(MODERN_LATEST.as_str().into());
    }
    Request { id: Id::from_number(0), method, params, meta }
}

/// Reads the result of `server/discover`.
///
/// # Errors
/// The error in the result, or that it supports none of our modern revisions.
fn read_discovered(result: &RawJson) -> Result<ServerDescription, Failure> {
    let invalid = |reason: String| Failure::invalid(format!("server/discover: {reason}"));
    let members = result.to_object().map_err(|error| invalid(error.to_string()))?;
    let versions = members.read::<Vec<String>>("supportedVersions");
    let versions =
        versions.map_err(|error| invalid(format!("supportedVersions: {error}")))?.unwrap_or_default();
    if !versions.iter().any(|version| Version::all(Era::Modern).contains(&version.as_str())) {
        return Err(invalid(format!("it speaks {versions:?} only")));
    }
    ServerDescription::read(result)
}

/// The filter of `subscriptions/listen` for all changes that `description` can announce and the resources
/// `uris`; `None` if it is empty.
pub(in crate::upstream) fn listen_params(
    description: &ServerDescription,
    uris: &[Arc<str>],
) -> Option<RawObject> {
    let mut filter = RawObject::new();
    for kind in ListKind::ALL {
        let member = description.capabilities.get(kind.capability()).and_then(|value| value.to_object().ok());
        if member.and_then(|member| member.read("listChanged").ok().flatten()) == Some(true) {
            filter.set(kind.filter(), raw(&true));
        }
    }
    if !uris.is_empty() {
        let uris: Vec<&str> = uris.iter().map(|uri| &**uri).collect();
        filter.set("resourceSubscriptions", raw(&uris));
    }
    if filter.is_empty() {
        return None;
    }
    Some(RawObject::one("notifications", &filter))
}
