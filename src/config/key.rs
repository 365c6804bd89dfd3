//! One key of the configuration: its name, its allowed values, and its text.
//!
//! Errors, `config show` and the documentation are all made from the table of keys. A key that is not in the
//! table does not exist.

use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use toml::Value;

/// Values that a key may hold.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A whole number, both ends included.
    Int {
        /// The smallest allowed.
        min: i64,
        /// The largest allowed.
        max: i64,
    },
    /// A number from 0 to 1.
    Ratio,
    /// `true` or `false`.
    Bool,
    /// Text; `empty` tells whether "" is allowed.
    Text {
        /// Whether "" is allowed.
        empty: bool,
    },
    /// A short name: letters, digits, `-`, `_`, `.`, up to 64.
    Name,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// "auto", "off" or an address to listen on.
    Listen,
    /// HOST:PORT, where the host may be a name; `auto` tells whether "auto" is allowed.
    Address {
        /// Whether "auto" is allowed.
        auto: bool,
    },
    /// A list of texts.
    Texts,
    /// A table of texts.
    TextMap,
    /// No value, because the program always uses this one.
    Fixed(&'static str),
}

/// Value of a key that is not set.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fallback {
    /// The default, as TOML.
    Toml(&'static str),
    /// The key may be absent.
    Absent,
    /// The key must be given.
    Required,
}

/// One key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Section and name, such as `connections.per_node`.
    pub path: &'static str,
    /// Values that it may hold.
    pub kind: Kind,
    /// Unit of its number, or "".
    pub unit: &'static str,
    /// Its value when not given.
    pub fallback: Fallback,
    /// Its effect, and the reason for its default.
    pub about: &'static str,
}

/// Declares a section: its struct, the default of the struct, and the rows of its keys.
///
/// ```text
/// /// Text of the struct.
/// Http: Default = "http";
///
/// /// Text for operators: effect, and the reason for the default.
/// header_timeout_ms: u64 = 10_000, 100..=600_000, "milliseconds";
/// ```
/// A whole number has a range and a unit, any other value has its [`Kind`]. The default is written as in
/// TOML; `none` marks a key that may be absent, `required` a key that must be given. An element of a list has
/// no `Default`. The last line may be a list with a section of its own: `list nodes: Vec<KnownNode>;`.
macro_rules! section {
    (
        $(#[$doc:meta])+
        $name:ident $(: $default:ident)? = $section:literal;
        $($(#[doc = $about:literal])+ $key:ident: $type:ty = $value:tt, $allowed:expr $(, $unit:literal)?;)+
        $(list $list:ident: $elements:ty;)?
    ) => {
        $(#[$doc])+
        #[derive(Clone, Debug, PartialEq, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $($(#[doc = $about])+ pub $key: $type,)+
            $(#[doc = concat!("`[[", $section, ".", stringify!($list), "]]`")] pub $list: $elements,)?
        }

        impl $name {
            /// The rows of the keys, in the order of the documentation.
            pub(super) const KEYS: &[super::Key] = &[$(super::Key {
                path: concat!($section, ".", stringify!($key)),
                kind: section!(@kind $allowed $(, $unit)?),
                unit: concat!($($unit)?),
                fallback: section!(@fallback $value),
                about: concat!($($about),+).trim_ascii_start(),
            }),+];
        }

        $(impl $default for $name {
            fn default() -> Self {
                super::sections::defaults($section)
            }
        })?
    };
    (@kind $range:expr, $unit:literal) => { super::Kind::range($range) };
    (@kind $kind:expr) => { $kind };
    (@fallback none) => { super::Fallback::Absent };
    (@fallback required) => { super::Fallback::Required };
    (@fallback $value:tt) => { super::Fallback::Toml(stringify!($value)) };
}
pub(super) use section;

/// The longest text a key takes, in bytes; a path or a command has no business being longer.
const TEXT_BYTES_MAX: usize = 4096;
const NAME_CHARS_MAX: usize = 64;

impl Key {
    /// The section: `cluster.nodes` for `cluster.nodes.id`.
    #[must_use]
    pub fn section(&self) -> &'static str {
        self.path.rsplit_once('.').map_or("", |(section, _)| section)
    }

    /// The name inside the section.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.path.rsplit_once('.').map_or(self.path, |(_, name)| name)
    }

    /// The variable that sets it: `ERLMCP_` and the path in capitals.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("ERLMCP_{}", self.path.replace('.', "_").to_uppercase())
    }

    /// The default as a TOML value; none if the key may be absent or must be given.
    #[must_use]
    pub fn default_value(&self) -> Option<Value> {
        let Fallback::Toml(text) = self.fallback else { return None };
        match text.parse() {
            Ok(value) => Some(value),
            Err(error) => unreachable!("the default of {} is not TOML: {error}", self.path),
        }
    }

    /// Reads the text of a variable or flag as the kind of this key. Invalid text stays text, so that
    /// [`Key::check`] can name it.
    #[must_use]
    pub fn parse(&self, text: &str) -> Value {
        let as_text = || Value::String(text.to_string());
        match self.kind {
            Kind::Int { .. } => text.parse().map_or_else(|_| as_text(), Value::Integer),
            Kind::Ratio => text.parse().map_or_else(|_| as_text(), Value::Float),
            Kind::Bool => text.parse().map_or_else(|_| as_text(), Value::Boolean),
            Kind::Texts => {
                let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
                Value::Array(parts.map(|part| Value::String(part.to_string())).collect())
            }
            Kind::Fixed(_) => text.parse().unwrap_or_else(|_| as_text()),
            _ => as_text(),
        }
    }

    /// Whether `value` is allowed.
    ///
    /// # Errors
    /// The values allowed, as the end of the sentence "it must be ...".
    pub fn check(&self, value: &Value) -> Result<(), String> {
        let fits = match (self.kind, value) {
            (Kind::Int { min, max }, Value::Integer(n)) => {
                if (min..=max).contains(n) {
                    return Ok(());
                }
                return Err(match self.kind {
                    Kind::Int { .. } => format!("between {min} and {max}"),
                    _ => self.kind.to_string(),
                });
            }
            (Kind::Ratio, Value::Float(part)) => (0.0..=1.0).contains(part),
            (Kind::Bool, Value::Boolean(_)) => true,
            (Kind::Text { empty }, Value::String(text)) => is_text(text) && (empty || !text.is_empty()),
            (Kind::Name, Value::String(text)) => is_name(text),
            (Kind::OneOf(words), Value::String(text)) => words.contains(&text.as_str()),
            (Kind::Listen, Value::String(text)) => {
                text == "auto" || text == "off" || text.parse::<SocketAddr>().is_ok()
            }
            (Kind::Address { auto }, Value::String(text)) => auto && text == "auto" || is_host_and_port(text),
            (Kind::Texts, Value::Array(parts)) => parts.iter().all(|part| part.as_str().is_some_and(is_text)),
            (Kind::TextMap, Value::Table(map)) => map.values().all(|part| part.as_str().is_some_and(is_text)),
            _ => false,
        };
        if fits { Ok(()) } else { Err(self.kind.to_string()) }
    }
}

impl Kind {
    /// The whole numbers of `range`.
    pub(super) const fn range(range: RangeInclusive<i64>) -> Kind {
        Kind::Int { min: *range.start(), max: *range.end() }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Int { min, max } => write!(f, "a whole number between {min} and {max}"),
            Kind::Ratio => write!(f, "a number from 0.0 to 1.0"),
            Kind::Bool => write!(f, "true or false"),
            Kind::Text { empty: true } => write!(f, "text of at most {TEXT_BYTES_MAX} bytes"),
            Kind::Text { empty: false } => write!(f, "text of 1 to {TEXT_BYTES_MAX} bytes"),
            Kind::Name => write!(f, "1 to {NAME_CHARS_MAX} letters, digits, '-', '_' or '.'"),
            Kind::OneOf(words) => write!(f, "one of \"{}\"", words.join("\", \"")),
            Kind::Listen => write!(f, "\"auto\", \"off\" or an address such as \"127.0.0.1:8080\""),
            Kind::Address { auto: true } => write!(f, "\"auto\" or HOST:PORT such as \"10.0.0.7:9200\""),
            Kind::Address { auto: false } => write!(f, "HOST:PORT such as \"10.0.0.7:9200\""),
            Kind::Texts => write!(f, "a list of texts"),
            Kind::TextMap => write!(f, "a table of texts"),
            Kind::Fixed(value) => write!(f, "removed, because its value is fixed at {value}"),
        }
    }
}

