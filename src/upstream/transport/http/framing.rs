//! The head and the end of an HTTP/1.1 response (RFC 9112), found in the bytes that have arrived. No I/O.
//!
//! Calls of different clients follow each other on one connection. So a response whose end is in doubt is an
//! error, or is the last one on its connection.

use std::io;
use std::mem::MaybeUninit;

use bytes::{Buf as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use httparse::{ParserConfig, Status};

/// Most header lines of one response.
const HEADERS_MAX: usize = 100;
/// Headers that the node reads, beside those about the body and the connection.
const KEPT: [&str; 5] = ["content-encoding", "location", "mcp-session-id", "retry-after", "set-cookie"];

/// The head of a response.
pub(super) struct ResponseHead {
    pub(super) status: StatusCode,
    /// Only the headers in [`KEPT`].
    pub(super) headers: HeaderMap,
    pub(super) is_event_stream: bool,
    /// Whether another request may follow on the connection.
    pub(super) keeps_alive: bool,
    pub(super) framing: Framing,
}

/// The part of a body that comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// So many bytes, and then the end.
    Length(u64),
    /// All bytes until the connection is closed.
    UntilClose,
    /// The line with the size of a chunk.
    ChunkSize,
    /// So many bytes of a chunk, and then a line end.
    Chunk(u64),
    /// Header lines after the last chunk.
    Trailers,
}

pub(super) fn invalid(reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("its response is not valid HTTP: {reason}"))
}

impl ResponseHead {
    /// Takes the head out of `read`; `None` if it is incomplete. Interim responses (1xx) are skipped.
    ///
    /// # Errors
    /// The bytes are not HTTP, or the length of the body is ambiguous.
    pub(super) fn take(read: &mut BytesMut) -> io::Result<Option<ResponseHead>> {
        while !read.is_empty() {
            let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
            let mut parsed = httparse::Response::new(&mut []);
            let status =
                ParserConfig::default().parse_response_with_uninit_headers(&mut parsed, read, &mut headers);
            let Status::Complete(length) = status.map_err(invalid)? else { break };
            let head = ResponseHead::of(&parsed)?;
            read.advance(length);
            match head.status.as_u16() {
                101 => return Err(invalid("it changes to another protocol")),
                100..200 => {}
                _ => return Ok(Some(head)),
            }
        }
        Ok(None)
    }

    fn of(parsed: &httparse::Response<'_, '_>) -> io::Result<ResponseHead> {
        let status = StatusCode::from_u16(parsed.code.unwrap_or(0)).map_err(invalid)?;
        let (mut headers, mut length, mut is_chunked) = (HeaderMap::new(), None, None);
        let (mut is_event_stream, mut persists, mut closes) = (None, parsed.version == Some(1), false);
        for &httparse::Header { name, value } in &*parsed.headers {
            let is = |known: &str| name.eq_ignore_ascii_case(known);
            let items = || value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
            if is("content-length") {
                for item in items() {
                    let bytes = number(item).filter(|bytes| length.is_none_or(|before| before == *bytes));
                    length = Some(bytes.ok_or_else(|| invalid("Content-Length is not one number"))?);
                }
            } else if is("transfer-encoding") {
                is_chunked = items().next_back().map(|last| last.eq_ignore_ascii_case(b"chunked"));
            } else if is("connection") {
                closes |= items().any(|item| item.eq_ignore_ascii_case(b"close"));
                persists |= items().any(|item| item.eq_ignore_ascii_case(b"keep-alive"));
            } else if is("content-type") {
                let kind = b"text/event-stream";
                is_event_stream
                    .get_or_insert(value.get(..kind.len()).is_some_and(|it| it.eq_ignore_ascii_case(kind)));
            } else if let Some(name) = KEPT.into_iter().find(|kept| is(kept)) {
                headers
                    .append(HeaderName::from_static(name), HeaderValue::from_bytes(value).map_err(invalid)?);
            }
        }
        // RFC 9112, section 6.3.
        let (framing, is_certain) = match (is_chunked, length) {
            _ if matches!(status.as_u16(), 204 | 304) => {
                (Framing::END, is_chunked.is_none() && length.unwrap_or(0) == 0)
            }
            (Some(true), _) => (Framing::ChunkSize, length.is_none() && parsed.version == Some(1)),
            (None, Some(length)) => (Framing::Length(length), true),
            _ => (Framing::UntilClose, false),
        };
        let (is_event_stream, keeps_alive) =
            (is_event_stream == Some(true), persists && is_certain && !closes);
        Ok(ResponseHead { status, headers, is_event_stream, keeps_alive, framing })
    }
}

/// Decimal digits, without a sign.
fn number(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}

impl Framing {
    /// The body has ended.
    pub(super) const END: Framing = Framing::Length(0);

