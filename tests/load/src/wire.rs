//! One connection, read in whole pieces: lines, and what HTTP is made of. Dropping a future of this module
//! loses nothing that has arrived.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::task::ready;

use anyhow::{Context as _, Result, ensure};
use memchr::memmem::find;
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::target::Target;
use crate::tls;

/// Connections from one source address: with more, the kernel takes long to find a free port.
const PER_SOURCE: u32 = 9_000;
/// Bytes that are read at once.
const READ_BYTES: usize = 16 * 1024;

/// A connection without or with TLS.
pub(crate) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

pub(crate) struct Wire {
    pub(crate) stream: Stream,
    /// Bytes that were received and not used yet. An idle connection has no such buffer.
    pub(crate) read: Vec<u8>,
}

/// Head of a response by HTTP.
pub(crate) struct Head {
    pub(crate) status: u16,
    text: String,
}

/// Rest of a body by HTTP.
pub(crate) enum Body {
    Bytes(usize),
    Chunks,
}

impl Wire {
    /// Connects the client with this number.
    pub(crate) async fn connect(target: &Target, number: u32) -> Result<Wire> {
        let address = target.address;
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let IpAddr::V4(ip) = address.ip()
            && ip.is_loopback()
        {
            let source = Ipv4Addr::from(u32::from(Ipv4Addr::LOCALHOST) + 1 + number / PER_SOURCE);
            socket.bind((source, 0).into())?;
        }
        // A port that stays in TIME_WAIT would be missing in the next run.
        socket.set_zero_linger()?;
        let stream = socket.connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        let stream = if target.is_tls {
            // On the heap, so that the task of every client does not have room for it.
            Either::Right(Box::pin(tls::connect(&target.host, stream)).await?)
        } else {
            Either::Left(stream)
        };
        Ok(Wire { stream, read: Vec::new() })
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes).await?;
        Ok(self.stream.flush().await?)
    }

    /// Whether the server has not closed a connection on which nothing is awaited.
    pub(crate) fn is_open(&self) -> bool {
        let read = match &self.stream {
            Either::Left(tcp) => tcp.try_read(&mut [0]),
            Either::Right(tls) => tls.get_ref().0.try_read(&mut [0]),
        };
        read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    /// Waits for more bytes.
    pub(crate) async fn more(&mut self) -> Result<()> {
        let Wire { stream, read } = self;
        let count = poll_fn(|cx| {
            let mut space = [const { MaybeUninit::uninit() }; READ_BYTES];
            let mut part = ReadBuf::uninit(&mut space);
            ready!(Pin::new(&mut *stream).poll_read(cx, &mut part))?;
            read.extend_from_slice(part.filled());
            std::task::Poll::Ready(std::io::Result::Ok(part.filled().len()))
        });
        ensure!(count.await? > 0, "the server closed the connection");
        Ok(())
    }

    /// Everything up to the end of `mark`.
    pub(crate) async fn until(&mut self, mark: &[u8]) -> Result<Vec<u8>> {
        let mut from = 0;
        loop {
            if let Some(at) = find(&self.read[from..], mark) {
                return Ok(self.take(from + at + mark.len()));
            }
            from = (self.read.len() + 1).saturating_sub(mark.len());
            self.more().await?;
        }
    }

    fn take(&mut self, count: usize) -> Vec<u8> {
        let rest = self.read.split_off(count);
        std::mem::replace(&mut self.read, rest)
    }

    /// The head of a response, and its body, which is still to be read.
    pub(crate) async fn head(&mut self) -> Result<(Head, Body)> {
        let text = String::from_utf8_lossy(&self.until(b"\r\n\r\n").await?).into_owned();
        let status = text.split(' ').nth(1).and_then(|status| status.parse().ok());
        let head = Head { status: status.context("the response is not HTTP")?, text };
        let body = match head.field("transfer-encoding") {
            Some(_) => Body::Chunks,
            None => Body::Bytes(head.field("content-length").unwrap_or("0").parse()?),
        };
        Ok((head, body))
    }

    /// All of a body.
    pub(crate) async fn whole(&mut self, body: &mut Body) -> Result<Vec<u8>> {
        let mut whole = Vec::new();
        while let Some(part) = self.part(body).await? {
            whole.extend(part);
        }
        Ok(whole)
    }

    /// The next part of a body; `None` at its end.
    pub(crate) async fn part(&mut self, body: &mut Body) -> Result<Option<Vec<u8>>> {
        match body {
            Body::Bytes(0) => Ok(None),
            Body::Bytes(count) => {
                while self.read.len() < *count {
                    self.more().await?;
                }
                let count = std::mem::take(count);
                Ok(Some(self.take(count)))
            }
            Body::Chunks => loop {
                if let Some(at) = find(&self.read, b"\r\n") {
                    let size = std::str::from_utf8(&self.read[..at])?.split(';').next().unwrap_or_default();
                    let size = usize::from_str_radix(size.trim(), 16).context("not the size of a chunk")?;
                    if self.read.len() >= at + 2 + size + 2 {
                        let chunk = self.take(at + 2 + size + 2);
                        let is_last = size == 0;
                        if is_last {
                            *body = Body::Bytes(0);
                        }
                        return Ok((!is_last).then(|| chunk[at + 2..at + 2 + size].to_vec()));
                    }
                }
                self.more().await?;
            },
        }
    }
}

impl Head {
    /// The first field of this name, which is in lower case.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        let mut fields = self.text.lines().filter_map(|line| line.split_once(':'));
        fields.find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }
}
