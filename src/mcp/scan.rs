//! One pass over JSON text (RFC 8259) that checks it and finds the members of objects. It builds nothing.
//!
//! It accepts exactly what serde_json accepts, up to a depth: later readers of a message recurse. The text of
//! a syntax error comes from serde_json.

use std::ops::Range;

use serde::de::{Error as _, IgnoredAny};
use smallvec::SmallVec;

/// Deepest nesting of arrays and objects in a message of a client.
pub const DEPTH_MAX: usize = 64;
/// The same in a message of an upstream. The official Python client reads 200 levels.
pub(super) const UPSTREAM_DEPTH_MAX: usize = 190;
/// Most members read at one level; more is refused as malformed.
pub const MEMBERS_MAX: usize = 1024;

/// Position of a member, in bytes from the start of its object.
#[derive(Clone, Debug)]
pub(super) struct MemberRange {
    /// The name with its quotes.
    pub(super) name: Range<usize>,
    /// Whether the name contains a backslash.
    pub(super) is_escaped: bool,
    pub(super) value: Range<usize>,
}

/// Positions of the members of one object.
pub(super) type MemberRanges = SmallVec<[MemberRange; 6]>;

/// A position in a text. Its methods return `None` if the text is not JSON, or is nested too deeply.
pub(super) struct Scanner<'a> {
    bytes: &'a [u8],
    at: usize,
    depth_left: usize,
}

