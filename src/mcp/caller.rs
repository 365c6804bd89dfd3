//! Sender of a request, as far as providers need to know.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::{
    Era, LogLevel, Method, RawJson, RawObject, RpcError, ServerRequests, TASKS_EXTENSION, Version, raw,
};
use crate::auth::{ClientKey, Principal};

/// The capabilities for server requests, and their members. Each has its bit in session ids, so the order is
/// fixed.
const FLAGS: [(&str, Option<&str>); 8] = [
    ("elicitation", None),
    ("elicitation", Some("form")),
    ("elicitation", Some("url")),
    ("sampling", None),
    ("sampling", Some("tools")),
    ("sampling", Some("context")),
    ("roots", None),
    ("roots", Some("listChanged")),
];

/// The sender of one request.
#[derive(Clone)]
pub struct Caller {
    /// Revision that the request is served under.
    pub version: Version,
    /// Who the client is.
    pub principal: Principal,
    /// Its address.
    pub address: IpAddr,
    /// Server requests that the client takes.
    pub capabilities: Arc<ClientCapabilities>,
    /// `clientInfo`, raw, where the client sent it.
    pub client_info: Option<RawJson>,
    /// Least severe log message wanted; `None`: none at all.
    pub log_level: Option<LogLevel>,
    /// The legacy session the request belongs to; `None` in the modern era.
    pub session: Option<Arc<dyn SessionPort>>,
}

impl Caller {
    /// The era of [`Caller::version`].
    #[must_use]
    pub fn era(&self) -> Era {
        self.version.era()
    }

    /// The key by which the use of this client is counted.
    #[must_use]
    pub fn key(&self) -> ClientKey {
        ClientKey::of(&self.principal, self.address)
    }

    /// A copy that does not keep the request's message in memory.
    #[must_use]
    pub fn detached(self) -> Caller {
        let capabilities = Arc::new(ClientCapabilities { members: self.capabilities.members.detached() });
        Caller { capabilities, client_info: self.client_info.as_ref().map(RawJson::detached), ..self }
    }
}

/// Interface to a legacy session, for a server that sends more than responses.
pub trait SessionPort: Send + Sync {
    /// The session's id: unique in the cluster.
    fn key(&self) -> &str;
    /// Sends a message on the session's own stream (GET); without an open stream it is kept for replay. Never
    /// waits; if the queue is full, the oldest message is dropped.
    fn push(&self, message: Bytes);
    /// Cancelled when the session ends.
    fn ended(&self) -> CancellationToken;
    /// The level set by `logging/setLevel`; `None` if it was never set.
    fn log_level(&self) -> Option<LogLevel>;
    /// The least severe level that any session of this node has set.
    fn least_log_level(&self) -> Option<LogLevel> {
        self.log_level()
    }
    /// The open server requests to its client; `None` if that cannot be asked outside of a request.
    fn server_requests(&self) -> Option<Arc<ServerRequests>> {
        None
    }
    /// Whether it is subscribed to a resource under the name `uri`.
    fn subscribes(&self, _uri: &str) -> bool {
        false
    }
    /// Whether another node serves it now, so that its sessions at upstreams must not be ended.
    fn has_moved(&self) -> bool {
        false
    }
    /// What it has at `upstream`.
    fn at_upstream(&self, _upstream: &str) -> UpstreamSession {
        UpstreamSession::default()
    }
    /// Records what it has at `upstream`, for the node that takes it over.
    fn change_at_upstream(&self, _upstream: &str, _change: &dyn Fn(&mut UpstreamSession)) {}
}

/// What a legacy session has at one upstream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpstreamSession {
    /// `None` unless another node could continue it.
    pub handle: Option<SessionHandle>,
    /// The upstream keeps state for the session, so its client must be told of a loss.
    pub has_state: bool,
    /// It is from before the session moved or was rebuilt, and no connection of this node has it yet.
    #[serde(skip)]
    pub is_inherited: bool,
}

/// Everything that continues a session at an HTTP upstream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionHandle {
    /// Its `Mcp-Session-Id`.
    pub id: String,
    /// The revision agreed on.
    pub version: String,
    /// By name. A load balancer of the upstream may find the session by them.
    pub cookies: BTreeMap<String, String>,
}

impl SessionHandle {
    /// Bytes of its texts.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.id.len() + self.cookies.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
    }
}

/// The client's declared capabilities.
#[derive(Clone, Debug, Default)]
pub struct ClientCapabilities {
    members: RawObject,
}

