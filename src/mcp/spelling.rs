//! One reading of a message: a member by which the node decides, or which it replaces, has one spelling.
//!
//! JSON readers differ. Go, .NET and Java can ignore case, readers in C end a name at U+0000, and Python's
//! and protobuf's take `task_id` for `taskId`. With `{"name":"echo","Name":"delete_all"}` the node would
//! check one tool and the upstream run another (CVE-2026-27896), so such a message is refused.

use smallvec::SmallVec;

use super::raw_json::BorrowedObject;
use super::{Meta, RELATED_TASK, RawObject, RpcError, TASKS_EXTENSION};

/// The members that the node reads in one object, each with those that it reads in its value.
pub(super) struct Members(&'static [(&'static str, Option<&'static Members>)]);

/// A whole message. Its params are checked apart, because they are read already.
pub(super) const ENVELOPE: Members = Members(&[
    ("jsonrpc", None),
    ("id", None),
    ("method", None),
    ("params", None),
    ("result", None),
    ("error", None),
]);

/// Params of any method.
const PARAMS: Members = Members(&[
    ("name", None),
    ("arguments", None),
    ("_meta", Some(&META)),
    ("uri", None),
    ("cursor", None),
    ("context", None),
    ("ref", Some(&Members(&[("type", None), ("name", None), ("uri", None)]))),
    ("task", None),
    ("taskId", None),
    ("requestState", None),
    ("inputResponses", None),
    ("level", None),
    ("notifications", Some(&LISTEN_FILTER)),
    ("protocolVersion", None),
    ("capabilities", Some(&CAPABILITIES)),
    ("clientInfo", None),
    ("requestId", None),
    ("progressToken", None),
]);

const META: Members = Members(&[
    ("io.modelcontextprotocol/protocolVersion", None),
    ("io.modelcontextprotocol/clientCapabilities", Some(&CAPABILITIES)),
    ("io.modelcontextprotocol/clientInfo", None),
    ("io.modelcontextprotocol/logLevel", None),
    (RELATED_TASK, Some(&Members(&[("taskId", None)]))),
    ("progressToken", None),
    ("traceparent", None),
    ("tracestate", None),
]);

const CAPABILITIES: Members = Members(&[
    ("elicitation", Some(&Members(&[("form", None), ("url", None)]))),
    ("sampling", None),
    ("roots", None),
    ("extensions", Some(&Members(&[(TASKS_EXTENSION, None)]))),
]);

const LISTEN_FILTER: Members = Members(&[
    ("toolsListChanged", None),
    ("promptsListChanged", None),
    ("resourcesListChanged", None),
    ("resourceSubscriptions", None),
    ("taskIds", None),
]);

/// The letters of `name` as the most lenient reader compares them.
fn folded(name: &str) -> impl Iterator<Item = char> {
    let letters = name.chars().take_while(|letter| *letter != '\0');
    letters.filter(|letter| !matches!(letter, '_' | '-')).map(|letter| match letter {
        _ if letter.is_ascii() => letter.to_ascii_lowercase(),
        // By way of its capital, the long s becomes s and the dotless i becomes i.
        _ => letter.to_uppercase().flat_map(char::to_lowercase).next().unwrap_or(letter),
    })
}

/// Whether some JSON reader takes the names for the same member.
pub(super) fn are_alike(one: &str, other: &str) -> bool {
    folded(one).eq(folded(other))
}

/// -32602: the member `found` of the object at `path` could be taken for `known`.
pub(super) fn second_spelling(path: &str, found: &str, known: &str) -> RpcError {
    let found: String = found.chars().take(2 * NAME_CHARS_MAX).collect();
    let text =
        format!("{path} has the member {found:?}, which some servers take for {known:?}; use only {known:?}");
    RpcError::invalid_params(text).with_status(400)
}

/// More letters than any name in the tables has.
const NAME_CHARS_MAX: usize = 64;

/// Checks the `params` of a client's message. `meta` is their `_meta`, if it was read before.
///
/// # Errors
/// -32602 under 400 that names the member.
pub(super) fn check_params(params: &RawObject, meta: Option<&Meta>) -> Result<(), RpcError> {
    for (name, value) in params.iter() {
        match meta.filter(|meta| name == "_meta" && !meta.has_others) {
            // The usual case needs no second scan.
            Some(meta) => {
                if let Some(capabilities) = &meta.client_capabilities {
                    CAPABILITIES.check_value(&|| "clientCapabilities".to_owned(), capabilities.get())?;
                }
            }
            None => PARAMS.check_member(&|| "params".to_owned(), name, value.get())?,
        }
    }
    Ok(())
}

impl Members {
    /// Checks one member of an object with these members, whose name is `path`.
    pub(super) fn check_member(
        &self,
        path: &dyn Fn() -> String,
        name: &str,
        json: &str,
    ) -> Result<(), RpcError> {
        if let Some((_, inner)) = self.0.iter().find(|(known, _)| *known == name) {
            return inner.map_or(Ok(()), |inner| inner.check_value(&|| format!("{}.{name}", path()), json));
        }
        // Python clients that do not apply aliases write this for an absent `_meta`.
        if (name, json) == ("meta", "null") {
            return Ok(());
        }
        let letters: SmallVec<[char; NAME_CHARS_MAX]> = folded(name).take(NAME_CHARS_MAX).collect();
        match self.0.iter().find(|(known, _)| folded(known).eq(letters.iter().copied())) {
            Some((known, _)) => Err(second_spelling(&path(), name, known)),
            None => Ok(()),
        }
    }

    /// Checks the members of `json`. The code that uses a value checks its type.
    fn check_value(&self, path: &dyn Fn() -> String, json: &str) -> Result<(), RpcError> {
        if !json.starts_with('{') || json == "{}" {
            return Ok(());
        }
        let members = BorrowedObject::of(json)
            .map_err(|error| RpcError::invalid_params(format!("{}: {error}", path())).with_status(400))?;
        members.0.iter().try_for_each(|(name, json)| self.check_member(path, name, json))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::parse_from_client;

    /// Other spellings of `name`, as they stand in JSON text.
    fn spellings(name: &str) -> Vec<String> {
        let snake: String = name
            .chars()
            .flat_map(|c| c.is_uppercase().then_some('_').into_iter().chain(c.to_lowercase()))
            .collect();
        let others = [("s", "ſ"), ("k", "\u{212a}"), ("i", "ı"), ("i", "İ"), ("_", ""), ("e", "\\u0045")];
        let others = others.map(|(from, to)| name.replacen(from, to, 1));
        let all = [name.to_uppercase(), format!("{name}\\u0000x"), snake].into_iter().chain(others);
        all.filter(|other| other != name).collect()
    }

    /// Calls `test` with each member below `members`, and the text before and after it.
    fn each(members: &Members, before: &str, after: &str, test: &impl Fn(&str, &str, &str)) {
        for (name, inner) in members.0 {
            test(before, name, after);
            if let Some(inner) = inner {
                each(inner, &format!("{before}\"{name}\":{{"), &format!("}}{after}"), test);
            }
        }
    }

    #[test]
    fn a_second_spelling_of_any_member_is_refused_at_every_level_with_both_names() {
        let test = |before: &str, name: &str, after: &str| {
            for other in spellings(name) {
                let text = format!("{before}\"{other}\":\"x\"{after}");
                let (_, error) = parse_from_client(text.clone().into()).expect_err(&text);
                assert!(
                    error.code == -32602 && error.message.contains(&format!("{name:?}")),
                    "{text}: {error:?}"
                );
            }
        };
        for id in ["\"id\":1,", ""] {
            let head = format!(r#"{{"jsonrpc":"2.0",{id}"method":"tools/call","#);
            each(&ENVELOPE, &head, "}", &test);
            each(&PARAMS, &format!("{head}\"params\":{{"), "}}", &test);
        }
    }

    #[test]
    fn other_members_and_the_arguments_of_a_tool_are_free() {
        let params = r#"{"n\u0061me":"a","names":1,"meta":null,"arguments":{"name":1,"Name":2,"name":3},
            "_meta":{"Name":1,"x/progressToken":2}}"#;
        let text = format!(r#"{{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{params}}}"#);
        parse_from_client(text.into()).unwrap();
    }

    #[test]
    fn a_repeated_member_is_refused_in_nested_and_in_large_objects() {
        let many: String = (0..500).map(|n| format!("\"k{n}\":1,")).collect();
        for params in [r#"{"ref":{"name":"a","name":"b"}}"#.to_owned(), format!(r#"{{{many}"k499":1}}"#)] {
            let text = format!(r#"{{"jsonrpc":"2.0","id":1,"method":"x","params":{params}}}"#);
            let (_, error) = parse_from_client(text.into()).unwrap_err();
            assert!(error.code == -32602 && error.message.contains("duplicate key"), "{error:?}");
        }
    }
}