/// Lets `read` scan the one value in `text`, which is nested at most `depth_max` deep.
///
/// # Errors
/// The first error in the text, with its position.
pub(super) fn scan(
    text: &str,
    depth_max: usize,
    read: impl FnOnce(&mut Scanner<'_>) -> Option<()>,
) -> Result<(), serde_json::Error> {
    let mut scanner = Scanner { bytes: text.as_bytes(), at: 0, depth_left: depth_max };
    if read(&mut scanner).is_some() && scanner.peek().is_none() {
        return Ok(());
    }
    let at = scanner.at;
    let too_deep = || serde_json::Error::custom(format!("nested deeper than {depth_max} at byte {at}"));
    if scanner.depth_left == 0 && matches!(scanner.peek(), Some(b'{' | b'[')) {
        return Err(too_deep());
    }
    Err(serde_json::from_str::<IgnoredAny>(text).err().unwrap_or_else(too_deep))
}

impl Scanner<'_> {
    /// Passes one value.
    pub(super) fn value(&mut self) -> Option<()> {
        match self.peek()? {
            b'"' => self.string().map(drop),
            b'{' => self.sequence(b'}', |scanner| {
                scanner.string()?;
                scanner.token(b':')?;
                scanner.value()
            }),
            b'[' => self.sequence(b']', Scanner::value),
            b't' => self.word(b"true"),
            b'f' => self.word(b"false"),
            b'n' => self.word(b"null"),
            _ => self.number(),
        }
    }

    /// Passes one value. If it is an object, its members are added to `found`, up to one more than
    /// [`MEMBERS_MAX`]. `value` gets the quoted name of each member and must pass its value.
    pub(super) fn members(
        &mut self,
        found: &mut MemberRanges,
        mut value: impl FnMut(&mut Self, &[u8]) -> Option<()>,
    ) -> Option<()> {
        if self.peek()? != b'{' {
            return self.value();
        }
        let (object, bytes) = (self.at, &self.bytes[self.at..]);
        self.sequence(b'}', |scanner| {
            scanner.peek()?;
            let start = scanner.at - object;
            let is_escaped = scanner.string()?;
            let name = start..scanner.at - object;
            scanner.token(b':')?;
            scanner.peek()?;
            let start = scanner.at - object;
            value(scanner, &bytes[name.clone()])?;
            if found.len() <= MEMBERS_MAX {
                found.push(MemberRange { name, is_escaped, value: start..scanner.at - object });
            }
            Some(())
        })
    }

    /// Passes an array. The positions of its elements are added to `found`, up to one more than `max`.
    pub(super) fn elements(&mut self, found: &mut Vec<Range<usize>>, max: usize) -> Option<()> {
        self.peek().filter(|first| *first == b'[')?;
        self.sequence(b']', |scanner| {
            scanner.peek()?;
            let start = scanner.at;
            scanner.value()?;
            found.extend((found.len() <= max).then_some(start..scanner.at));
            Some(())
        })
    }

    /// Passes an opening bracket, items with commas between them, and `close`.
    fn sequence(&mut self, close: u8, mut item: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.depth_left = self.depth_left.checked_sub(1)?;
        self.at += 1;
        if self.token(close).is_none() {
            loop {
                item(self)?;
                if self.token(b',').is_none() {
                    break self.token(close)?;
                }
            }
        }
        self.depth_left += 1;
        Some(())
    }

    /// Passes a string, and returns whether it contains an escape.
    fn string(&mut self) -> Option<bool> {
        self.token(b'"')?;
        let mut is_escaped = false;
        loop {
            self.at += plain_length(&self.bytes[self.at..]);
            self.at += match &self.bytes[self.at..] {
                [b'"', ..] => break,
                [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
                [b'\\', b'u', rest @ ..] if rest.get(..4)?.iter().all(u8::is_ascii_hexdigit) => 6,
                _ => return None,
            };
            is_escaped = true;
        }
        self.at += 1;
        Some(is_escaped)
    }

    fn number(&mut self) -> Option<()> {
        self.one_of(b"-");
        if !self.one_of(b"0") {
            self.digits()?;
        }
        if self.one_of(b".") {
            self.digits()?;
        }
        if self.one_of(b"eE") {
            self.one_of(b"+-");
            self.digits()?;
        }
        Some(())
    }

    fn digits(&mut self) -> Option<()> {
        let count = self.bytes[self.at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.at += count;
        (count > 0).then_some(())
    }

    /// Passes the next byte if it is one of `bytes`.
    fn one_of(&mut self, bytes: &[u8]) -> bool {
        let is_there = self.bytes.get(self.at).is_some_and(|byte| bytes.contains(byte));
        self.at += usize::from(is_there);
        is_there
    }

    fn word(&mut self, word: &[u8]) -> Option<()> {
        self.bytes[self.at..].starts_with(word).then(|| self.at += word.len())
    }

    /// Passes white space, then `byte` if it is there.
    fn token(&mut self, byte: u8) -> Option<()> {
        (self.peek()? == byte).then(|| self.at += 1)
    }

    /// Passes white space, and returns the next byte.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.bytes.get(self.at)? {
                byte @ b'!'.. => return Some(byte),
                b' ' | b'\t' | b'\n' | b'\r' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }
}

/// Number of bytes before the first quote, backslash or control character.
fn plain_length(bytes: &[u8]) -> usize {
    /// Most strings are shorter than this. They are searched eight bytes at a time.
    const SHORT_WORDS: usize = 8;
    const ONES: u64 = u64::MAX / 255;
    let mut at = 0;
    for word in bytes.as_chunks::<8>().0.iter().take(SHORT_WORDS) {
        // A subtraction sets the top bit of the first byte that is below the subtrahend (Hacker's Delight,
        // 6-1).
        let word = u64::from_le_bytes(*word);
        let equal = |byte: u8| (word ^ (ONES * u64::from(byte))).wrapping_sub(ONES);
        let found = (equal(b'"') | equal(b'\\') | word.wrapping_sub(ONES * 0x20)) & !word & (ONES << 7);
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    at + long_plain_length(&bytes[at..])
}

/// [`plain_length`] for the rest of a long string. It is apart so that short ones do not pay for its set-up.
#[inline(never)]
fn long_plain_length(rest: &[u8]) -> usize {
    let rest = &rest[..memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len())];
    // The compiler turns the search for the least byte into vector instructions.
    // With an iterator it would take five times as long in the unoptimised builds of tests.
    let (mut least, mut at) = (u8::MAX, 0);
    while at < rest.len() {
        if rest[at] < least {
            least = rest[at];
        }
        at += 1;
    }
    match least {
        0x20.. => rest.len(),
        _ => rest.iter().take_while(|byte| **byte >= 0x20).count(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_json(text: &str) -> bool {
        scan(text, DEPTH_MAX, |scanner| scanner.value()).is_ok()
    }

    #[test]
    fn the_depth_limit_holds_one_below_at_and_above() {
        let nested = |n: usize| format!("{}{}", "[".repeat(n), "]".repeat(n));
        assert!(is_json(&nested(DEPTH_MAX - 1)));
        assert!(is_json(&nested(DEPTH_MAX)));
        assert!(!is_json(&nested(DEPTH_MAX + 1)));
    }

    #[test]
    fn brackets_inside_strings_do_not_count() {
        assert!(is_json(&format!(r#"{{"a":"{}\"{}"}}"#, "[".repeat(100), "{".repeat(100))));
    }

    #[test]
    fn every_byte_is_recognised_at_every_position_of_a_string() {
        for (byte, at) in (0..=u8::MAX).flat_map(|byte| (0..100).map(move |at| (byte, at))) {
            let mut text = [b'#'; 100];
            text[at] = byte;
            let is_special = byte < 0x20 || byte == b'"' || byte == b'\\';
            assert_eq!(plain_length(&text), if is_special { at } else { 100 }, "{byte} at {at}");
        }
    }
}
