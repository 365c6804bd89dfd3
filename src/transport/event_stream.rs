//! The body of an event stream, which hyper writes at first, and which can go on without hyper.
//!
//! hyper's buffers take ten times the memory of the stream. So the stream is taken from it when it first
//! waits, and its events are then written as chunks (RFC 9112, section 7.1) directly to the socket.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes};
use http_body::{Body, Frame};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;

use super::response_body::ResponseBody;
use crate::net::{Socket, Stream};

/// An event stream that has not ended.
pub(super) struct StreamBody(Arc<Mutex<ResponseBody>>);

/// The connection's access to a stream that hyper owns.
#[derive(Default)]
pub(super) struct StreamHandle(Weak<Mutex<ResponseBody>>);

impl StreamHandle {
    /// The stream, unless it has ended.
    pub(super) fn get(&self) -> Option<StreamBody> {
        self.0.upgrade().map(StreamBody)
    }
}

impl StreamBody {
    pub(super) fn new(body: ResponseBody) -> StreamBody {
        StreamBody(Arc::new(Mutex::new(body)))
    }

    pub(super) fn handle(&self) -> StreamHandle {
        StreamHandle(Arc::downgrade(&self.0))
    }

    /// Writes the rest of the stream. hyper must have written whole chunks only.
    ///
    /// # Errors
    /// The client has closed the connection, or does not read.
    pub(super) async fn write_rest(mut self, socket: &mut Socket<Stream>) -> io::Result<()> {
        loop {
            let next = poll_fn(|cx| match socket.poll_closed(cx) {
                Poll::Ready(()) => Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into()))),
                Poll::Pending => Pin::new(&mut self).poll_frame(cx).map_err(io::Error::other),
            });
            let (bytes, is_last) = match next.await {
                Some(frame) => (frame?.into_data().unwrap_or_default(), false),
                None => (Bytes::new(), true),
            };
            // An empty chunk ends the stream.
            if is_last || !bytes.is_empty() {
                Box::pin(write_chunk(socket, bytes)).await?;
            }
            if is_last {
                return Ok(());
            }
        }
    }
}

async fn write_chunk(socket: &mut Socket<Stream>, bytes: Bytes) -> io::Result<()> {
    let size = format!("{:X}\r\n", bytes.len());
    socket.write_all_buf(&mut size.as_bytes().chain(bytes).chain(&b"\r\n"[..])).await?;
    poll_fn(|cx| socket.poll_sent(cx)).await
}

impl Body for StreamBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut *self.0.lock()).poll_frame(cx)
    }
}
