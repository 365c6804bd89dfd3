//! Counts the bytes that the WebSocket library holds of a message that is not complete. The library does not
//! tell, so the frame headers are read here once more as they pass.

use std::io::{self, Cursor};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::OpCode;

use super::filler::Filler;
use crate::net::{Socket, Stream};

/// Longest frame header (RFC 6455, section 5.2).
const HEADER_BYTES_MAX: usize = 14;
/// Bytes that are read in one turn, so that evicted messages free their memory before more is taken.
const TURN_BYTES: usize = 64 * 1024;
/// Bytes that take as much CPU time as one frame.
const FRAME_BYTES: usize = 256;

/// A socket, and the position of its input within frames and messages.
pub(super) struct Meter<'a> {
    socket: &'a mut Socket<Stream>,
    position: Position,
    /// Bytes that were read since the last pause.
    turn: usize,
}

#[derive(Default)]
struct Position {
    header: [u8; HEADER_BYTES_MAX],
    header_bytes: usize,
    /// Bytes of the current frame that have not arrived.
    missing: usize,
    /// The current frame belongs to a message, and is not a control frame.
    is_data: bool,
    /// The last fragment of the current message has not begun.
    is_fragmented: bool,
    /// Bytes of the current message.
    message: usize,
    /// Most bytes that a message had. The buffer for frames keeps that size.
    largest: usize,
    /// Frames that have begun since the last read.
    frames: usize,
    filler: Filler,
}

impl<'a> Meter<'a> {
    /// On a `socket` whose next byte begins a message.
    pub(super) fn new(socket: &'a mut Socket<Stream>) -> Meter<'a> {
        Meter { socket, position: Position::default(), turn: 0 }
    }

    /// Whether the input ends within a frame or a message.
    pub(super) fn is_partial(&self) -> bool {
        self.position.header_bytes > 0 || self.position.missing > 0 || self.position.is_fragmented
    }

    /// Whether it is not read for a while.
    pub(super) fn is_pausing(&self) -> bool {
        self.position.filler.is_pausing()
    }

    /// Size of the buffer for frames, at most.
    pub(super) fn largest(&self) -> usize {
        self.position.largest
    }

    /// Bytes in all buffers, at most. Fragments are copied into a second buffer.
    pub(super) fn held(&self) -> usize {
        self.position.largest + self.position.message
    }
}

impl Position {
    fn pass(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let taken =
                if self.missing > 0 { self.pass_payload(bytes.len()) } else { self.pass_header(bytes) };
            bytes = &bytes[taken..];
            if self.missing == 0 && !self.is_fragmented {
                self.message = 0;
            }
        }
    }

    fn pass_payload(&mut self, bytes: usize) -> usize {
        let taken = self.missing.min(bytes);
        self.missing -= taken;
        self.message += if self.is_data { taken } else { 0 };
        self.largest = self.largest.max(self.message);
        taken
    }

    fn pass_header(&mut self, bytes: &[u8]) -> usize {
        let (known, taken) = (self.header_bytes, bytes.len().min(HEADER_BYTES_MAX - self.header_bytes));
        self.header[known..known + taken].copy_from_slice(&bytes[..taken]);
        let mut cursor = Cursor::new(&self.header[..known + taken]);
        match FrameHeader::parse(&mut cursor) {
            Ok(Some((header, length))) => {
                (self.header_bytes, self.missing) = (0, usize::try_from(length).unwrap_or(usize::MAX));
                self.is_data = matches!(header.opcode, OpCode::Data(_));
                self.frames += 1;
                self.filler.add(usize::from(!self.is_data || length == 0 && !header.is_final));
                self.is_fragmented = if self.is_data { !header.is_final } else { self.is_fragmented };
                usize::try_from(cursor.position()).map_or(taken, |end| end - known)
            }
            Ok(None) => {
                self.header_bytes += taken;
                taken
            }
            // The library ends the connection here.
            Err(_) => {
                self.missing = usize::MAX;
                bytes.len()
            }
        }
    }
}

impl AsyncRead for Meter<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (turn, before) = (std::mem::take(&mut self.turn), buf.filled().len());
        if turn >= TURN_BYTES {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.position.filler.poll(cx));
        ready!(Pin::new(&mut *self.socket).poll_read(cx, buf))?;
        self.socket.hand_over();
        self.position.pass(&buf.filled()[before..]);
        self.turn =
            turn + buf.filled().len() - before + FRAME_BYTES * std::mem::take(&mut self.position.frames);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Meter<'_> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.socket).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fragments_of_a_message_count_together_however_the_bytes_are_cut() {
        let frame = |first: u8, length: u16| {
            [&[first, 0xfe], &length.to_be_bytes(), &vec![0; 4 + usize::from(length)][..]].concat()
        };
        let (pong, last) = (vec![0x8a, 0x81, 0, 0, 0, 0, 7], frame(0x80, 200));
        let unfinished = [frame(0x01, 300), pong.clone(), frame(0x00, 500), pong].concat();
        for step in [1, 3, 13, 14, 15, 4096] {
            let mut position = Position::default();
            unfinished.chunks(step).for_each(|part| position.pass(part));
            assert_eq!((position.message, position.is_fragmented), (800, true), "{step}");
            last.chunks(step).for_each(|part| position.pass(part));
            let Position { header_bytes, missing, is_fragmented, message, largest, .. } = position;
            assert_eq!(
                (header_bytes, missing, is_fragmented, message, largest),
                (0, 0, false, 0, 1_000),
                "{step}"
            );
        }
    }
}
