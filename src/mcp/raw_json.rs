//! One JSON value as the text that its sender wrote: a range of the bytes of its message.
//!
//! A clone copies no text, and keeps the whole message in memory. A value that outlives its request must be
//! [detached](RawJson::detached).

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use serde::de::{Error as _, Unexpected};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use serde_json::value::RawValue;
use smallvec::SmallVec;

use super::scan::{MEMBERS_MAX, MemberRange, MemberRanges, UPSTREAM_DEPTH_MAX, scan};
use crate::memory::Charge;

/// Deepest nesting of a value. The node wraps parts of messages in a few levels of its own.
const VALUE_DEPTH_MAX: usize = UPSTREAM_DEPTH_MAX + 16;

/// Most members of an object whose names are compared each with each, which is faster than a set.
const COMPARED_MAX: usize = 12;

/// Valid JSON text, without white space around it.
#[derive(Clone)]
pub struct RawJson {
    text: ByteString,
    /// Its members, if they were found while its message was scanned.
    ranges: Option<Arc<[MemberRange]>>,
}

/// Serialises a value that cannot fail to serialise (our own types) into raw JSON.
#[must_use]
pub fn raw<T: Serialize + ?Sized>(value: &T) -> RawJson {
    match serde_json::to_string(value) {
        Ok(text) => RawJson::checked(text),
        Err(error) => unreachable!("our own type did not serialise: {error}"),
    }
}

impl RawJson {
    /// Checks `text`.
    ///
    /// # Errors
    /// It is not JSON.
    pub fn parse(text: impl Into<ByteString>) -> Result<RawJson, serde_json::Error> {
        let text = text.into();
        scan(&text, VALUE_DEPTH_MAX, |scanner| scanner.value())?;
        Ok(RawJson::checked(text.slice_ref(text.trim_ascii())))
    }

    /// Takes text that is known to be JSON.
    pub(super) fn checked(text: impl Into<ByteString>) -> RawJson {
        RawJson { text: text.into(), ranges: None }
    }

    /// Remembers the positions of its members, so that it is not scanned again.
    pub(super) fn with_ranges(self, ranges: Option<&MemberRanges>) -> RawJson {
        RawJson { ranges: ranges.map(|ranges| ranges.as_slice().into()), ..self }
    }

    /// The value whose text is `part`, a slice of [`RawJson::get`].
    pub(super) fn part(&self, part: &str) -> RawJson {
        RawJson::checked(self.text.slice_ref(part))
    }

    /// The JSON text.
    #[must_use]
    pub fn get(&self) -> &str {
        &self.text
    }

    /// The JSON text, without a copy.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.text.into_bytes()
    }

    /// The content, if it is a string.
    #[must_use]
    pub fn text(&self) -> Option<Cow<'_, str>> {
        text_of(self.get())
    }

    /// A copy that does not keep the message in memory.
    #[must_use]
    pub fn detached(&self) -> RawJson {
        RawJson::checked(self.get())
    }

    /// The same value; `charge` lasts as long as it or any part of it.
    #[must_use]
    pub fn charged(self, charge: Charge) -> RawJson {
        let Ok(text) = ByteString::try_from(charge.attach(self.into_bytes())) else {
            unreachable!("it was text")
        };
        RawJson::checked(text)
    }

    /// Its first elements, up to one more than `max`, so that a long array takes no memory. `None` if it is
    /// not an array.
    #[must_use]
    pub fn elements(&self, max: usize) -> Option<Vec<RawJson>> {
        let (text, mut ranges) = (Some(self.get()).filter(|text| text.starts_with('['))?, Vec::new());
        scan(text, VALUE_DEPTH_MAX, |scanner| scanner.elements(&mut ranges, max)).ok()?;
        Some(ranges.into_iter().map(|range| self.part(&text[range])).collect())
    }

    /// Its members.
    ///
    /// # Errors
    /// The errors of [`BorrowedObject::at`].
    pub(super) fn members(&self) -> Result<BorrowedObject<'_>, serde_json::Error> {
        match &self.ranges {
            Some(ranges) => BorrowedObject::at(self.get(), ranges),
            None => BorrowedObject::of(self.get()),
        }
    }
}

/// The content of `json`, if it is a string. It is only copied if it has escapes.
pub(super) fn text_of(json: &str) -> Option<Cow<'_, str>> {
    let content = json.strip_prefix('"')?.strip_suffix('"')?;
    if memchr::memchr(b'\\', content.as_bytes()).is_some() {
        serde_json::from_str(json).ok().map(Cow::Owned)
    } else {
        Some(content.into())
    }
}

/// Names and JSON values of the members of one object. A few of them need no allocation.
pub(super) struct BorrowedObject<'a>(pub(super) SmallVec<[(Cow<'a, str>, &'a str); 6]>);

impl<'a> BorrowedObject<'a> {
    /// Scans the JSON value `json`.
    ///
    /// # Errors
    /// The errors of [`BorrowedObject::at`].
    pub(super) fn of(json: &'a str) -> Result<BorrowedObject<'a>, serde_json::Error> {
        let mut ranges = MemberRanges::new();
        scan(json, VALUE_DEPTH_MAX, |scanner| scanner.members(&mut ranges, |scanner, _| scanner.value()))?;
        BorrowedObject::at(json, &ranges)
    }

    /// The members of the JSON value `json`, which were found at `ranges`.
    ///
    /// # Errors
    /// It is not an object, has more than [`MEMBERS_MAX`] members, or repeats a name: two readers could
    /// disagree about which value counts.
    pub(super) fn at(json: &'a str, ranges: &[MemberRange]) -> Result<BorrowedObject<'a>, serde_json::Error> {
        // PHP writes an empty object as `[]`.
        if !json.starts_with('{') && json.strip_prefix('[').is_none_or(|rest| rest.trim_ascii() != "]") {
            let found = match json.bytes().next() {
                Some(b'[') => "sequence",
                Some(b'"') => "string",
                Some(b't' | b'f') => "boolean",
                Some(b'n') => "null",
                _ => "number",
            };
            return Err(serde_json::Error::invalid_type(Unexpected::Other(found), &"an object"));
        }
        if ranges.len() > MEMBERS_MAX {
            return Err(serde_json::Error::custom(format_args!("more than {MEMBERS_MAX} members")));
        }
        let mut members = BorrowedObject(SmallVec::new());
        let mut seen = (ranges.len() > COMPARED_MAX).then(HashSet::new);
        for MemberRange { name, is_escaped, value } in ranges {
            let name = match is_escaped {
                true => Cow::Owned(serde_json::from_str(&json[name.clone()])?),
                false => Cow::Borrowed(&json[name.start + 1..name.end - 1]),
            };
            if seen.as_mut().map_or_else(|| members.get(&name).is_some(), |seen| !seen.insert(name.clone())) {
                return Err(serde_json::Error::custom(format_args!("duplicate key {name:?}")));
            }
            members.0.push((name, &json[value.clone()]));
        }
        Ok(members)
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| *value)
    }

    /// The value of `name`; `None` if it is absent or `null`.
    pub(super) fn present(&self, name: &str) -> Option<&'a str> {
        self.get(name).filter(|value| *value != "null")
    }
}

impl fmt::Display for RawJson {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.get())
    }
}

impl fmt::Debug for RawJson {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.get())
    }
}

impl Serialize for RawJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serde_json::from_str::<&RawValue>(self.get()).map_err(ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RawJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RawJson, D::Error> {
        Box::<RawValue>::deserialize(deserializer).map(|value| RawJson::checked(Box::<str>::from(value)))
    }
}
