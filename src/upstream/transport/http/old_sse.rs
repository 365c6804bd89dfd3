//! Transport of the revision 2024-11-05, HTTP with SSE: one event stream brings everything, and its first
//! event names the address that messages are posted to.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{StreamExt, once, pending, unfold};
use http::{HeaderMap, Uri};

use crate::mcp::{Era, Request};
use crate::upstream::failure::Failure;
use crate::upstream::options::START_TIMEOUT;
use crate::upstream::run_beside;
use crate::upstream::transport::{Connection, Incoming, IncomingStream, Transport};

use super::endpoint::{Endpoint, EventStream, HttpReply, within_origin};

/// Type of the event that names the address.
const ENDPOINT: &str = "endpoint";

/// Opens the stream at `endpoint` and waits for its first event. `response_max`: the longest that a post
/// takes.
///
/// # Errors
/// There is no such stream, or it names an address of another origin.
pub(super) async fn connect(endpoint: &Endpoint, response_max: Duration) -> Result<Connection, Failure> {
    let opening = async {
        let mut events = match endpoint.get(HeaderMap::new()).await? {
            HttpReply::Events(events, _) => events,
            HttpReply::Refused(refusal) => return Err(Failure::Status(refusal)),
            HttpReply::Json(..) | HttpReply::Nothing => {
                return Err(Failure::invalid("it offers no event stream"));
            }
        };
        while let Some(event) = events.next().await {
            if event.other_type.as_deref() == Some(ENDPOINT) {
                return Ok((address(endpoint.uri(), &event.data)?, events));
            }
        }
        Err(Failure::invalid("its event stream ended before it named an address"))
    };
    let opened = tokio::time::timeout(START_TIMEOUT, opening).await;
    let (target, events) = opened.unwrap_or(Err(Failure::Late(START_TIMEOUT)))?;
    let transport = OldSseTransport { endpoint: Arc::new(endpoint.at(target)), response_max };
    Ok(Connection { transport: Box::new(transport), incoming: messages(events) })
}

/// The address that the server names, within its own origin: the node sends no request elsewhere.
fn address(from: &Uri, named: &[u8]) -> Result<Uri, Failure> {
    let named = String::from_utf8_lossy(named);
    let other = || Failure::invalid(format!("it names {named:?} as the address for messages"));
    within_origin(from, &named).ok_or_else(other)
}

fn messages(events: Box<EventStream>) -> IncomingStream {
    let read = |events: Option<Box<EventStream>>| async {
        let mut events = events?;
        loop {
            let Some(event) = events.next().await else {
                return Some((Err(Failure::Closed("it closed its event stream".into())), None));
            };
            if let Some(incoming) = event.incoming() {
                return Some((Ok(incoming), Some(events)));
            }
        }
    };
    unfold(Some(events), read).boxed()
}

struct OldSseTransport {
    endpoint: Arc<Endpoint>,
    response_max: Duration,
}

/// Posts a message; its response, if any, arrives on the event stream.
async fn post(endpoint: Arc<Endpoint>, within: Duration, message: Bytes) -> Result<(), Failure> {
    let posted = tokio::time::timeout(within, endpoint.post(HeaderMap::new(), message)).await;
    match posted.unwrap_or(Err(Failure::Late(within)))? {
        HttpReply::Refused(refusal) => Err(Failure::Status(refusal)),
        _ => Ok(()),
    }
}

impl Transport for OldSseTransport {
    fn request(&self, message: Bytes, _: &Request, _: Era) -> IncomingStream {
        let sending = post(self.endpoint.clone(), self.response_max, message);
        once(async { sending.await.map(|()| Incoming::Sent) }).chain(pending()).boxed()
    }

    fn send(&self, message: Bytes) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(post(self.endpoint.clone(), self.response_max, message))
    }

    fn try_send(&self, message: Bytes) -> bool {
        let sending = post(self.endpoint.clone(), self.response_max, message);
        run_beside(async { drop(sending.await) });
        true
    }

    fn close(&self, reason: Arc<str>) -> BoxFuture<'_, Failure> {
        // The session ends with the event stream, which its reader drops.
        Box::pin(std::future::ready(Failure::Closed(reason)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_sent_only_to_the_origin_of_the_stream() {
        let from = Uri::from_static("http://host:1/sse");
        let to = |named: &str| address(&from, named.as_bytes()).map(|uri| uri.to_string()).ok();
        assert_eq!(to("/messages?id=7").as_deref(), Some("http://host:1/messages?id=7"));
        assert_eq!(to("http://host:1/m").as_deref(), Some("http://host:1/m"));
        assert_eq!((to("http://other/m"), to("https://host:1/m"), to("")), (None, None, None));
    }
}
