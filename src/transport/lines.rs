//! Lines from a client, within limits of bytes. While nothing arrives no buffer is held.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::task::yield_now;

use super::HttpService;
use super::body::{self, CHARGED_BYTES_MIN};
use super::body_budget::ChargedBody;
use crate::auth::ClientKey;
use crate::mcp::RpcError;

/// Bytes that are read at once.
const READ_BYTES: usize = 64 * 1024;

thread_local! {
    /// The buffer through which all connections of a thread are read.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// One line, without its end.
pub(super) struct ReceivedLine {
    pub(super) text: Bytes,
    /// The memory of a long one, to be kept until it is served.
    pub(super) charged: Option<ChargedBody>,
    pub(super) is_first: bool,
}

/// Bytes of a client that are not served yet.
pub(super) struct LineBuffer {
    service: Arc<HttpService>,
    client: ClientKey,
    /// Beginning of a long line, in parts, so that no buffer has to grow.
    head: Vec<Bytes>,
    head_bytes: usize,
    /// Bytes behind it.
    bytes: BytesMut,
    /// The first of those, in which no line ends.
    scanned: usize,
    charged: Option<ChargedBody>,
    has_begun: bool,
    is_over: bool,
}

impl LineBuffer {
    /// For this client, within the limits of `service`. `has_begun`: it has sent a line.
    pub(super) fn new(service: &Arc<HttpService>, client: ClientKey, has_begun: bool) -> LineBuffer {
        LineBuffer {
            service: service.clone(),
            client,
            head: Vec::new(),
            head_bytes: 0,
            bytes: BytesMut::new(),
            scanned: 0,
            charged: None,
            has_begun,
            is_over: false,
        }
    }

    /// Whether nothing has arrived that is not served.
    pub(super) fn is_empty(&self) -> bool {
        self.head.is_empty() && self.bytes.is_empty() && self.charged.is_none()
    }

    /// Whether the client has sent a line that is not empty.
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// The next line that is not empty; `None` at the end. After an error the rest is not to be read.
    /// Dropping the future loses nothing.
    pub(super) async fn next(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<Option<Result<ReceivedLine, RpcError>>> {
        let line = self.next_line(socket).await?;
        if matches!(line, Some(Err(_))) {
            (self.head, self.bytes, self.charged) = Default::default();
        }
        Ok(line)
    }

    async fn next_line(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<Option<Result<ReceivedLine, RpcError>>> {
        let bytes_max = self.service.config.http.body_bytes_max;
        loop {
            if !self.has_begun
                && self.head.is_empty()
                && self.bytes.trim_ascii_start().first().is_some_and(|first| *first != b'{')
            {
                let text = "this port takes one JSON-RPC message per line, and the first must be an object";
                return Ok(Some(Err(RpcError::parse(text))));
            }
            let end = memchr::memchr(b'\n', &self.bytes[self.scanned..]);
            let end = end.map(|at| self.scanned + at + 1).or(self.is_over.then_some(self.bytes.len()));
            if self.head_bytes + end.unwrap_or(self.bytes.len()) > bytes_max {
                return Ok(Some(Err(body::too_large(bytes_max))));
            }
            if let Some(end) = end {
                self.scanned = 0;
                let mut text = self.bytes.split_to(end).freeze();
                if !self.head.is_empty() {
                    self.head.push(text);
                    text = std::mem::take(&mut self.head).concat().into();
                    self.head_bytes = 0;
                }
                let charged = self.charged.take();
                if self.bytes.is_empty() {
                    self.bytes = BytesMut::new();
                }
                if !text.trim_ascii().is_empty() {
                    let is_first = !std::mem::replace(&mut self.has_begun, true);
                    return Ok(match charged.as_ref().is_none_or(ChargedBody::arrived) {
                        true => Some(Ok(ReceivedLine { text, charged, is_first })),
                        false => Some(Err(body::evicted(&self.service.bodies))),
                    });
                }
                if self.is_over {
                    return Ok(None);
                }
                continue;
            }
            self.scanned = self.bytes.len();
            self.read(socket).await?;
            if self.charged.as_ref().is_some_and(|charged| charged.give_up().is_cancelled()) {
                return Ok(Some(Err(body::evicted(&self.service.bodies))));
            }
        }
    }

    /// Reads what has arrived, or waits until something does, or until the memory is needed.
    async fn read(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        if self.bytes.len() >= CHARGED_BYTES_MIN {
            self.head_bytes += self.bytes.len();
            self.head.push(std::mem::take(&mut self.bytes).freeze());
            self.scanned = 0;
        }
        let (bytes, given_up) = (&mut self.bytes, ChargedBody::given_up(self.charged.as_ref()));
        let reading = poll_fn(|cx| {
            BUFFER.with_borrow_mut(|buffer| {
                let mut part = ReadBuf::new(buffer);
                let polled = Pin::new(&mut *socket).poll_read(cx, &mut part);
                polled.map_ok(|()| {
                    bytes.extend_from_slice(part.filled());
                    part.filled().len()
                })
            })
        });
        let count = tokio::select! {
            biased;
            () = given_up => return Ok(()),
            count = reading => count?,
        };
        self.is_over = count == 0;
        let arrived = self.head_bytes + self.bytes.len();
        if arrived >= CHARGED_BYTES_MIN {
            match &self.charged {
                Some(charged) => charged.charge(count),
                None => self.charged.insert(self.service.bodies.begin(self.client)).charge(arrived),
            }
            // Evicted lines free their memory before more is taken.
            yield_now().await;
        }
        Ok(())
    }
}
