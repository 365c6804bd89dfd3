//! Rust text reduced to what a rule may look at: comments and literals blanked, positions kept.
//!
//! A small lexer, not a parser: enough to tell code from words about code. It never changes the length
//! of the text or the place of a line break, so that every position found here is a position in the
//! file.

/// Blanks comments, strings and characters with spaces, byte for byte.
pub(crate) fn mask(text: &str) -> String {
    let mut out = text.as_bytes().to_vec();
    for (start, end) in spans(text) {
        for byte in &mut out[start..end] {
            if *byte != b'\n' {
                *byte = b' ';
            }
        }
    }
    String::from_utf8(out).expect("whole literals were blanked")
}

/// Start and end of each comment, string and character literal.
fn spans(text: &str) -> Vec<(usize, usize)> {
    let b = text.as_bytes();
    let mut found = Vec::new();
    let mut i = 0;
    while i < b.len() {
        let end = match b[i] {
            b'/' if b.get(i + 1) == Some(&b'/') => Some(line_end(b, i)),
            b'/' if b.get(i + 1) == Some(&b'*') => Some(block_end(b, i)),
            b'"' => Some(string_end(b, i)),
            b'r' if !is_word_before(b, i) || b[i - 1] == b'b' => raw_string_end(b, i),
            b'\'' => char_end(b, i),
            _ => None,
        };
        found.extend(end.map(|end| (i, end)));
        i = end.unwrap_or(i + 1);
    }
    found
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn is_word_before(b: &[u8], i: usize) -> bool {
    i > 0 && is_word(b[i - 1])
}

fn line_end(b: &[u8], from: usize) -> usize {
    b[from..].iter().position(|c| *c == b'\n').map_or(b.len(), |n| from + n)
}

fn block_end(b: &[u8], from: usize) -> usize {
    let mut depth = 0;
    let mut i = from;
    while i + 1 < b.len() {
        match (b[i], b[i + 1]) {
            (b'/', b'*') => depth += 1,
            (b'*', b'/') => depth -= 1,
            _ => {
                i += 1;
                continue;
            }
        }
        i += 2;
        if depth == 0 {
            return i;
        }
    }
    b.len()
}

fn string_end(b: &[u8], from: usize) -> usize {
    let mut i = from + 1;
    while i < b.len() {
        match b[i] {
            b'\\' => i += 2,
            b'"' => return i + 1,
            _ => i += 1,
        }
    }
    b.len()
}

fn raw_string_end(b: &[u8], from: usize) -> Option<usize> {
    let hashes = b[from + 1..].iter().take_while(|c| **c == b'#').count();
    let open = from + 1 + hashes;
    if b.get(open) != Some(&b'"') {
        return None;
    }
    let mut close = vec![b'"'];
    close.extend(std::iter::repeat_n(b'#', hashes));
    let rest = &b[open + 1..];
    let end =
        rest.windows(close.len()).position(|w| w == close).map_or(b.len(), |n| open + 1 + n + close.len());
    Some(end)
}

/// The end of a character literal; `None` for a lifetime.
fn char_end(b: &[u8], from: usize) -> Option<usize> {
    if b.get(from + 1) == Some(&b'\\') {
        let end = b[from + 3..].iter().position(|c| *c == b'\'')?;
        return Some(from + 3 + end + 1);
    }
    // One character of up to four bytes, then the closing quote.
    let width = match b.get(from + 1)? {
        0..=0x7f => 1,
        0xc0..=0xdf => 2,
        0xe0..=0xef => 3,
        _ => 4,
    };
    (b.get(from + 1 + width) == Some(&b'\'')).then_some(from + 2 + width)
}

/// Positions of `word` as a whole word.
pub(crate) fn words<'a>(text: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    let b = text.as_bytes();
    text.match_indices(word)
        .map(|(at, _)| at)
        .filter(move |at| !is_word_before(b, *at) && b.get(at + word.len()).is_none_or(|c| !is_word(*c)))
}

#[test]
fn comments_strings_and_characters_are_blanked_and_nothing_moves() {
    let text = "a // b\n/* c /* d */ e */ \"f\\\"g\" r#\"h\"i\"# 'j' '\\'' b'k' &'l m 'é' n";
    let masked = mask(text);
    assert_eq!(masked.len(), text.len());
    assert_eq!(masked.split_whitespace().collect::<Vec<_>>(), ["a", "b", "&'l", "m", "n"]);
}
