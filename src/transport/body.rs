//! Reads the body of a request within bytes and time, its own and the node's.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use bytes::{BufMut as _, Bytes, BytesMut};
use http::{HeaderMap, header};
use http_body::Body as _;
use http_body_util::BodyExt;

use super::HttpService;
use super::body_budget::{BodyBudget, ChargedBody};
use super::connection_info::ConnectionInfo;
use crate::auth::ClientKey;
use crate::mcp::RpcError;
use crate::util::timer::Deadline;

/// Bytes beyond the limit that are read and dropped, so that the refusal arrives: a client that is still
/// writing when the connection closes often sees only the closed connection.
const DROPPED_BYTES_MAX: usize = 16_777_216;
/// Time for that.
const DROPPED_TIME: Duration = Duration::from_secs(2);

/// From this size on, a message that arrives in one piece is counted too.
pub(super) const CHARGED_BYTES_MIN: usize = 16_384;

/// A body that was read, and its charge: to be kept until the message is served.
type Collected = (Bytes, Option<ChargedBody>);

/// Limits for one body.
#[derive(Clone, Copy)]
struct BodyLimits<'a> {
    /// The most that one message has.
    bytes_max: usize,
    /// Time limit for the whole body.
    time_ms: u64,
    /// Bytes of all bodies that arrive.
    budget: &'a BodyBudget,
    /// The client.
    sender: ClientKey,
}

/// Reads the message of a request to `service`, within its limits.
///
/// # Errors
/// Those of [`read`].
pub(super) async fn message(
    service: &HttpService,
    info: &ConnectionInfo,
    headers: &HeaderMap,
    body: Body,
) -> Result<Collected, RpcError> {
    let http = &service.config.http;
    let limits = BodyLimits {
        bytes_max: http.body_bytes_max,
        time_ms: http.first_message_timeout_ms,
        budget: &service.bodies,
        sender: info.client.key(),
    };
    read(headers, body, limits).await
}

/// Reads all of `body`.
///
/// # Errors
/// -32600 with status 413 beyond the limit, 408 after the time limit or if memory ran out, 400 if the body is
/// incomplete.
async fn read(headers: &HeaderMap, mut body: Body, limits: BodyLimits<'_>) -> Result<Collected, RpcError> {
    let BodyLimits { bytes_max, time_ms, .. } = limits;
    if let Some(bytes) = announced(headers).filter(|bytes| *bytes > bytes_max as u64) {
        // A client that waits for `100 Continue`, or announces far too much, is refused at once.
        let is_waiting = headers.contains_key(header::EXPECT);
        if !is_waiting && bytes <= DROPPED_BYTES_MAX as u64 {
            Box::pin(drop_rest(body)).await;
        }
        return Err(too_large(bytes_max));
    }
    let read = tokio::select! {
        biased;
        read = collect(&mut body, limits) => read,
        () = Deadline::after(Duration::from_millis(time_ms)) => {
            let text = format!("the message did not arrive within {time_ms} ms");
            return Err(RpcError::invalid_request(text).with_status(408));
        }
    };
    match read {
        Ok(read) => Ok(read),
        Err(Stopped::TooLarge) => {
            Box::pin(drop_rest(body)).await;
            Err(too_large(bytes_max))
        }
        Err(Stopped::BrokeOff) => Err(RpcError::invalid_request("the message is incomplete")),
        Err(Stopped::Evicted) => Err(evicted(limits.budget)),
    }
}

/// Why a body was not read to its end.
enum Stopped {
    TooLarge,
    BrokeOff,
    Evicted,
}

/// One small frame, the usual case, is neither copied nor charged.
async fn collect(body: &mut Body, limits: BodyLimits<'_>) -> Result<Collected, Stopped> {
    let Some(first) = next_part(body).await? else { return Ok((Bytes::new(), None)) };
    if first.len() > limits.bytes_max {
        return Err(Stopped::TooLarge);
    }
    if body.is_end_stream() && first.len() < CHARGED_BYTES_MIN {
        read_others_first().await;
        return Ok((first, None));
    }
    let charged = limits.budget.begin(limits.sender);
    charged.charge(first.len());
    if body.is_end_stream() {
        return if charged.arrived() { Ok((first, Some(charged))) } else { Err(Stopped::Evicted) };
    }
    let mut parts = BytesMut::with_capacity(2 * first.len());
    parts.put(first);
    loop {
        let part = tokio::select! {
            biased;
            () = charged.give_up().cancelled() => return Err(Stopped::Evicted),
            part = next_part(body) => part?,
        };
        let Some(part) = part else {
            let arrived = charged.arrived();
            return if arrived { Ok((parts.freeze(), Some(charged))) } else { Err(Stopped::Evicted) };
        };
        if parts.len() + part.len() > limits.bytes_max {
            return Err(Stopped::TooLarge);
        }
        charged.charge(part.len());
        parts.extend_from_slice(&part);
    }
}

