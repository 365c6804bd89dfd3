//! Lines of an upstream's output, each at most as long as the limit; a longer one is skipped to its end,
//! never kept.

use bytes::{Buf, Bytes, BytesMut};
use memchr::memchr2;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Buffer space for each read.
const READ_BYTES: usize = 16 * 1024;
/// A buffer that grew beyond this for one line is given back.
const KEEP_BYTES: usize = 256 * 1024;
/// Bytes kept of a line that is too long: enough to find the request to which it responds.
const HEAD_BYTES: usize = 4 * 1024;

/// Item of an upstream's output.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// One line without its end.
    Whole(Bytes),
    /// A line longer than the limit: its first bytes.
    TooLong(Bytes),
}

impl Line {
    fn too_long(line: &[u8]) -> Line {
        Line::TooLong(Bytes::copy_from_slice(&line[..line.len().min(HEAD_BYTES)]))
    }
}

/// Lines in the bytes received so far. A line ends with LF, CR or both.
pub(crate) struct BoundedLines {
    pub(crate) bytes: BytesMut,
    scanned: usize,
    /// The rest of a line that is too long is being skipped.
    skipping: bool,
    /// The last line ended with CR: a LF that follows belongs to it.
    after_cr: bool,
    bytes_max: usize,
}

impl BoundedLines {
    /// Empty; keeps at most `bytes_max` of one line.
    pub(crate) fn new(bytes_max: usize) -> BoundedLines {
        BoundedLines { bytes: BytesMut::new(), scanned: 0, skipping: false, after_cr: false, bytes_max }
    }

    /// The next complete line, if there is one.
    pub(crate) fn next(&mut self) -> Option<Line> {
        loop {
            if self.after_cr && !self.bytes.is_empty() {
                self.after_cr = false;
                if self.bytes[0] == b'\n' {
                    self.bytes.advance(1);
                }
            }
            let Some(end) = memchr2(b'\n', b'\r', &self.bytes[self.scanned..]) else { break };
            let line = self.bytes.split_to(self.scanned + end).freeze();
            self.after_cr = self.bytes.get_u8() == b'\r';
            self.scanned = 0;
            match std::mem::take(&mut self.skipping) {
                true => {}
                false if line.len() > self.bytes_max => return Some(Line::too_long(&line)),
                false => return Some(Line::Whole(line)),
            }
        }
        let is_too_long = !self.skipping && self.bytes.len() > self.bytes_max;
        let too_long = is_too_long.then(|| Line::too_long(&self.bytes));
        self.skipping |= is_too_long;
        if self.skipping {
            self.bytes.clear();
        }
        self.scanned = self.bytes.len();
        if self.bytes.is_empty() && self.bytes.capacity() > KEEP_BYTES {
            self.bytes = BytesMut::new();
        }
        too_long
    }
}

/// Lines of a stream, without empty ones. [`LineReader::next`] may be cancelled without loss.
pub(crate) struct LineReader<R> {
    from: R,
    lines: BoundedLines,
}

impl<R: AsyncRead + Unpin> LineReader<R> {
    /// Reads lines of at most `bytes_max`.
    pub(crate) fn new(from: R, bytes_max: usize) -> LineReader<R> {
        LineReader { from, lines: BoundedLines::new(bytes_max) }
    }

    /// The next line; `None` at the end or after an error. Text after the last line end counts as a line.
    pub(crate) async fn next(&mut self) -> Option<Line> {
        let lines = &mut self.lines;
        loop {
            match lines.next() {
                Some(Line::Whole(line)) if line.is_empty() => continue,
                Some(line) => return Some(line),
                None => lines.bytes.reserve(READ_BYTES),
            }
            if !matches!(self.from.read_buf(&mut lines.bytes).await, Ok(1..)) {
                let rest = lines.bytes.split().freeze();
                lines.scanned = 0;
                return (!lines.skipping && !rest.is_empty()).then_some(Line::Whole(rest));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn all(bytes: &[u8], max: usize) -> Vec<Line> {
        let mut lines = LineReader::new(bytes, max);
        let mut all = Vec::new();
        while let Some(line) = lines.next().await {
            all.push(line);
        }
        all
    }

    fn whole(text: &'static str) -> Line {
        Line::Whole(Bytes::from_static(text.as_bytes()))
    }

    #[tokio::test]
    async fn lines_have_no_line_ends_and_empty_ones_are_skipped() {
        assert_eq!(all(b"a\r\n\n\nbc\nd", 9).await, [whole("a"), whole("bc"), whole("d")]);
    }

    #[tokio::test]
    async fn the_limit_holds_one_below_at_and_above() {
        let too_long = Line::TooLong(Bytes::from_static(b"abcd"));
        assert_eq!(all(b"ab\nabc\nabcd\nx\n", 3).await, [whole("ab"), whole("abc"), too_long, whole("x")]);
    }

    #[tokio::test]
    async fn a_line_without_end_is_skipped_in_bounded_memory() {
        let mut flood = vec![b'a'; 1_000_000];
        flood.extend_from_slice(b"\nok\n");
        let mut lines = LineReader::new(&flood[..], 1_000);
        assert!(matches!(lines.next().await, Some(Line::TooLong(head)) if head.len() <= HEAD_BYTES));
        assert_eq!(lines.next().await, Some(whole("ok")));
        assert!(lines.lines.bytes.capacity() < 100_000, "{}", lines.lines.bytes.capacity());
    }
}
