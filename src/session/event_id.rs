//! Ids that a session gives to its events and to its server requests. They name the node that runs the call, so
//! that a resumed stream or a response gets there from any node.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;

use super::log::EventId;
use crate::mcp::{Id, RawJson};

/// One life of a session on one node. After a rebuild, streams and server requests are numbered anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The node.
    pub node: u64,
    /// A random number.
    pub life: u32,
}

impl Origin {
    /// The origin of the server request with this id.
    #[must_use]
    pub fn of_server_request(id: &Id) -> Option<Origin> {
        id.as_json().strip_prefix('"')?.split_once('-')?.0.parse().ok()
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:x}", self.node, self.life)
    }
}

impl FromStr for Origin {
    type Err = ();

    fn from_str(text: &str) -> Result<Origin, ()> {
        let (node, life) = text.split_once('.').ok_or(())?;
        Ok(Origin { node: node.parse().map_err(drop)?, life: u32::from_str_radix(life, 16).map_err(drop)? })
    }
}

/// An event's id on the wire: `<origin>:<stream>-<number>`, and on the stream of a request `:<its id in base64>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WireEventId {
    /// Where the event was stored.
    pub origin: Origin,
    /// Its place there.
    pub event: EventId,
    /// The request whose response ends the stream. With it, any node can respond for a node that is lost.
    pub request: Option<Id>,
}

impl fmt::Display for WireEventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.origin, self.event)?;
        let request = self.request.as_ref().map(|id| BASE64URL_NOPAD.encode(id.as_json().as_bytes()));
        request.map_or(Ok(()), |request| write!(f, ":{request}"))
    }
}

impl FromStr for WireEventId {
    type Err = ();

    fn from_str(text: &str) -> Result<WireEventId, ()> {
        let mut parts = text.splitn(3, ':');
        let (origin, event) = (parts.next().ok_or(())?.parse()?, parts.next().ok_or(())?.parse()?);
        let request = parts.next().map(|encoded| {
            let json = String::from_utf8(BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?).ok()?;
            Id::from_raw(&RawJson::parse(json).ok()?)
        });
        Ok(WireEventId { origin, event, request: request.map(|id| id.ok_or(())).transpose()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_id_carries_any_request_id_in_visible_ascii() {
        let (origin, event) = (Origin { node: 3, life: 0xab }, EventId { stream: 4, number: 5 });
        for request in [None, Some(Id::from_number(7)), Some(Id::from_text("7")), Some(Id::from_text("é:\n"))]
        {
            let id = WireEventId { origin, event, request };
            assert!(id.to_string().bytes().all(|byte| byte.is_ascii_graphic()), "{id}");
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        for other in ["", "4-5", "3.ab", "3.ab:4", "3.ab:4-5:", "3.ab:4-5:e30", "3.ab:4-5:Nw:Nw"] {
            assert_eq!(other.parse::<WireEventId>(), Err(()), "{other}");
        }
    }
}
