//! Sender of a message, as far as the transport knows. It is plain data, so that any transport can make it.

use std::net::IpAddr;
use std::sync::Arc;

use smol_str::SmolStr;

use super::headers::single;
use super::{VersionHeader, parse_revision};
use crate::admission::Slot;
use crate::admission::drain::Arrival;
use crate::mcp::{Era, RpcError};

/// Sender of a message, and the way on which it came.
#[derive(Clone)]
pub struct RequestContext {
    /// The client's address.
    pub address: IpAddr,
    /// From credentials; `anonymous` without.
    pub principal: Arc<str>,
    /// The session that the message names.
    pub session_id: Option<String>,
    /// Time at which its connection arrived.
    pub arrival: Arrival,
    /// Slot of its connection, if it has one.
    pub slot: Option<Arc<Slot>>,
    /// Whether other messages may precede the response.
    pub takes_stream: bool,
    /// Headers whose names begin with `mcp-`, and those of a trace: name in lower case, and value. `None`
    /// for a transport without headers.
    pub headers: Option<Vec<(SmolStr, SmolStr)>>,
}

impl RequestContext {
    /// `MCP-Protocol-Version`.
    ///
    /// # Errors
    /// -32020 with status 400 if it is repeated or has characters that are not visible ASCII.
    pub(super) fn version(&self) -> Result<VersionHeader<'_>, RpcError> {
        let Some(headers) = &self.headers else { return Ok(VersionHeader::NoSuchThing) };
        Ok(single(headers, "mcp-protocol-version")?.map_or(VersionHeader::Missing, VersionHeader::Is))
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
        let mut headers = self.headers.iter().flatten();
        headers.find(|(known, _)| known == name).map(|(_, value)| &**value)
    }
}
