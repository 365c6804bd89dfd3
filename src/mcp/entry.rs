//! Shape that clients require of the entries of a list.
//!
//! Official SDKs validate a response as a whole, so one invalid entry would hide all others. This module
//! checks members that the protocol defines, by the strictest reading of all revisions. It repairs a value
//! with an obvious meaning, removes an invalid optional member, and drops an entry only if a required member
//! is missing. Members that no revision defines stay unchanged.

use serde_json::json;

use super::{ListKind, RawJson, RawObject, raw};

/// Shape of a value.
enum Shape {
    Text,
    Flag,
    Number,
    /// One of these texts.
    Word(&'static [&'static str]),
    /// Members that have a shape of their own; others are free.
    Object(&'static [Rule]),
    /// Elements of one shape; those that do not fit are left out.
    List(&'static Shape),
    /// Text that begins with a scheme.
    Uri,
    /// JSON Schema of an object.
    ObjectSchema,
    /// Any JSON Schema that is an object.
    Schema,
    /// Members that are JSON Schemas.
    Schemas,
}

/// Shape of one member.
struct Rule {
    member: &'static str,
    shape: Shape,
    is_required: bool,
}

const fn needs(member: &'static str, shape: Shape) -> Rule {
    Rule { member, shape, is_required: true }
}

const fn may(member: &'static str, shape: Shape) -> Rule {
    Rule { member, shape, is_required: false }
}

const TITLE: Rule = may("title", Shape::Text);
const DESCRIPTION: Rule = may("description", Shape::Text);
const MIME_TYPE: Rule = may("mimeType", Shape::Text);
const META: Rule = may("_meta", Shape::Object(&[]));
const ICONS: Rule = may(
    "icons",
    Shape::List(&Shape::Object(&[
        needs("src", Shape::Text),
        MIME_TYPE,
        may("sizes", Shape::List(&Shape::Text)),
        may("theme", Shape::Word(&["light", "dark"])),
    ])),
);
const ANNOTATIONS: Rule = may(
    "annotations",
    Shape::Object(&[
        may("audience", Shape::List(&Shape::Word(&["user", "assistant"]))),
        may("priority", Shape::Number),
        may("lastModified", Shape::Text),
    ]),
);

const TOOL: &[Rule] = &[
    needs("name", Shape::Text),
    needs("inputSchema", Shape::ObjectSchema),
    TITLE,
    DESCRIPTION,
    // For modern clients of anything, for others see `mend_for_legacy`.
    may("outputSchema", Shape::Schema),
    may(
        "annotations",
        Shape::Object(&[
            TITLE,
            may("readOnlyHint", Shape::Flag),
            may("destructiveHint", Shape::Flag),
            may("idempotentHint", Shape::Flag),
            may("openWorldHint", Shape::Flag),
        ]),
    ),
    may(
        "execution",
        Shape::Object(&[may("taskSupport", Shape::Word(&["forbidden", "optional", "required"]))]),
    ),
    ICONS,
    META,
];

const PROMPT: &[Rule] = &[
    needs("name", Shape::Text),
    TITLE,
    DESCRIPTION,
    may(
        "arguments",
        Shape::List(&Shape::Object(&[
            needs("name", Shape::Text),
            TITLE,
            DESCRIPTION,
            may("required", Shape::Flag),
        ])),
    ),
    ICONS,
    META,
];

const RESOURCE: &[Rule] = &[
    needs("uri", Shape::Uri),
    needs("name", Shape::Text),
    TITLE,
    DESCRIPTION,
    MIME_TYPE,
    may("size", Shape::Number),
    ANNOTATIONS,
    ICONS,
    META,
];

const TEMPLATE: &[Rule] = &[
    needs("uriTemplate", Shape::Text),
    needs("name", Shape::Text),
    TITLE,
    DESCRIPTION,
    MIME_TYPE,
    ANNOTATIONS,
    ICONS,
    META,
];

/// Makes `members` a valid entry of the list `kind` for every client. Returns whether anything changed.
///
/// # Errors
/// One line that names the member which cannot be mended.
pub(super) fn mend(kind: ListKind, members: &mut RawObject) -> Result<bool, String> {
    let (rules, is_completed) = match kind {
        ListKind::Tools => {
            (TOOL, complete(members, "inputSchema", || Some(raw(&json!({ "type": "object" })))))
        }
        ListKind::Prompts => (PROMPT, false),
        ListKind::Resources => (RESOURCE, complete_name(kind, members)),
        ListKind::Templates => (TEMPLATE, complete_name(kind, members)),
    };
    Ok(hold(members, rules)? || is_completed)
}

/// The key is a name as well.
fn complete_name(kind: ListKind, members: &mut RawObject) -> bool {
    let key = members.get(kind.key()).map(ToOwned::to_owned);
    complete(members, "name", || key)
}

/// Converts the `members` of a tool for legacy clients, for which every output is an object. Returns whether
/// anything changed.
pub(super) fn mend_for_legacy(members: &mut RawObject) -> bool {
    // Never an error: no member of the rule is required.
    hold(members, &[may("outputSchema", Shape::ObjectSchema)]).unwrap_or_default()
}

/// Sets `member` if it is missing or null.
fn complete(members: &mut RawObject, member: &str, value: impl FnOnce() -> Option<RawJson>) -> bool {
    if members.present(member).is_some() {
        return false;
    }
    value().map(|value| members.set(member, value)).is_some()
}

/// Checks `members` against `rules` and repairs them. Returns whether anything changed.
fn hold(members: &mut RawObject, rules: &[Rule]) -> Result<bool, String> {
    let mut is_changed = false;
    for Rule { member, shape, is_required } in rules {
        let Some(value) = members.get(member) else {
            if *is_required {
                return Err(format!("{member} is missing"));
            }
            continue;
        };
        match fit(value, shape) {
            Ok(None) => continue,
            Ok(Some(mended)) => members.set(member, mended),
            Err(reason) if *is_required => return Err(format!("{member} {reason}")),
            Err(_) => {
                members.remove(member);
            }
        }
        is_changed = true;
    }
    Ok(is_changed)
}

/// `None` if `value` has the shape, else the value that has it.
fn fit(value: &RawJson, shape: &Shape) -> Result<Option<RawJson>, String> {
    let text = || serde_json::from_str::<String>(value.get());
    let first = value.get().bytes().next().unwrap_or_default();
    let fits = |fits: bool, what: &str| if fits { Ok(None) } else { Err(format!("is not a valid {what}")) };
    match shape {
        Shape::Text => fits(text().is_ok(), "string"),
        Shape::Flag => fits(matches!(first, b't' | b'f'), "boolean"),
        Shape::Number => fits(matches!(first, b'-' | b'0'..=b'9'), "number"),
        Shape::Word(words) => fits(text().is_ok_and(|text| words.contains(&&*text)), "keyword"),
        Shape::Uri => fits(text().is_ok_and(|text| has_scheme(&text)), "URI with a scheme"),
        Shape::List(shape) if first == b'[' => fit_list(value, shape),
        Shape::List(_) => Err("is not a list".to_owned()),
        _ if first != b'{' && !is_empty_list(value) => Err("is not an object".to_owned()),
        Shape::Object(rules) => fit_object(value, |members| hold(members, rules)),
        Shape::Schema => Ok(with_objects(value)),
        Shape::ObjectSchema => {
            let mended = with_objects(value);
            let typed = fit_object(mended.as_ref().unwrap_or(value), |members| {
                let is_typed = complete(members, "type", || Some(raw("object")));
                Ok(hold(members, OBJECT_SCHEMA)? || is_typed)
            })?;
            Ok(typed.or(mended))
        }
        Shape::Schemas => fit_object(value, |members| Ok(fit_schemas(members))),
    }
}

const OBJECT_SCHEMA: &[Rule] = &[
    needs("type", Shape::Word(&["object"])),
    may("properties", Shape::Schemas),
    may("required", Shape::List(&Shape::Text)),
];

/// An object that cannot be read member by member (too many, or repeated keys) is forwarded as it is: clients
/// read it.
fn fit_object(
    value: &RawJson,
    mend: impl FnOnce(&mut RawObject) -> Result<bool, String>,
) -> Result<Option<RawJson>, String> {
    let Ok(mut members) = value.to_object() else { return Ok(None) };
    let is_mended = mend(&mut members)?;
    Ok((is_mended || is_empty_list(value)).then(|| members.to_raw()))
}

/// Whether this is `[]`, as PHP writes an empty object.
fn is_empty_list(value: &RawJson) -> bool {
    value.get() == "[]"
}

/// The schema with `{}` for `[]` wherever JSON Schema has an object; `None` if nothing changes.
fn with_objects(schema: &RawJson) -> Option<RawJson> {
    with_members(schema, |name, value| match name {
        "properties" | "patternProperties" | "$defs" | "definitions" | "dependentSchemas" => {
            with_members(value, |_, schema| with_objects(schema))
        }
        "items"
        | "additionalItems"
        | "additionalProperties"
        | "propertyNames"
        | "contains"
        | "not"
        | "if"
        | "then"
        | "else"
        | "unevaluatedItems"
        | "unevaluatedProperties" => with_objects(value),
        "allOf" | "anyOf" | "oneOf" | "prefixItems" => {
            let schemas: Vec<RawJson> = serde_json::from_str(value.get()).ok()?;
            let mended: Vec<Option<_>> = schemas.iter().map(with_objects).collect();
            let is_changed = mended.iter().any(Option::is_some);
            let all = mended.into_iter().zip(schemas).map(|(mended, schema)| mended.unwrap_or(schema));
            is_changed.then(|| raw(&all.collect::<Vec<_>>()))
        }
        _ => None,
    })
}

/// The object with what `mend` makes of its members; `None` if nothing changes.
fn with_members(object: &RawJson, mend: impl Fn(&str, &RawJson) -> Option<RawJson>) -> Option<RawJson> {
    if !object.get().contains("[]") {
        return None;
    }
    let mut members = object.to_object().ok()?;
    let mended: Vec<(String, RawJson)> =
        members.iter().filter_map(|(name, value)| Some((name.to_owned(), mend(name, value)?))).collect();
    let is_changed = !mended.is_empty() || is_empty_list(object);
    mended.into_iter().for_each(|(name, value)| members.set(&name, value));
    is_changed.then(|| members.to_raw())
}

fn fit_list(value: &RawJson, shape: &Shape) -> Result<Option<RawJson>, String> {
    let elements: Vec<RawJson> = serde_json::from_str(value.get()).map_err(|error| error.to_string())?;
    let mut is_changed = false;
    let mut fitting = Vec::with_capacity(elements.len());
    for element in elements {
        match fit(&element, shape) {
            Ok(None) => fitting.push(element),
            Ok(Some(mended)) => {
                is_changed = true;
                fitting.push(mended);
            }
            Err(_) => is_changed = true,
        }
    }
    Ok(is_changed.then(|| raw(&fitting)))
}

/// Clients take only objects for the schemas of properties, where JSON Schema has `true` and `false` too.
fn fit_schemas(members: &mut RawObject) -> bool {
    let odd: Vec<(String, Option<serde_json::Value>)> = members
        .iter()
        .filter(|(_, schema)| !schema.get().starts_with('{'))
        .map(|(name, schema)| {
            let same = match schema.get() {
                "true" => Some(json!({})),
                "false" => Some(json!({ "not": {} })),
                _ => None,
            };
            (name.to_owned(), same)
        })
        .collect();
    for (name, same) in &odd {
        match same {
            Some(same) => members.set(name, raw(same)),
            None => drop(members.remove(name)),
        }
    }
    !odd.is_empty()
}

/// Whether `uri` starts as RFC 3986, section 3.1, requires.
fn has_scheme(uri: &str) -> bool {
    let Some((scheme, _)) = uri.split_once(':') else { return false };
    scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::Item;

    /// The entry as clients get it, or the reason for dropping it.
    fn shown(kind: ListKind, entry: &str) -> Result<String, String> {
        let entry = RawJson::parse(entry.to_owned()).unwrap();
        let checked = Item::check(kind, &entry);
        assert_eq!(Item::read(kind, &entry).is_some(), checked.is_ok());
        checked.map(|item| item.raw.get().to_owned())
    }

    #[test]
    fn one_malformed_tool_took_the_whole_list_from_the_client() {
        const PLAIN: &str = r#"{"name":"t","inputSchema":{"type":"object"}}"#;
        for mended in [
            r#"{"name":"t"}"#,
            r#"{"name":"t","inputSchema":null}"#,
            r#"{"name":"t","inputSchema":{}}"#,
            r#"{"name":"t","inputSchema":[]}"#,
            r#"{"name":"t","inputSchema":{"type":null}}"#,
            r#"{"name":"t","inputSchema":{"type":"object"},"description":null,"annotations":7}"#,
            r#"{"name":"t","inputSchema":{"type":"object","properties":null,"required":"a"},"icons":7}"#,
        ] {
            assert_eq!(shown(ListKind::Tools, mended).as_deref(), Ok(PLAIN), "{mended}");
        }
        for (entry, reason) in [
            (r#"{"inputSchema":{"type":"object"}}"#, "name is missing"),
            (r#"{"name":7,"inputSchema":{"type":"object"}}"#, "name is not a valid string"),
            (r#"{"name":"t","inputSchema":7}"#, "\"t\": inputSchema is not an object"),
            (
                r#"{"name":"t","inputSchema":{"type":"array"}}"#,
                "\"t\": inputSchema type is not a valid keyword",
            ),
            ("7", "an object"),
        ] {
            let refused = shown(ListKind::Tools, entry).unwrap_err();
            assert!(refused.contains(reason), "{entry}: {refused}");
        }
    }

    #[test]
    fn empty_objects_of_a_schema_that_were_written_as_lists_are_objects_at_any_depth() {
        let tool = |empty: &str| {
            let inner = format!(r#"{{"type":"object","properties":{empty},"required":[],"default":[]}}"#);
            let schema = format!(
                r#"{{"type":"object","properties":{{"items":{empty},"b":{inner}}},"anyOf":[{empty},{inner}],
                    "$defs":{{"c":{{"items":{empty},"enum":[[]]}}}}}}"#
            );
            format!(r#"{{"name":"t","inputSchema":{schema},"outputSchema":{schema},"_meta":{empty}}}"#)
        };
        let strip = |text: String| text.replace([' ', '\n'], "");
        assert_eq!(shown(ListKind::Tools, &tool("[]")).map(strip), Ok(strip(tool("{}"))));
    }

    #[test]
    fn nested_members_are_checked_too() {
        let tool = r#"{"name":"t","inputSchema":{"type":"object","properties":{"a":true,"b":false,"c":{}}},
            "annotations":{"readOnlyHint":"yes","title":"T"},"icons":[{"src":"a:b"},{}]}"#;
        let properties = r#"{"a":{},"b":{"not":{}},"c":{}}"#;
        let schema = format!(r#"{{"type":"object","properties":{properties}}}"#);
        let others = r#""annotations":{"title":"T"},"icons":[{"src":"a:b"}]"#;
        let expected = format!(r#"{{"name":"t","inputSchema":{schema},{others}}}"#);
        assert_eq!(shown(ListKind::Tools, tool), Ok(expected));
        let prompt = r#"{"name":"p","arguments":[{"name":"a","required":null},{"description":"b"}]}"#;
        let expected = r#"{"name":"p","arguments":[{"name":"a"}]}"#;
        assert_eq!(shown(ListKind::Prompts, prompt).as_deref(), Ok(expected));
    }

    #[test]
    fn a_resource_without_a_name_is_named_by_its_uri_and_one_without_a_scheme_is_dropped() {
        let named = r#"{"uri":"a:b","name":"a:b"}"#;
        assert_eq!(shown(ListKind::Resources, r#"{"uri":"a:b"}"#).as_deref(), Ok(named));
        let named = r#"{"uriTemplate":"a:{b}","name":"a:{b}"}"#;
        assert_eq!(
            shown(ListKind::Templates, r#"{"uriTemplate":"a:{b}","name":null}"#).as_deref(),
            Ok(named)
        );
        for bad in [r#"{"uri":"notes.txt","name":"n"}"#, r#"{"uri":"a:b","name":7}"#, r#"{"name":"n"}"#] {
            assert!(shown(ListKind::Resources, bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn an_entry_that_fits_keeps_its_text() {
        for (kind, entry) in [
            (
                ListKind::Tools,
                r#"{ "new": [1.0, null], "name":"t", "title" : "T", "outputSchema": {"anyOf":[]},
                    "inputSchema":{"type":"object","properties":{"a":{"x":1.0}},"required":["a"]} }"#,
            ),
            (ListKind::Prompts, r#"{"name":"p",  "arguments":[ {"name":"a","required":true} ]}"#),
            (ListKind::Resources, r#"{"uri":"file:///a","name":"a", "size":3,"annotations":{"priority":1}}"#),
        ] {
            assert_eq!(shown(kind, entry).as_deref(), Ok(entry));
        }
    }
}
