//! Conditions of a rule on the arguments of a tool.

use std::fmt;

use toml::Value;

use crate::mcp::{NamePattern, RawObject, RpcError, text_argument};

/// The values that one argument may have. It must be present, and a string.
#[derive(Debug)]
pub(super) struct Condition {
    argument: String,
    values: Values,
}

#[derive(Debug)]
enum Values {
    /// One of these patterns matches it.
    OneOf(Vec<NamePattern>),
    /// It is this path, or a path below it.
    Under(String),
}

impl Condition {
    /// From `argument = value` in a roles file.
    ///
    /// # Errors
    /// The forms that `value` may have.
    pub(super) fn read(argument: &str, value: &Value) -> Result<Condition, String> {
        let values = match value {
            Value::Array(all) if !all.is_empty() => all
                .iter()
                .map(|one| one.as_str().map(NamePattern::new))
                .collect::<Option<_>>()
                .map(Values::OneOf),
            Value::Table(one) if one.len() == 1 => {
                let path = one
                    .get("under")
                    .and_then(Value::as_str)
                    .filter(|path| !path.is_empty() && is_plain(path));
                path.map(|path| Values::Under(path.to_owned()))
            }
            _ => None,
        };
        let values = values.ok_or_else(|| {
            format!(
                "arguments.{argument} is {value}; it must be a list of texts such as [\"acme\", \"acme-*\"], or \
                 {{ under = \"PATH\" }} with a path that has no \"..\", \"%\" or \"\\\""
            )
        })?;
        Ok(Condition { argument: argument.to_owned(), values })
    }

    /// Whether the call with these `params` meets it.
    ///
    /// # Errors
    /// -32602 if two JSON readers could find different values.
    pub(super) fn is_met(&self, params: &RawObject) -> Result<bool, RpcError> {
        Ok(text_argument(params, &self.argument)?.is_some_and(|text| match &self.values {
            Values::OneOf(patterns) => {
                !text.contains(char::is_control) && patterns.iter().any(|one| one.matches_text(&text))
            }
            Values::Under(path) => {
                let rest = text.strip_prefix(path.trim_end_matches('/'));
                !text.is_empty()
                    && is_plain(&text)
                    && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
        }))
    }
}

/// Whether all servers read `path` alike, and it cannot lead upwards.
fn is_plain(path: &str) -> bool {
    !path.contains(['%', '\\'])
        && !path.contains(char::is_control)
        && path.split('/').all(|segment| segment.trim() != "..")
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.values {
            Values::OneOf(patterns) => {
                let written: Vec<&str> = patterns.iter().map(NamePattern::as_written).collect();
                write!(f, "{} is one of {written:?}", self.argument)
            }
            Values::Under(path) => write!(f, "{} is a path under {path:?}", self.argument),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_met(condition: &str, arguments: &str) -> Result<bool, i64> {
        let condition = Condition::read("path", &condition.parse().unwrap()).unwrap();
        let params = RawObject::parse(&format!(r#"{{"arguments":{arguments}}}"#)).unwrap();
        condition.is_met(&params).map_err(|error| error.code)
    }

    #[test]
    fn under_compares_whole_segments_and_refuses_what_servers_read_differently() {
        let is_under = |path: &str| is_met(r#"{ under = "reports/" }"#, &format!(r#"{{"path":{path}}}"#));
        for path in [r#""reports/a""#, r#""reports""#, r#""reports/a..b/c""#, r#""reports\/a""#] {
            assert_eq!(is_under(path), Ok(true), "{path}");
        }
        let others =
            [r#""reports-old/a""#, r#""reports/../a""#, r#""reports/%2e%2e/a""#, r#""reports/..\\a""#];
        let more =
            [r#""reports/\u002e./a""#, r#""reports/a\u0000""#, r#""/reports/a""#, r#"["reports/a"]"#, "null"];
        let controls = [r#""reports/.\t./a""#, r#""reports/a\n/etc/passwd""#];
        for path in others.into_iter().chain(more).chain(controls) {
            assert_eq!(is_under(path), Ok(false), "{path}");
        }
        assert_eq!(is_met(r#"{ under = "reports" }"#, "{}"), Ok(false));
    }

    #[test]
    fn an_argument_with_two_readings_is_refused() {
        assert_eq!(is_met(r#"["a", "b-*"]"#, r#"{"path":"b-1"}"#), Ok(true));
        assert_eq!(is_met(r#"["1"]"#, r#"{"path":1}"#), Ok(false));
        for other in ["Path", "path", "p_ath", "path\\u0000x"] {
            assert_eq!(
                is_met(r#"["a"]"#, &format!(r#"{{"path":"a","{other}":"b"}}"#)),
                Err(-32602),
                "{other}"
            );
        }
    }
}
