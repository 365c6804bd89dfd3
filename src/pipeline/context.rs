//! What a transport knows of a message: the [`RequestContext`], which can travel to another node, and the
//! [`Connection`], which cannot.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use super::forwarded::Entry;
use super::headers::single;
use super::revision::{VersionHeader, parse_revision};
use super::snapshot::Snapshot;
use crate::access::Rights;
use crate::admission::{ClientRates, Slot};
use crate::auth::Client;
use crate::mcp::{Era, Id, RpcError};
use crate::net::Admitted;

/// How a client sends its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Transport {
    /// One HTTP request for each message.
    StreamableHttp,
    /// HTTP with SSE, of revision 2024-11-05.
    Sse,
    /// One WebSocket message each.
    WebSocket,
    /// One line each.
    Tcp,
}

/// The sender of a message, and what came with it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestContext {
    /// How it came.
    pub transport: Transport,
    /// Who sent it.
    pub client: Client,
    /// The session that the message names.
    pub session_id: Option<String>,
    /// Whether other messages may precede the response.
    pub takes_stream: bool,
    /// The headers that an upstream gets. Of Streamable HTTP also those of a trace, and those whose names begin
    /// with `mcp-`.
    pub headers: Vec<Header>,
}

/// An HTTP header: its name in lower case, and its value.
pub type Header = (SmolStr, SmolStr);

impl RequestContext {
    /// Whether each message has its own headers. Otherwise its connection holds the session and the calls.
    pub(super) fn has_headers(&self) -> bool {
        self.transport == Transport::StreamableHttp
    }

    /// `MCP-Protocol-Version`.
    ///
    /// # Errors
    /// -32020 with status 400 if it is repeated or has characters that are not visible ASCII.
    pub(super) fn version(&self) -> Result<VersionHeader<'_>, RpcError> {
        if !self.has_headers() {
            return Ok(VersionHeader::NoSuchThing);
        }
        Ok(single(&self.headers, "mcp-protocol-version")?.map_or(VersionHeader::Missing, VersionHeader::Is))
    }

    /// The era by the header alone, for a request without a message.
    ///
    /// # Errors
    /// A header that cannot be read, or an unknown revision.
    pub fn era(&self) -> Result<Era, RpcError> {
        match self.version()? {
            VersionHeader::Is(text) => Ok(parse_revision(text)?.era()),
            VersionHeader::Missing | VersionHeader::NoSuchThing => Ok(Era::Legacy),
        }
    }

    /// The first header `name`.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| &**value)
    }
}

/// The connection on which a message came to this node.
#[derive(Clone, Copy, Default)]
pub struct Connection<'a> {
    /// `None` if it was refused, and may only finish calls at a node that stops.
    pub admitted: Option<&'a Admitted>,
    /// Whether a modern call with this id runs on it, if its client cancels calls by a message.
    pub is_running: Option<&'a (dyn Fn(&Id) -> bool + Sync)>,
    /// Listening streams that are open on it.
    pub streams: usize,
}

/// What all phases of one message read.
pub(super) struct Inbound<'a> {
    pub(super) context: &'a RequestContext,
    pub(super) connection: Connection<'a>,
    pub(super) snapshot: Arc<Snapshot>,
    /// `None` unless another node has forwarded the message.
    pub(super) entry: Option<Arc<FromEntry>>,
    /// Its place in a batch, or 0.
    pub(super) index: usize,
}

/// What the entry node says of a forwarded message, and what it is told in return.
pub(super) struct FromEntry {
    pub(super) says: Entry,
    /// Refusals for a rate.
    pub(super) violations: AtomicU32,
}

/// An [`Inbound`] that borrows nothing.
pub(super) struct Detached {
    context: RequestContext,
    admitted: Option<Admitted>,
    streams: usize,
    snapshot: Arc<Snapshot>,
    entry: Option<Arc<FromEntry>>,
}

impl Detached {
    pub(super) fn inbound(&self) -> Inbound<'_> {
        let connection =
            Connection { admitted: self.admitted.as_ref(), is_running: None, streams: self.streams };
        let (snapshot, entry) = (self.snapshot.clone(), self.entry.clone());
        Inbound { context: &self.context, connection, snapshot, entry, index: 0 }
    }
}

impl Inbound<'_> {
    /// A copy for work that goes on beside later messages of the connection.
    pub(super) fn detached(&self) -> Detached {
        let (context, admitted) = (self.context.clone(), self.connection.admitted.cloned());
        let (streams, snapshot) = (self.connection.streams, self.snapshot.clone());
        Detached { context, admitted, streams, snapshot, entry: self.entry.clone() }
    }

    /// The slot of the connection.
    pub(super) fn slot(&self) -> Option<Arc<Slot>> {
        self.connection.admitted.map(|admitted| admitted.slot.clone())
    }

    /// What the sender may use.
    pub(super) fn rights(&self) -> Rights {
        self.snapshot.access.rights(&self.context.client.principal)
    }

    /// The rates of single clients, if they are on.
    pub(super) fn rates(&self) -> Option<&ClientRates> {
        self.snapshot.rates.as_deref()
    }
}
