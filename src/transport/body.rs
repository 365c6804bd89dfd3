//! Reads the body of a request within bytes and time, its own and the node's.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, header};
use http_body::Body as _;
use http_body_util::BodyExt;

use super::HttpService;
use super::connection_info::ConnectionInfo;
use super::partial::{Abandoned, Partial};
use crate::mcp::RpcError;

/// Bytes beyond the limit that are read and dropped, so that the refusal arrives: a client that is still
/// writing when the connection closes often sees only the closed connection.
const DROPPED_BYTES_MAX: usize = 16_777_216;
/// Time for that.
const DROPPED_TIME: Duration = Duration::from_secs(2);

/// Largest body that waits for other connections before it is served, in bytes. It is not charged meanwhile.
const SMALL_BYTES: usize = 4_096;

/// Reads the message of a request to `service`, within its limits.
///
/// # Errors
/// -32600 with status 413 beyond the limit, 408 after the time limit or if memory ran out, 400 if the body is
/// incomplete.
pub(super) async fn message(
    service: &HttpService,
    info: &ConnectionInfo,
    headers: &HeaderMap,
    body: Body,
) -> Result<Bytes, RpcError> {
    let http = &service.config.http;
    let time = ("http.first_message_timeout_ms", http.first_message_timeout_ms);
    let partial = Partial::new(&service.pipeline.memory().requests, info.client.key(), time);
    read(headers, body, http.body_bytes_max, partial).await
}

async fn read(
    headers: &HeaderMap,
    mut body: Body,
    bytes_max: usize,
    mut partial: Partial<'_>,
) -> Result<Bytes, RpcError> {
    if let Some(bytes) = announced(headers).filter(|bytes| *bytes > bytes_max as u64) {
        // A client that waits for `100 Continue`, or announces far too much, is refused at once.
        let is_waiting = headers.contains_key(header::EXPECT);
        if !is_waiting && bytes <= DROPPED_BYTES_MAX as u64 {
            Box::pin(drop_rest(body)).await;
        }
        return Err(Abandoned::TooLarge(bytes_max).into());
    }
    let mut parts = BytesMut::new();
    loop {
        let next = poll_fn(|cx| match Pin::new(&mut body).poll_frame(cx) {
            Poll::Ready(frame) => Poll::Ready(Ok(frame)),
            Poll::Pending => {
                let head: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
                partial.poll_rest(cx, head + parts.len()).map(Err)
            }
        });
        let Some(frame) = next.await? else { return Ok(parts.freeze()) };
        let frame = frame.map_err(|_| RpcError::invalid_request("the message is incomplete"))?;
        // Trailers are ignored.
        let Ok(part) = frame.into_data() else { continue };
        if parts.len() + part.len() > bytes_max {
            drop((parts, part, partial));
            Box::pin(drop_rest(body)).await;
            return Err(Abandoned::TooLarge(bytes_max).into());
        }
        // One small frame, the usual case, is not copied.
        if parts.is_empty() && body.is_end_stream() && part.len() <= SMALL_BYTES {
            read_others_first().await;
            return Ok(part);
        }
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

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;
    use crate::auth::ClientKey;
    use crate::memory::MemoryBudget;

    fn in_parts(parts: &[usize]) -> Body {
        let parts: Vec<_> =
            parts.iter().map(|size| Ok::<_, std::io::Error>(Bytes::from(vec![b'x'; *size]))).collect();
        Body::from_stream(stream::iter(parts))
    }

    async fn read_within(headers: &HeaderMap, body: Body, time_ms: u64) -> Result<Bytes, RpcError> {
        let (budget, sender) = (MemoryBudget::new("key", 15), ClientKey::Address([127, 0, 0, 1].into()));
        read(headers, body, 10, Partial::new(&budget, sender, ("key", time_ms))).await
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
        let budget = MemoryBudget::new("key", 15_000);
        let reading = |last: u8| {
            let begun = stream::iter([Ok::<_, std::io::Error>(Bytes::from(vec![0; 8_000]))]);
            let body = Body::from_stream(futures_util::StreamExt::chain(begun, stream::pending()));
            let budget = budget.clone();
            let sender = ClientKey::Address([127, 0, 0, last].into());
            async move {
                read(&HeaderMap::new(), body, 10_000, Partial::new(&budget, sender, ("key", 60_000))).await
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
