//! Repairs of an upstream's JSON that strict readers reject. One bad part of a message does not take the whole.

use bytes::Bytes;

use super::scan::UPSTREAM_DEPTH_MAX;
use super::{Id, Message, RpcError, parse_from_upstream};

/// Numbers that Python writes and JSON does not have.
const NOT_NUMBERS: [&str; 3] = ["NaN", "Infinity", "-Infinity"];
/// The value in place of one that is nested too deeply.
const TOO_DEEP: &str = "\"[left out: nested too deeply]\"";

/// What is wrong, for operators.
const NUMBER_NOTE: &str = "it sends NaN or Infinity, which JSON does not have: clients read null";
const UNICODE_NOTE: &str = "it sends text that is not valid Unicode: clients read U+FFFD";
const ESCAPE_NOTE: &str = "it sends text with a control character or a backslash that is not escaped";
const DEPTH_NOTE: &str = "it sends values that are nested too deeply: clients read a text in their place";

/// Reads one message of an upstream, repaired if necessary. `note` gets a line about each repair.
///
/// # Errors
/// Those of [`parse`](super::parse), for the message as it was.
pub fn parse_repaired(bytes: &Bytes, note: impl FnMut(&str)) -> Result<Message, (Option<Id>, RpcError)> {
    let parsed = parse_from_upstream(bytes.clone());
    if parsed.is_ok() && !has_lone_surrogate(bytes) {
        return parsed;
    }
    let (text, notes) = repaired(bytes);
    let again = (!notes.is_empty()).then(|| parse_from_upstream(text.into()));
    again.filter(Result::is_ok).inspect(|_| notes.into_iter().for_each(note)).unwrap_or(parsed)
}

/// What a backslash begins.
enum Escape {
    /// A character of so many bytes.
    Valid(usize),
    /// Half of a surrogate pair, in six bytes.
    LoneSurrogate,
    Invalid,
}

fn escape(text: &[u8]) -> Escape {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)?))
    };
    match unit(0) {
        Some(0xD800..0xDC00) if matches!(unit(6), Some(0xDC00..0xE000)) => Escape::Valid(12),
        Some(0xD800..0xE000) => Escape::LoneSurrogate,
        Some(_) => Escape::Valid(6),
        None if text.get(1).is_some_and(|byte| b"\"\\/bfnrt".contains(byte)) => Escape::Valid(2),
        None => Escape::Invalid,
    }
}

/// Whether valid `json` has one.
fn has_lone_surrogate(mut json: &[u8]) -> bool {
    while let Some(at) = memchr::memchr(b'\\', json) {
        let Escape::Valid(length) = escape(&json[at..]) else { return true };
        json = &json[at + length..];
    }
    false
}

/// `message` as strict JSON, if its structure is that of JSON, and what was wrong.
fn repaired(message: &[u8]) -> (String, Vec<&'static str>) {
    let text = String::from_utf8_lossy(message);
    let mut notes: Vec<_> = (text.as_bytes() != message).then_some(UNICODE_NOTE).into_iter().collect();
    let (mut out, mut rest) = (String::with_capacity(text.len()), &*text);
    let (mut depth, mut in_string) = (0_usize, false);
    while let Some(first) = rest.chars().next() {
        let (control, was_hidden) = (escaped_control(first, in_string), depth > UPSTREAM_DEPTH_MAX);
        let (length, replaced) = match first {
            '\\' if in_string => match escape(rest.as_bytes()) {
                Escape::Valid(length) => (length, None),
                Escape::LoneSurrogate => (6, Some(("\u{fffd}", UNICODE_NOTE))),
                Escape::Invalid => (1, Some(("\\\\", ESCAPE_NOTE))),
            },
            '"' => {
                in_string = !in_string;
                (1, None)
            }
            _ if in_string => (first.len_utf8(), control.as_deref().map(|escaped| (escaped, ESCAPE_NOTE))),
            '{' | '[' => {
                depth += 1;
                (1, (depth > UPSTREAM_DEPTH_MAX).then_some((TOO_DEEP, DEPTH_NOTE)))
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                (1, None)
            }
            _ => match NOT_NUMBERS.into_iter().find(|word| rest.starts_with(word)) {
                Some(word) => (word.len(), Some(("null", NUMBER_NOTE))),
                None => (first.len_utf8(), None),
            },
        };
        if !was_hidden {
            out += replaced.map_or(&rest[..length], |(text, _)| text);
            notes.extend(replaced.map(|(_, note)| note).filter(|note| !notes.contains(note)));
        }
        rest = &rest[length..];
    }
    (out, notes)
}

/// The escape of `character` if it is a control character in a string.
fn escaped_control(character: char, in_string: bool) -> Option<String> {
    (in_string && character < ' ').then(|| format!("\\u{:04x}", u32::from(character)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(value: &[u8]) -> Option<String> {
        let message = [br#"{"jsonrpc":"2.0","id":1,"result":"#, value, b"}"].concat();
        let Ok(Message::Response(response)) = parse_repaired(&message.into(), |_| {}) else { return None };
        Some(response.outcome.unwrap().get().replace('\u{fffd}', "?"))
    }

    #[test]
    fn what_strict_readers_reject_is_repaired_and_the_rest_keeps_its_bytes() {
        for (sent, read) in [
            (
                &br#"{"a":[NaN,-Infinity,-1.0],"NaN":"\\","b":"\"NaN"}"#[..],
                r#"{"a":[null,null,-1.0],"NaN":"\\","b":"\"NaN"}"#,
            ),
            (br#""cut \ud83d""#, r#""cut ?""#),
            (br#"{"\uDE00":"\ud83d\ud83d\ude00\ud83d\n"}"#, r#"{"?":"?\ud83d\ude00?\n"}"#),
            (br#""\\ud83d \ud83d\ude00""#, r#""\\ud83d \ud83d\ude00""#),
            (b"\"caf\xe9 \xf0\x9f\"", r#""caf? ?""#),
            (b"\"a\tb\x1b\"", r#""a\u0009b\u001b""#),
            (br#""C:\Users\u12""#, r#""C:\\Users\\u12""#),
        ] {
            assert_eq!(result(sent).as_deref(), Some(read));
        }
        assert_eq!(result(b"{NaN"), None);
    }

    #[test]
    fn only_what_is_nested_too_deeply_is_left_out() {
        let nested =
            |depth: usize, inner: &str| format!("[1,{}{inner}{},2]", "[".repeat(depth), "]".repeat(depth));
        let deepest = nested(UPSTREAM_DEPTH_MAX - 2, "7");
        assert_eq!(result(deepest.as_bytes()), Some(deepest));
        let cut = Some(nested(UPSTREAM_DEPTH_MAX - 2, TOO_DEEP));
        assert_eq!(result(nested(100_000, r#""]\"",NaN"#).as_bytes()), cut);
    }
}