impl ClientCapabilities {
    /// Reads the object that the client sent in `initialize` or `_meta`.
    ///
    /// # Errors
    /// -32602 if it is not an object.
    pub fn read(value: &RawJson) -> Result<ClientCapabilities, RpcError> {
        value.to_object().map(|members| ClientCapabilities { members }).map_err(|error| {
            RpcError::invalid_params(format!("client capabilities: {error}")).with_status(400)
        })
    }

    /// One bit for each kind of server request that the client takes.
    #[must_use]
    pub fn flags(&self) -> u8 {
        let has = |(name, member): &(&str, Option<&str>)| match (member, self.members.object(name)) {
            (Some(member), Some(members)) => members.present(member).is_some_and(|it| it.get() != "false"),
            (Some(_), None) => false,
            (None, _) => self.has(name),
        };
        FLAGS.iter().rev().fold(0, |flags, flag| flags << 1 | u8::from(has(flag)))
    }

    /// The least capabilities with these [`ClientCapabilities::flags`]. All sessions share them.
    #[must_use]
    pub fn of_flags(flags: u8) -> &'static Arc<ClientCapabilities> {
        static SHARED: [OnceLock<Arc<ClientCapabilities>>; 256] = [const { OnceLock::new() }; 256];
        SHARED[usize::from(flags)].get_or_init(|| {
            let mut members = RawObject::new();
            for (_, (name, member)) in FLAGS.iter().enumerate().filter(|(bit, _)| flags >> bit & 1 == 1) {
                let mut under = members.object(name).unwrap_or_default();
                if let Some(member) = member {
                    under.set(member, if *name == "roots" { raw(&true) } else { RawObject::new().to_raw() });
                }
                members.set(name, under.to_raw());
            }
            Arc::new(ClientCapabilities { members })
        })
    }

    /// The shared capabilities if its flags say all, and otherwise itself.
    #[must_use]
    pub fn shared(self) -> Arc<ClientCapabilities> {
        let shared = ClientCapabilities::of_flags(self.flags());
        // It has all members of the shared ones, so it has no others if its text is no longer.
        let length =
            |of: &ClientCapabilities| of.to_raw().get().split_ascii_whitespace().map(str::len).sum::<usize>();
        if length(&self) == length(shared) { shared.clone() } else { Arc::new(self) }
    }

    /// Bytes that it takes beside its text.
    #[must_use]
    pub fn table_bytes(&self) -> usize {
        self.members.table_bytes()
    }

    /// Whether `name` is declared: `elicitation`, `sampling`, `roots`, ...
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.members.present(name).is_some()
    }

    /// Whether `name` has the member `member`: `elicitation` has `url`, `roots` has `listChanged`, ...
    #[must_use]
    pub fn has_under(&self, name: &str, member: &str) -> bool {
        self.members.object(name).is_some_and(|members| members.present(member).is_some())
    }

    /// The capability that `method` needs and the client lacks, as an object like its capabilities; `mode` is
    /// that of an elicitation.
    #[must_use]
    pub fn lacks(&self, method: &Method, mode: Option<&str>) -> Option<Value> {
        let name = method.client_capability()?;
        let (has, needs) = match (method, mode) {
            (Method::CreateElicitation, Some("url")) => (self.has_under(name, "url"), json!({ "url": {} })),
            // An empty object means forms.
            (Method::CreateElicitation, _) => {
                (self.has(name) && (self.has_under(name, "form") || !self.has_under(name, "url")), json!({}))
            }
            _ => (self.has(name), json!({})),
        };
        (!has).then(|| json!({ name: needs }))
    }

    /// Those for server requests to the client.
    #[must_use]
    pub fn for_input_requests(&self) -> RawObject {
        let mut members = RawObject::new();
        for name in ["elicitation", "sampling", "roots"] {
            if let Some(value) = self.members.present(name) {
                members.set(name, value.to_owned());
            }
        }
        members
    }

    /// Those that need no translation between the eras: for server requests, and all extensions but tasks.
    #[must_use]
    pub fn across_eras(&self) -> RawObject {
        let mut members = self.for_input_requests();
        if let Some(mut extensions) = self.members.object("extensions") {
            extensions.remove(TASKS_EXTENSION);
            members.set("extensions", extensions.to_raw());
        }
        members
    }

    /// All members, raw.
    #[must_use]
    pub fn to_raw(&self) -> RawJson {
        self.members.to_raw()
    }
}
