//! Transport of the revision 2024-11-05, HTTP with SSE: one event stream brings everything, and its first
//! event names the address that messages are posted to.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{StreamExt, once, pending, unfold};
use http::{HeaderMap, Uri};

use crate::config::Upstream;
use crate::mcp::{Era, Request};
use crate::upstream::failure::Failure;
use crate::upstream::options::START_TIMEOUT;
use crate::upstream::run_beside;
use crate::upstream::transport::{Connection, Incoming, IncomingStream, Transport};

use super::endpoint::{Endpoint, EventStream, HttpReply, Purpose, within_origin};
use super::headers::add_of_client;

/// Type of the event that names the address.
const ENDPOINT: &str = "endpoint";

/// Opens the stream at `endpoint` and waits for its first event.
///
/// # Errors
/// There is no such stream, or it names an address of another origin.
pub(super) async fn connect(endpoint: &Endpoint, upstream: &Upstream) -> Result<Connection, Failure> {
    let opening = async {
        let (reply, from) = endpoint.get_with_address().await?;
        let mut events = match reply {
            HttpReply::Events(events, _) => events,
            HttpReply::Refused(refusal) => return Err(Failure::Status(refusal)),
            HttpReply::Json(..) | HttpReply::Nothing => {
                return Err(Failure::invalid("it offers no event stream"));
            }
        };
        while let Some(event) = events.next().await {
            if event.other_type.as_deref() == Some(ENDPOINT) {
                return Ok((address(&from, &event.data)?, events));
            }
        }
        Err(Failure::invalid("its event stream ended before it named an address"))
    };
    let opened = tokio::time::timeout(START_TIMEOUT, opening).await;
    let (target, events) = opened.unwrap_or(Err(Failure::Late(START_TIMEOUT)))?;
    let transport = OldSseTransport {
        endpoint: Arc::new(endpoint.at(target)),
        response_max: Duration::from_millis(upstream.timeout_ms),
        forwarded: upstream.forward_headers.clone(),
    };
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
    /// Longest time that a post takes.
    response_max: Duration,
    /// Names of the headers of clients that it gets.
    forwarded: Vec<String>,
}

impl OldSseTransport {
    /// Posts a message; its response, if any, arrives on the event stream.
    fn post(&self, message: Bytes, request: Option<&Request>) -> BoxFuture<'static, Result<(), Failure>> {
        let (endpoint, within, mut headers) = (self.endpoint.clone(), self.response_max, HeaderMap::new());
        request.inspect(|request| add_of_client(&mut headers, request, &self.forwarded));
        let purpose = request.map(Purpose::of).unwrap_or_default();
        Box::pin(async move {
            let posted = tokio::time::timeout(within, endpoint.post(purpose, headers, message)).await;
            match posted.unwrap_or(Err(Failure::Late(within)))? {
                HttpReply::Refused(refusal) => Err(Failure::Status(refusal)),
                _ => Ok(()),
            }
        })
    }
}

impl Transport for OldSseTransport {
    fn request(&self, message: Bytes, request: &Request, _: Era) -> IncomingStream {
        let sending = self.post(message, Some(request));
        once(async { sending.await.map(|()| Incoming::Sent) }).chain(pending()).boxed()
    }

    fn send(&self, message: Bytes) -> BoxFuture<'_, Result<(), Failure>> {
        self.post(message, None)
    }

    fn try_send(&self, message: Bytes) -> bool {
        let sending = self.post(message, None);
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
        assert_eq!(to("../a/./m?s=1#x").as_deref(), Some("http://host:1/a/m?s=1"));
        assert_eq!(to("?s=1").as_deref(), Some("http://host:1/sse?s=1"));
        assert_eq!(to("//HOST:1/m").as_deref(), Some("http://host:1/m"));
        assert_eq!((to("//other/m"), to("\\\\other/m"), to("http://host:1@other/m")), (None, None, None));
        assert_eq!((to("http://other/m"), to("https://host:1/m"), to("")), (None, None, None));
    }
}
