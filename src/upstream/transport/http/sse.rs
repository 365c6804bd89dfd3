//! Server-sent events from bytes, each at most as long as the limit; a longer one is skipped to its end,
//! never kept.

use bytes::{Bytes, BytesMut};

use crate::upstream::transport::Incoming;
use crate::upstream::transport::lines::{BoundedLines, Line};

/// The name of the longest field, and what separates it from its value.
const DATA: &str = "data: ";

/// One event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SseEvent {
    /// `id:`, if it had one.
    pub(super) id: Option<String>,
    /// `retry:`, if it had one.
    pub(super) retry_ms: Option<u64>,
    /// `data:`, its lines joined by spaces (JSON allows a space where it allows a line end); empty if it had
    /// none.
    pub(super) data: Bytes,
    /// It was longer than the limit; `data` is empty then.
    pub(super) is_too_long: bool,
    /// `event:`, if it is not `message`.
    pub(super) other_type: Option<String>,
}

impl SseEvent {
    /// The message in it, if it is one: other types (such as `ping`) are the server's own.
    pub(super) fn incoming(self) -> Option<Incoming> {
        if self.is_too_long {
            return Some(Incoming::TooLong(Bytes::new()));
        }
        (self.other_type.is_none() && !self.data.is_empty()).then_some(Incoming::Message(self.data))
    }
}

/// Reads events out of chunks.
pub(super) struct SseParser {
    bytes_max: usize,
    lines: BoundedLines,
    event: SseEvent,
    /// The first line of data, which is not copied, as nearly all events have no other.
    first: Bytes,
    /// All lines of data, if there are several.
    data: BytesMut,
    has_any: bool,
}

impl SseParser {
    /// Keeps at most `bytes_max` of one event.
    pub(super) fn new(bytes_max: usize) -> SseParser {
        SseParser {
            bytes_max,
            lines: BoundedLines::new(bytes_max.saturating_add(DATA.len())),
            event: SseEvent::default(),
            first: Bytes::new(),
            data: BytesMut::new(),
            has_any: false,
        }
    }

    /// Adds received bytes.
    pub(super) fn feed(&mut self, chunk: &[u8]) {
        self.lines.bytes.extend_from_slice(chunk);
    }

    /// Bytes of the event that is arriving.
    pub(super) fn bytes(&self) -> usize {
        self.lines.bytes.len() + self.first.len() + self.data.len()
    }

    /// The next complete event, if there is one.
    pub(super) fn next(&mut self) -> Option<SseEvent> {
        while let Some(line) = self.lines.next() {
            match line {
                Line::TooLong(_) => self.skip(),
                Line::Whole(line) if !line.is_empty() => self.field(&line),
                Line::Whole(_) if std::mem::take(&mut self.has_any) => return Some(self.finish()),
                Line::Whole(_) => {}
            }
        }
        None
    }

    fn finish(&mut self) -> SseEvent {
        let mut event = std::mem::take(&mut self.event);
        let (first, all) = (std::mem::take(&mut self.first), std::mem::take(&mut self.data));
        let data = if all.is_empty() { first } else { all.freeze() };
        if !event.is_too_long {
            event.data = data;
        }
        event
    }

    fn skip(&mut self) {
        self.has_any = true;
        self.event.is_too_long = true;
        (self.first, self.data) = Default::default();
    }

    fn field(&mut self, line: &Bytes) {
        let at = line.iter().position(|b| *b == b':').unwrap_or(line.len());
        let name = &line[..at];
        let value = line.get(at + 1..).unwrap_or_default();
        let value = value.strip_prefix(b" ").unwrap_or(value);
        match name.strip_prefix("\u{feff}".as_bytes()).unwrap_or(name) {
            b"data" if self.first.len() + self.data.len() + value.len() > self.bytes_max => self.skip(),
            b"data" if self.event.is_too_long => {}
            b"data" if self.first.is_empty() && self.data.is_empty() => {
                (self.has_any, self.first) = (true, line.slice_ref(value));
            }
            b"data" => {
                for part in [&std::mem::take(&mut self.first), b" ".as_slice(), value] {
                    self.data.extend_from_slice(part);
                }
            }
            b"event" if value != b"message" && !value.is_empty() => {
                self.event.other_type = Some(String::from_utf8_lossy(value).into_owned());
            }
            b"id" if !value.contains(&0) => {
                self.has_any = true;
                self.event.id = Some(String::from_utf8_lossy(value).into_owned());
            }
            b"retry" => {
                self.has_any = true;
                self.event.retry_ms = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(chunks: &[&[u8]], max: usize) -> Vec<SseEvent> {
        let mut parser = SseParser::new(max);
        let mut all = Vec::new();
        for chunk in chunks {
            parser.feed(chunk);
            while let Some(event) = parser.next() {
                all.push(event);
            }
        }
        all
    }

    fn data(text: &str) -> SseEvent {
        SseEvent { data: Bytes::copy_from_slice(text.as_bytes()), ..SseEvent::default() }
    }

    #[test]
    fn the_three_line_ends_and_any_cut_give_the_same_events() {
        for end in ["\n", "\r\n", "\r"] {
            let text = "\u{feff}: hello~id: 7~retry: 250~data:~~event: message~data: {\"a\":~data: 1}~~"
                .replace('~', end);
            let events = [
                SseEvent { id: Some("7".into()), retry_ms: Some(250), ..SseEvent::default() },
                data("{\"a\": 1}"),
            ];
            for cut in 0..text.len() {
                let (head, tail) = text.as_bytes().split_at(cut);
                assert_eq!(all(&[head, tail], 100), events, "{end:?} cut at {cut}");
            }
        }
    }

    #[test]
    fn the_limit_holds_at_and_above_and_the_next_event_is_whole() {
        let event = |n: usize| format!("data: {}\n\n", "x".repeat(n));
        let text = format!("{}{}data: y\n\n", event(20), event(21));
        let events = all(&[text.as_bytes()], 20);
        assert_eq!(events[0], data(&"x".repeat(20)));
        assert!(events[1].is_too_long && events[1].data.is_empty());
        assert_eq!(events[2], data("y"));
    }

    #[test]
    fn an_event_that_the_end_cuts_off_is_none() {
        assert_eq!(all(&[b"data: a\n\ndata: b\n"], 100), [data("a")]);
    }
}