/// Lets the other connections that are ready read their requests before this one is served.
///
/// The CPU's caches then hold the code of one step for many requests, which saves a tenth of the time
/// of a call. It costs no poll, because hyper wakes this task anyway when the body is taken.
async fn read_others_first() {
    let mut has_waited = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The next bytes of `body`; `None` at its end. Dropping the future loses nothing.
async fn next_part(body: &mut Body) -> Result<Option<Bytes>, Stopped> {
    while let Some(frame) = body.frame().await {
        // Trailers are ignored.
        if let Ok(part) = frame.map_err(|_| Stopped::BrokeOff)?.into_data() {
            return Ok(Some(part));
        }
    }
    Ok(None)
}

/// Reads and drops the rest, within limits of bytes and time.
async fn drop_rest(mut body: Body) {
    let mut dropped = 0;
    let dropping = async {
        while let Some(Ok(frame)) = body.frame().await {
            dropped += frame.data_ref().map_or(0, Bytes::len);
            if dropped > DROPPED_BYTES_MAX {
                return;
            }
        }
    };
    let _ = tokio::time::timeout(DROPPED_TIME, dropping).await;
}

fn announced(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// The error of a message whose memory was needed.
pub(super) fn evicted(budget: &BodyBudget) -> RpcError {
    let text = format!(
        "messages in progress use {} bytes of this node's memory, and your address uses the most \
         (http.bodies_bytes_max); try again soon",
        budget.bytes_max()
    );
    RpcError::invalid_request(text).with_status(408)
}

/// The error of a message that is too long.
pub(super) fn too_large(bytes_max: usize) -> RpcError {
    RpcError::invalid_request(format!("a message has at most {bytes_max} bytes")).with_status(413)
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    fn in_parts(parts: &[usize]) -> Body {
        let parts: Vec<_> =
            parts.iter().map(|size| Ok::<_, std::io::Error>(Bytes::from(vec![b'x'; *size]))).collect();
        Body::from_stream(stream::iter(parts))
    }

    async fn read_within(headers: &HeaderMap, body: Body, time_ms: u64) -> Result<Bytes, RpcError> {
        let budget = BodyBudget::new(15);
        let sender = ClientKey::Address([127, 0, 0, 1].into());
        let limits = BodyLimits { bytes_max: 10, time_ms, budget: &budget, sender };
        read(headers, body, limits).await.map(|(bytes, _)| bytes)
    }

    async fn status(parts: &[usize]) -> Result<usize, u16> {
        let read = read_within(&HeaderMap::new(), in_parts(parts), 1000).await;
        read.map(|bytes| bytes.len()).map_err(|error| error.status)
    }

    #[tokio::test]
    async fn the_limit_holds_one_below_at_and_above_however_it_is_cut() {
        for parts in [&[9_usize][..], &[4, 5], &[10], &[3, 3, 4]] {
            assert_eq!(status(parts).await, Ok(parts.iter().sum()));
        }
        for parts in [&[11_usize][..], &[10, 1], &[3, 3, 5]] {
            assert_eq!(status(parts).await, Err(413));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_announced_as_too_long_is_refused_at_once_or_dropped_within_two_seconds() {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_LENGTH, 11.into());
        let never = || Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>());
        let start = tokio::time::Instant::now();
        assert_eq!(read_within(&headers, never(), u64::from(u32::MAX)).await.unwrap_err().status, 413);
        assert_eq!(start.elapsed(), DROPPED_TIME);
        headers.insert(header::EXPECT, http::HeaderValue::from_static("100-continue"));
        let start = tokio::time::Instant::now();
        assert_eq!(read_within(&headers, never(), u64::from(u32::MAX)).await.unwrap_err().status, 413);
        assert!(start.elapsed().is_zero());
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_does_not_end_is_given_up_in_time() {
        let never = Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>());
        assert_eq!(read_within(&HeaderMap::new(), never, 1000).await.unwrap_err().status, 408);
    }

    #[tokio::test]
    async fn a_body_is_refused_when_all_together_use_too_much_memory() {
        let budget = BodyBudget::new(15);
        let reading = |last: u8| {
            let begun = stream::iter([Ok::<_, std::io::Error>(Bytes::from_static(b"12345678"))]);
            let body = Body::from_stream(futures_util::StreamExt::chain(begun, stream::pending()));
            let budget = budget.clone();
            let sender = ClientKey::Address([127, 0, 0, last].into());
            async move {
                let limits = BodyLimits { bytes_max: 10, time_ms: 60_000, budget: &budget, sender };
                read(&HeaderMap::new(), body, limits).await
            }
        };
        let first = tokio::spawn(reading(2));
        tokio::task::yield_now().await;
        let second = tokio::spawn(reading(2));
        let error = first.await.unwrap().unwrap_err();
        assert_eq!(error.status, 408);
        assert!(error.message.contains("http.bodies_bytes_max"), "{error:?}");
        assert!(!second.is_finished());
        second.abort();
    }
}
