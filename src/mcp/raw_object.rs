//! The members of one JSON object in their order, each value raw.
//!
//! This is how unknown members survive: one level is read, everything below stays the text that the sender
//! wrote. A repeated key is an error, as two readers could disagree about which one counts.

use std::borrow::Cow;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smol_str::SmolStr;

use super::raw_json::BorrowedObject;
use super::{RawJson, RpcError, raw};

/// One JSON object, a level deep: `(key, raw value)` in the sender's order, keys unique.
#[derive(Clone, Debug, Default)]
pub struct RawObject(Vec<(SmolStr, RawJson)>);

impl RawJson {
    /// Its members, which share its bytes.
    ///
    /// # Errors
    /// It is not an object, repeats a key or has more than [`MEMBERS_MAX`](super::MEMBERS_MAX) members.
    pub fn to_object(&self) -> Result<RawObject, serde_json::Error> {
        Ok(RawObject::within(self, &self.members()?))
    }
}

impl RawObject {
    /// No members: `{}`.
    #[must_use]
    pub fn new() -> RawObject {
        RawObject::default()
    }

    /// One member: `{key: value}`.
    #[must_use]
    pub fn one<T: Serialize + ?Sized>(key: &str, value: &T) -> RawObject {
        RawObject(vec![(key.into(), raw(value))])
    }

    /// Reads one object.
    ///
    /// # Errors
    /// It is not JSON; the errors of [`RawJson::to_object`].
    pub fn parse(json: &str) -> Result<RawObject, serde_json::Error> {
        RawJson::parse(json)?.to_object()
    }

    /// The object with these `members`, whose values are slices of `whole`.
    pub(super) fn within(whole: &RawJson, members: &BorrowedObject<'_>) -> RawObject {
        RawObject(members.0.iter().map(|(key, value)| (SmolStr::new(key), whole.part(value))).collect())
    }

    /// A copy that does not keep the message in memory.
    #[must_use]
    pub fn detached(&self) -> RawObject {
        RawObject(self.0.iter().map(|(key, value)| (key.clone(), value.detached())).collect())
    }

    /// The raw value of `key`.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&RawJson> {
        self.0.iter().find(|(k, _)| &**k == key).map(|(_, v)| v)
    }

    /// The raw value of `key`; `None` if it is absent or `null`, which many serialisers write for absent
    /// values.
    #[must_use]
    pub fn present(&self, key: &str) -> Option<&RawJson> {
        self.get(key).filter(|value| value.get() != "null")
    }

    /// The value of `key` as `T`; `None` if absent or `null`.
    ///
    /// # Errors
    /// serde_json's own error if the value has another type.
    pub fn read<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, serde_json::Error> {
        match self.get(key) {
            Some(value) => serde_json::from_str(value.get()),
            None => Ok(None),
        }
    }

    /// The value of `key` if it is a string.
    #[must_use]
    pub fn text(&self, key: &str) -> Option<Cow<'_, str>> {
        self.get(key)?.text()
    }

    /// The value of `key` if it is an object.
    #[must_use]
    pub fn object(&self, key: &str) -> Option<RawObject> {
        self.get(key)?.to_object().ok()
    }

    /// The string that `key` must be.
    ///
    /// # Errors
    /// -32602 that names the key.
    pub fn required(&self, key: &str) -> Result<Cow<'_, str>, RpcError> {
        self.text(key).ok_or_else(|| RpcError::invalid_params(format!("{key} is missing or not a string")))
    }

    /// Sets `key`: in place if it exists, otherwise at the end.
    pub fn set(&mut self, key: &str, value: RawJson) {
        match self.0.iter_mut().find(|(k, _)| &**k == key) {
            Some((_, old)) => *old = value,
            None => self.0.push((key.into(), value)),
        }
    }

    /// Takes `key` out.
    pub fn remove(&mut self, key: &str) -> Option<RawJson> {
        let at = self.0.iter().position(|(k, _)| &**k == key)?;
        Some(self.0.remove(at).1)
    }

    /// Bytes that its table of members takes, beside their text.
    #[must_use]
    pub fn table_bytes(&self) -> usize {
        size_of_val(self.0.as_slice())
    }

    /// Whether there are no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The members in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &RawJson)> {
        self.0.iter().map(|(k, v)| (&**k, v))
    }

    /// The object as raw JSON.
    #[must_use]
    pub fn to_raw(&self) -> RawJson {
        RawJson::checked(self.between(&[], ""))
    }

    /// Its JSON text, after the parts of `before` and followed by `after`.
    pub(super) fn between(&self, before: &[&str], after: &str) -> String {
        // With the exact capacity, the text becomes `Bytes` without another allocation.
        let members: usize = self.iter().map(|(key, value)| key.len() + value.get().len() + 4).sum();
        let around = before.iter().map(|part| part.len()).sum::<usize>() + after.len();
        let mut text = String::with_capacity(around + members.max(1) + 1);
        text.extend(before.iter().copied());
        text.push('{');
        for (index, (key, value)) in self.iter().enumerate() {
            if index > 0 {
                text.push(',');
            }
            text.push('"');
            text += &escaped(key);
            text += "\":";
            text += value.get();
        }
        text.push('}');
        text + after
    }
}

/// `text` as it stands between the quotes of a JSON string.
pub(super) fn escaped(text: &str) -> Cow<'_, str> {
    if !text.bytes().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
        return text.into();
    }
    let quoted = raw(text);
    quoted.get()[1..quoted.get().len() - 1].to_owned().into()
}

impl Serialize for RawObject {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for RawObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RawObject, D::Error> {
        RawJson::deserialize(deserializer)?.to_object().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_members_keep_their_text_and_order() {
        let json = r#"{"b":1.000,"a":{"x":[1 ,2]},"z":123456789012345678901234567890}"#;
        assert_eq!(RawObject::parse(json).unwrap().to_raw().get(), json);
    }

    #[test]
    fn an_empty_list_is_an_empty_object_and_another_list_is_none() {
        assert!(RawObject::parse(" [ ] ").unwrap().is_empty());
        let error = RawObject::parse("[1]").unwrap_err().to_string();
        assert!(error.contains("sequence, expected an object"), "{error}");
    }

    #[test]
    fn a_repeated_key_is_an_error() {
        let error = RawObject::parse(r#"{"name":"a","name":"b"}"#).unwrap_err().to_string();
        assert!(error.contains("duplicate key \"name\""), "{error}");
    }
}
