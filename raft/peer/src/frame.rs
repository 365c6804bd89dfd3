//! Frames on an HTTP/2 stream between two nodes, and the settings that both ends of a connection share.
//!
//! A frame is the length of its head and the length of its body (4 bytes each, big-endian), the head, and the
//! body. The reader learns the size of a body before it takes memory for it.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::{Ping, PingPong, RecvStream, SendStream};
use tokio::time::{sleep, timeout};

/// Bytes that may be on their way on one stream.
pub(crate) const STREAM_WINDOW: u32 = 256 * 1024;
/// The same for a connection. Both ends read every stream at once, so none can use it up.
pub(crate) const CONNECTION_WINDOW: u32 = 64 * 1024 * 1024;
/// Pings that are sent within the time that one may take.
const PINGS_PER_TIMEOUT: u32 = 5;
/// A body up to this size is copied behind its head, so that both take one DATA frame.
const COPIED_BYTES_MAX: usize = 16 * 1024;
const LENGTHS_BYTES: usize = 8;

/// Sets on a builder of either end what differs from the defaults of `h2`. Those protect a server from
/// strangers, and would close the connection when a few thousand streams get an event or end together.
macro_rules! configured {
    ($builder:expr) => {
        $builder
            .initial_window_size($crate::frame::STREAM_WINDOW)
            .initial_connection_window_size($crate::frame::CONNECTION_WINDOW)
            .data_frame_budget(usize::MAX)
            .max_pending_accept_reset_streams(usize::MAX)
            .max_local_error_reset_streams(None)
    };
}
pub(crate) use configured;

/// Why a stream has no further frame.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The stream was reset, or its connection is closed.
    #[error(transparent)]
    Broken(#[from] h2::Error),
    /// The other node sends no more.
    #[error("the stream has ended")]
    Ended,
    /// A frame has this many bytes, which is above the limit.
    #[error("a frame of {0} bytes is too large")]
    TooLarge(usize),
}

/// One request, or one part of its response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frame {
    /// What the body is.
    pub head: Bytes,
    /// Bytes that are passed on unchanged. Less than 4 GiB.
    pub body: Bytes,
}

impl Frame {
    /// Queues the frame on `stream`. It never makes an empty DATA frame: 100 of those close a connection.
    pub(crate) fn queue(self, stream: &mut SendStream<Bytes>, is_last: bool) -> Result<(), StreamError> {
        let rest = self.queue_start(stream, is_last)?;
        Ok(rest.map_or(Ok(()), |rest| stream.send_data(rest, is_last))?)
    }

    /// Queues the frame on `stream` and waits until the other node has room for it. Until then the stream
    /// stays open, so that a reset frees the body.
    pub(crate) async fn send(self, stream: &mut SendStream<Bytes>, is_last: bool) -> Result<(), StreamError> {
        let Some(mut body) = self.queue_start(stream, is_last)? else {
            return if is_last { Ok(()) } else { has_room(stream).await };
        };
        let end = body.split_off(body.len() - 1);
        stream.send_data(body, false)?;
        has_room(stream).await?;
        Ok(stream.send_data(end, is_last)?)
    }

    /// Queues the head, with the body if that is small. Returns a large body.
    fn queue_start(
        self,
        stream: &mut SendStream<Bytes>,
        is_last: bool,
    ) -> Result<Option<Bytes>, StreamError> {
        let Frame { head, body } = self;
        let copied = if body.len() <= COPIED_BYTES_MAX { &body[..] } else { &[] };
        let mut start = BytesMut::with_capacity(LENGTHS_BYTES + head.len() + copied.len());
        for length in [head.len(), body.len()] {
            start.put_u32(u32::try_from(length).map_err(|_| StreamError::TooLarge(length))?);
        }
        start.put_slice(&head);
        start.put_slice(copied);
        let is_whole = copied.len() == body.len();
        stream.send_data(start.freeze(), is_last && is_whole)?;
        Ok((!is_whole).then_some(body))
    }
}

/// Waits until the window of `stream` covers all that is queued on it.
async fn has_room(stream: &mut SendStream<Bytes>) -> Result<(), StreamError> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(StreamError::Ended)??;
    }
    stream.reserve_capacity(0);
    Ok(())
}

/// The frames that arrive on one stream.
#[derive(Debug)]
pub(crate) struct FrameReader {
    stream: RecvStream,
    unread: Bytes,
}

impl FrameReader {
    pub(crate) fn new(stream: RecvStream) -> FrameReader {
        FrameReader { stream, unread: Bytes::new() }
    }

    /// The head of the next frame and the length of its body, which together have at most `bytes_max`.
    pub(crate) async fn head(&mut self, bytes_max: usize) -> Result<(Bytes, usize), StreamError> {
        let mut lengths = self.take(LENGTHS_BYTES).await?;
        let (head, body) = (lengths.get_u32() as usize, lengths.get_u32() as usize);
        if head + body > bytes_max {
            return Err(StreamError::TooLarge(head + body));
        }
        Ok((self.take(head).await?, body))
    }

    /// The next `length` bytes, without a copy if they have arrived together.
    async fn take(&mut self, length: usize) -> Result<Bytes, StreamError> {
        poll_fn(|cx| self.poll_fill(cx)).await?;
        if self.unread.len() > length { Ok(self.unread.split_to(length)) } else { self.copy(length).await }
    }

    /// A copy of the next `length` bytes. A slice would keep the whole buffer of the connection in memory.
    pub(crate) async fn copy(&mut self, length: usize) -> Result<Bytes, StreamError> {
        let mut all = Vec::with_capacity(length);
        while all.len() < length {
            poll_fn(|cx| self.poll_fill(cx)).await?;
            let unread = std::mem::take(&mut self.unread);
            let wanted = unread.len().min(length - all.len());
            all.extend_from_slice(&unread[..wanted]);
            self.unread = unread.slice(wanted..);
        }
        Ok(all.into())
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StreamError>> {
        while self.unread.is_empty() {
            self.unread = std::task::ready!(self.stream.poll_data(cx)).ok_or(StreamError::Ended)??;
            self.stream.flow_control().release_capacity(self.unread.len())?;
        }
        Poll::Ready(Ok(()))
    }
}

/// Pings the other node, and resolves when it has not responded within `time`. That also finds a process
/// that is only stopped, whose system still accepts data.
pub(crate) async fn silence(pings: Option<PingPong>, time: Duration) {
    let Some(mut pings) = pings else { unreachable!("a connection is asked for its pings once") };
    loop {
        sleep(time / PINGS_PER_TIMEOUT).await;
        if timeout(time, pings.ping(Ping::opaque())).await.is_err() {
            return;
        }
    }
}
