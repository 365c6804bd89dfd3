//! A digest of a JSON value, by which it is recognised if it is sent again. No tree is built.
//!
//! White space, escapes and the order of members do not change it, because a client may encode the same value
//! in another way. It is no protection against a client that knows the value.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::RawJson;

/// The digest of one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct JsonDigest(u64);

impl JsonDigest {
    /// Of the object with these `members`.
    pub fn of_members<'a>(members: impl Iterator<Item = (&'a str, &'a RawJson)>) -> JsonDigest {
        // Text that serde_json cannot read, such as 1e999, counts as it is written.
        let read =
            |value: &RawJson| serde_json::from_str(value.get()).unwrap_or_else(|_| digest(value.get()));
        JsonDigest(members.fold(0, |sum, (name, value)| sum.wrapping_add(digest((name, read(value))).0)))
    }
}

fn digest(value: impl Hash) -> JsonDigest {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    JsonDigest(hasher.finish())
}

impl<'de> Deserialize<'de> for JsonDigest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<JsonDigest, D::Error> {
        deserializer.deserialize_any(Reader)
    }
}

struct Reader;

impl<'de> Visitor<'de> for Reader {
    type Value = JsonDigest;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<JsonDigest, E> {
        Ok(digest('n'))
    }

    fn visit_bool<E>(self, value: bool) -> Result<JsonDigest, E> {
        Ok(digest(('b', value)))
    }

    fn visit_i64<E>(self, value: i64) -> Result<JsonDigest, E> {
        Ok(digest(('i', value)))
    }

    fn visit_u64<E>(self, value: u64) -> Result<JsonDigest, E> {
        Ok(digest(('u', value)))
    }

    fn visit_f64<E>(self, value: f64) -> Result<JsonDigest, E> {
        Ok(digest(('f', value.to_bits())))
    }

    fn visit_str<E>(self, value: &str) -> Result<JsonDigest, E> {
        Ok(digest(('s', value)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<JsonDigest, A::Error> {
        let mut all = digest('[');
        while let Some(element) = elements.next_element::<JsonDigest>()? {
            all = digest((all, element));
        }
        Ok(all)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<JsonDigest, A::Error> {
        let mut sum = 0_u64;
        while let Some(member) = members.next_entry::<JsonDigest, JsonDigest>()? {
            sum = sum.wrapping_add(digest(member).0);
        }
        Ok(digest(('{', sum)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::RawObject;

    fn of(json: &str) -> JsonDigest {
        JsonDigest::of_members(RawObject::parse(json).unwrap().iter())
    }

    #[test]
    fn the_same_value_in_another_encoding_has_the_same_digest_and_other_values_do_not() {
        let value = of(r#"{"a":{"x":[1,2],"y":"é"},"b":null}"#);
        assert_eq!(value, of(r#"{ "b": null, "a": {"y": "\u00e9", "x": [1, 2]} }"#));
        for other in [
            r#"{"a":{"x":[2,1],"y":"é"},"b":null}"#,
            r#"{"a":{"y":[1,2],"x":"é"},"b":null}"#,
            r#"{"a":{"x":[1,"2"],"y":"é"},"b":null}"#,
            r#"{"a":{"x":[1,2],"y":"é"}}"#,
        ] {
            assert_ne!(value, of(other), "{other}");
        }
        assert_ne!(of(r#"{"a":[1e999,"x"]}"#), of(r#"{"a":[1e999,"y"]}"#));
    }
}