    /// Takes the next bytes of the body out of `read`; `None` if more must arrive, or at [`Framing::END`].
    ///
    /// # Errors
    /// A chunk is malformed.
    pub(super) fn take(&mut self, read: &mut BytesMut) -> io::Result<Option<Bytes>> {
        while !read.is_empty() {
            let (used, next) = match self {
                Framing::Length(0) => break,
                Framing::Chunk(0) => match read.get(..2) {
                    Some(b"\r\n") => (2, Framing::ChunkSize),
                    Some(_) => return Err(invalid("a chunk is longer than its size")),
                    None => break,
                },
                Framing::Length(left) | Framing::Chunk(left) => {
                    let part = read.split_to(read.len().min(usize::try_from(*left).unwrap_or(usize::MAX)));
                    *left -= part.len() as u64;
                    return Ok(Some(part.freeze()));
                }
                Framing::UntilClose => return Ok(Some(read.split().freeze())),
                Framing::ChunkSize => {
                    match httparse::parse_chunk_size(read).ok().filter(|_| read[0].is_ascii_hexdigit()) {
                        Some(Status::Complete((used, 0))) => (used, Framing::Trailers),
                        Some(Status::Complete((used, size))) => (used, Framing::Chunk(size)),
                        Some(Status::Partial) => break,
                        None => return Err(invalid("a chunk has no size")),
                    }
                }
                Framing::Trailers => match read.windows(2).position(|pair| pair == b"\r\n") {
                    Some(0) => (2, Framing::END),
                    Some(line) => (line + 2, Framing::Trailers),
                    None => break,
                },
            };
            read.advance(used);
            *self = next;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The body of `response`, which arrives `step` bytes at a time, and whether another one may follow.
    fn read(response: &str, step: usize) -> io::Result<(String, bool)> {
        let (mut read, mut head, mut body) = (BytesMut::new(), None, Vec::new());
        for part in response.replace('|', "\r\n").as_bytes().chunks(step) {
            read.extend_from_slice(part);
            if head.is_none() {
                head = ResponseHead::take(&mut read)?;
            }
            while let Some(head) = &mut head
                && let Some(part) = head.framing.take(&mut read)?
            {
                body.extend(part);
            }
        }
        let head = head.unwrap();
        assert!(matches!(head.framing, Framing::END | Framing::UntilClose) && read.is_empty(), "{response}");
        Ok((String::from_utf8(body).unwrap(), head.keeps_alive))
    }

    #[test]
    fn each_form_of_a_response_is_read_to_its_end_however_it_is_split() {
        for (response, body, keeps_alive) in [
            ("HTTP/1.1 200 OK|Content-Length: 2||ab", "ab", true),
            ("HTTP/1.1 200|content-length: 2, 2|CONTENT-LENGTH: 2||ab", "ab", true),
            ("HTTP/1.1 100 Continue||HTTP/1.1 103 Hints|a: b||HTTP/1.1 204 Empty||", "", true),
            (
                "HTTP/1.1 200 OK|Transfer-Encoding: Chunked||1;x=y|a|A|0123456789|0|T: 1||",
                "a0123456789",
                true,
            ),
            ("HTTP/1.0 200 OK|Connection: Keep-Alive|Content-Length: 1||a", "a", true),
            ("HTTP/1.0 200 OK|Content-Length: 1||a", "a", false),
            ("HTTP/1.1 200 OK|Connection: x, Close|Connection: keep-alive|Content-Length: 0||", "", false),
            ("HTTP/1.1 200 OK||until the end", "until the end", false),
            ("HTTP/1.1 204 Empty|Content-Length: 4||", "", false),
            ("HTTP/1.1 200 OK|Content-Length: 99|Transfer-Encoding: chunked||1|a|0||", "a", false),
            ("HTTP/1.1 200 OK|Content-Length: 1|Transfer-Encoding: chunked, x||abc", "abc", false),
        ] {
            for step in 1..2 * response.len() {
                assert_eq!(read(response, step).unwrap(), (body.to_owned(), keeps_alive), "{response}");
            }
        }
    }

    #[test]
    fn a_response_with_an_ambiguous_end_is_an_error() {
        let lengths = ["1|Content-Length: 2", "1, 2", "+1", "-1", "", "0x1", "18446744073709551616"];
        let lengths = lengths.map(|length| format!("HTTP/1.1 200 OK|Content-Length: {length}||a"));
        let chunks = ["||", "g|", "1|ab|0||", "1\na|0||", "10000000000000000|"];
        let chunks = chunks.map(|chunks| format!("HTTP/1.1 200 OK|Transfer-Encoding: chunked||{chunks}"));
        let others = ["SSH-2.0|", "HTTP/1.1 101 Other||", "HTTP/1.1 200 OK|Content-Length : 1||a"];
        for response in lengths.iter().chain(&chunks).map(String::as_str).chain(others) {
            assert!(read(response, 1).is_err() && read(response, 999).is_err(), "{response}");
        }
    }
}