fn is_text(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && !text.contains('\0')
}

fn is_name(text: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (1..=NAME_CHARS_MAX).contains(&text.len()) && text.chars().all(allowed)
}

/// HOST:PORT with a name, an IPv4 address, or an IPv6 address in brackets.
fn is_host_and_port(text: &str) -> bool {
    if text.parse::<SocketAddr>().is_ok_and(|address| address.port() != 0) {
        return true;
    }
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (1..=253).contains(&host.len()) && host.chars().all(allowed) && port.parse::<u16>().is_ok_and(|p| p != 0)
}

#[cfg(test)]
mod tests {
    use super::super::sections::find;
    use super::*;

    fn key(path: &str) -> &'static Key {
        find(path).unwrap()
    }

    #[test]
    fn a_number_is_allowed_at_both_ends_and_refused_one_beyond() {
        for (n, is_fine) in [(0, false), (1, true), (1_000_000, true), (1_000_001, false)] {
            assert_eq!(key("connections.per_node").check(&Value::Integer(n)).is_ok(), is_fine, "{n}");
        }
        assert_eq!(
            key("connections.per_node").check(&Value::Integer(0)),
            Err("between 1 and 1000000".to_string())
        );
    }

    #[test]
    fn a_text_in_place_of_a_number_is_reported() {
        let key = key("connections.per_node");
        let wanted = key.check(&key.parse("many"));
        assert_eq!(wanted, Err("a whole number between 1 and 1000000".to_string()));
    }

    #[test]
    fn addresses_to_listen_on_are_numbers_and_those_to_reach_may_be_names() {
        let (listen, reach) = (key("http.listen"), key("peer.advertise"));
        for (text, can_listen, can_reach) in [
            ("auto", true, true),
            ("off", true, false),
            ("127.0.0.1:80", true, true),
            ("[::1]:80", true, true),
            ("node-1:9200", false, true),
            ("node-1", false, false),
            ("node-1:0", false, false),
            ("no de:9200", false, false),
            (":9200", false, false),
        ] {
            assert_eq!(listen.check(&listen.parse(text)).is_ok(), can_listen, "listen {text}");
            assert_eq!(reach.check(&reach.parse(text)).is_ok(), can_reach, "reach {text}");
        }
    }

    #[test]
    fn a_list_from_a_variable_is_split_at_commas() {
        let key = key("http.allowed_hosts");
        assert_eq!(key.parse("a, b,,c").as_array().map(Vec::len), Some(3));
    }
}
