//! The head and the end of an HTTP/1.1 response (RFC 9112), found in the bytes that have arrived. No I/O.
//!
//! Calls of different clients follow each other on one connection. So a response whose end is in doubt is an
//! error, or is the last one on its connection.

use std::io;
use std::mem::MaybeUninit;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use httparse::{ParserConfig, Status};

/// Most header lines of one response.
const HEADERS_MAX: usize = 256;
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
    /// Time after which the server closes the idle connection, if it names one in `Keep-Alive`.
    pub(super) idle_timeout: Option<Duration>,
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
            let status = ParserConfig::default()
                .allow_obsolete_multiline_headers_in_responses(true)
                .parse_response_with_uninit_headers(&mut parsed, read, &mut headers);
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
        let mut idle_timeout = None;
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
            } else if is("keep-alive") {
                idle_timeout = items().find_map(timeout).or(idle_timeout);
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
        Ok(ResponseHead { status, headers, is_event_stream, keeps_alive, idle_timeout, framing })
    }
}

/// The value of `parameter` if it is `timeout=SECONDS`.
fn timeout(parameter: &[u8]) -> Option<Duration> {
    let (name, value) = str::from_utf8(parameter).ok()?.split_once('=')?;
    let seconds = name.trim().eq_ignore_ascii_case("timeout").then(|| value.trim().trim_matches('"'))?;
    Duration::try_from_secs_f64(seconds.parse().ok()?).ok()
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
    use http_body_util::{BodyExt as _, Empty};
    use proptest::prelude::*;
    use proptest::sample::select;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Status and body of `response`, after which the connection is closed; `None` if it is invalid or incomplete.
    fn by_us(response: &[u8], step: usize) -> Option<(StatusCode, Vec<u8>)> {
        let (mut read, mut head, mut body) = (BytesMut::new(), None, Vec::new());
        for part in response.chunks(step) {
            read.extend_from_slice(part);
            if head.is_none() {
                head = ResponseHead::take(&mut read).ok()?;
            }
            while let Some(head) = &mut head
                && let Some(part) = head.framing.take(&mut read).ok()?
            {
                body.extend(part);
            }
        }
        let head = head.filter(|head| matches!(head.framing, Framing::END | Framing::UntilClose))?;
        Some((head.status, body))
    }

    /// The same as hyper reads it.
    fn by_hyper(response: &[u8]) -> Option<(StatusCode, Vec<u8>)> {
        let (client, mut server) = tokio::io::duplex(1 << 16);
        let serve = async move {
            let _ = server.read(&mut [0; 256]).await;
            let _ = server.write_all(response).await;
        };
        let call = async {
            let io = hyper_util::rt::TokioIo::new(client);
            let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.ok()?;
            tokio::spawn(connection);
            let response = sender.send_request(http::Request::new(Empty::<Bytes>::new())).await.ok()?;
            Some((response.status(), response.into_body().collect().await.ok()?.to_bytes().to_vec()))
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async { tokio::join!(serve, call).1 })
    }

    /// A valid response in one of the three framings.
    fn response() -> impl Strategy<Value = Vec<u8>> {
        let interim =
            select(&["", "HTTP/1.1 100 Continue\r\n\r\n", "HTTP/1.1 103 Hints\r\nLink: a\r\n\r\n"][..]);
        let other = select(
            &["", "Connection: close\r\n", "X: Content-Length: 1\r\n", "Keep-Alive: timeout=2\r\n"][..],
        );
        let parts = prop::collection::vec("[a0\r\n;]{1,20}", 0..4);
        let ends = (select(&["", ";a=b"][..]), select(&["", "T: 1\r\n"][..]));
        (interim, select(&[200, 204, 304, 404][..]), other, 0..3, parts, ends).prop_map(
            |(interim, status, other, framing, parts, (extension, trailer))| {
                let chunk = |part: &String| format!("{:X}{extension}\r\n{part}\r\n", part.len());
                let rest = match framing {
                    0 => format!("Content-Length: {}\r\n\r\n{}", parts.concat().len(), parts.concat()),
                    1 => {
                        let chunks: String = parts.iter().map(chunk).collect();
                        format!("Transfer-Encoding: chunked\r\n\r\n{chunks}0\r\n{trailer}\r\n")
                    }
                    _ => format!("\r\n{}", parts.concat()),
                };
                format!("{interim}HTTP/1.1 {status} Text\r\n{other}{rest}").into_bytes()
            },
        )
    }

    proptest! {
        #[test]
        fn a_response_is_read_as_hyper_reads_it_and_a_damaged_one_never_in_another_way(
            mut response in response(),
            step in 1..80_usize,
            (at, removed, byte) in (any::<prop::sample::Index>(), 0..2_usize, select(&b"\r\n019a ,:;+-"[..])),
        ) {
            prop_assert!(by_hyper(&response).is_some());
            prop_assert_eq!(by_us(&response, step), by_hyper(&response));
            let at = at.index(response.len());
            prop_assert_eq!(by_us(&response[..at], step), by_hyper(&response[..at]));
            response.splice(at..at + removed, [byte]);
            if let (Some(ours), Some(theirs)) = (by_us(&response, step), by_hyper(&response)) {
                prop_assert_eq!(ours, theirs);
            }
        }
    }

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
