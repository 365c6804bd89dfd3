//! Lines from and to a client by TCP, within limits of bytes and time. While nothing arrives no buffer is held.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::buf::Chain;
use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio_util::io::poll_write_buf;

use super::HttpService;
use super::filler::Filler;
use super::link::{Link, Received};
use super::partial::{Abandoned, Partial};
use crate::auth::ClientKey;
use crate::mcp::RpcError;
use crate::net::{Socket, Stream};
use crate::pipeline::{Pipeline, Rejected};
use crate::util::timer::Deadline;

/// Bytes that are read at once.
const READ_BYTES: usize = 64 * 1024;
/// Interval at which a client that has closed its sending side gets a space. Only a write shows whether it
/// has closed the other side too.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    /// The buffer through which all connections of a thread are read.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// A connection by TCP while it is busy.
pub(super) struct Lines<'a> {
    socket: &'a mut Socket<Stream>,
    bytes_max: usize,
    partial: Partial<'a>,
    filler: Filler,
    /// Beginning of a line, up to the last read.
    head: Vec<u8>,
    /// The rest of the last read.
    rest: Bytes,
    /// The client has sent a line that is not empty.
    has_begun: &'a mut bool,
    is_at_end: bool,
    /// Time of the next probe; `None` until no more lines are taken.
    probe: Option<Deadline>,
    unsent: Option<Chain<Bytes, &'static [u8]>>,
}

impl<'a> Lines<'a> {
    /// Those of `client`, within the limits of `service`.
    pub(super) fn new(
        service: &'a HttpService,
        socket: &'a mut Socket<Stream>,
        client: ClientKey,
        has_begun: &'a mut bool,
    ) -> Lines<'a> {
        let http = &service.config.http;
        let time = ("http.header_timeout_ms", http.header_timeout_ms);
        Lines {
            socket,
            bytes_max: http.body_bytes_max,
            partial: Partial::new(&service.pipeline.memory().requests, client, time),
            filler: Filler::default(),
            head: Vec::new(),
            rest: Bytes::new(),
            has_begun,
            is_at_end: false,
            probe: None,
            unsent: None,
        }
    }

    /// The next whole line that is not empty, if one has arrived.
    fn take_line(&mut self) -> Result<Option<Bytes>, RpcError> {
        if self.head.is_empty() {
            let blank = self.rest.len() - self.rest.trim_ascii_start().len();
            // Some clients end each message with an empty line.
            self.filler.add(blank.saturating_sub(2));
            self.rest.advance(blank);
        }
        let end = memchr::memchr(b'\n', &self.rest).map(|at| at + 1);
        let part = match end.filter(|end| *end < self.rest.len()) {
            Some(end) => self.rest.split_to(end),
            None => std::mem::take(&mut self.rest),
        };
        if self.head.len() + part.len() > self.bytes_max {
            return Err(Abandoned::TooLarge(self.bytes_max).into());
        }
        self.head.extend_from_slice(&part);
        if !*self.has_begun && self.head.first().is_some_and(|first| *first != b'{') {
            let text = "this port takes one JSON-RPC message per line, and the first must be an object";
            return Err(RpcError::parse(text));
        }
        if end.is_none() && (!self.is_at_end || self.head.is_empty()) {
            return Ok(None);
        }
        self.partial.end();
        let line = Bytes::from(std::mem::take(&mut self.head));
        if !std::mem::replace(self.has_begun, true) {
            Pipeline::check_syntax(&line)?;
        }
        Ok(Some(line))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.filler.poll(cx));
        self.rest = ready!(BUFFER.with_borrow_mut(|buffer| {
            let mut part = ReadBuf::new(buffer);
            Pin::new(&mut *self.socket)
                .poll_read(cx, &mut part)
                .map_ok(|()| Bytes::copy_from_slice(part.filled()))
        }))?;
        self.socket.hand_over();
        self.is_at_end = self.rest.is_empty();
        Poll::Ready(Ok(()))
    }

    fn end(&mut self, error: Option<RpcError>) -> Poll<io::Result<Received>> {
        (self.head, self.rest, self.probe) =
            (Vec::new(), Bytes::new(), Some(Deadline::after(PROBE_INTERVAL)));
        self.partial.end();
        Poll::Ready(Ok(Received::End(error.map(|error| Rejected::from(error).outcome().body))))
    }
}

impl Link for Lines<'_> {
    type Error = io::Error;

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Received>> {
        if let Some(probe) = &mut self.probe {
            ready!(Pin::new(&mut *probe).poll(cx));
            *probe = Deadline::after(PROBE_INTERVAL);
            self.unsent.get_or_insert_with(|| Bytes::new().chain(b" ".as_slice()));
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let mut has_read = false;
        loop {
            match self.take_line() {
                Ok(Some(line)) => return Poll::Ready(Ok(Received::Message(line))),
                Ok(None) if self.is_at_end => return self.end(None),
                Ok(None) => {}
                Err(error) => return self.end(Some(error)),
            }
            // One read in each turn, so that evicted lines free their memory before more is taken.
            if std::mem::replace(&mut has_read, true) {
                cx.waker().wake_by_ref();
            } else if self.poll_read(cx)?.is_ready() {
                continue;
            }
            if self.head.is_empty() {
                return Poll::Pending;
            }
            let abandoned = ready!(self.partial.poll_rest(cx, self.head.len()));
            return self.end(Some(abandoned.into()));
        }
    }

    fn start_send(&mut self, message: Bytes) {
        self.unsent = Some(message.chain(b"\n".as_slice()));
    }

    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(unsent) = &mut self.unsent {
            if ready!(poll_write_buf(Pin::new(&mut *self.socket), cx, unsent))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unsent.take_if(|unsent| !unsent.has_remaining());
        }
        self.socket.poll_sent(cx)
    }

    fn is_idle(&self) -> bool {
        self.head.is_empty() && !self.filler.is_pausing()
    }
}
