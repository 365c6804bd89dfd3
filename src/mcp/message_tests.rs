//! Random messages are read and written again, and compared with what serde_json makes of their whole text.

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any};
use proptest::sample::{Index, select};
use proptest::{prop_oneof, proptest};
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::{
    DEPTH_MAX, Message, RawJson, code, encode_call, encode_modern_result, encode_notification, encode_result,
    parse, raw,
};

const SERVER_INFO: &str = "io.modelcontextprotocol/serverInfo";
/// Parts of strings, as they stand in JSON.
const PARTS: &[&str] = &[
    "a",
    "é",
    "😀",
    "\u{7f}",
    "{[",
    "]}",
    ",:",
    r#"\""#,
    r"\\",
    r"\/",
    r"\n",
    r"\u0000",
    r"\ud83d\ude00",
    "a long text without any escapes, for which the search takes more than eight words",
];
const SCALARS: &[&str] =
    &["null", "true", "false", "0", "-0", "12", "-1.50", "1e5", "2E-3", "123456789012345678901234567890"];
const NUMBER_IDS: &[&str] = &["0", "-7", "7.0", "18446744073709551616", "123456789012345678901234567890"];

/// Names and values of an object, as JSON.
type Pairs = Vec<(String, String)>;

fn one_of(texts: &'static [&'static str]) -> impl Strategy<Value = String> {
    select(texts).prop_map(str::to_owned)
}

fn blank() -> impl Strategy<Value = String> {
    one_of(&["", "", " ", "\r\n\t"])
}

fn string() -> impl Strategy<Value = String> {
    vec(select(PARTS), 0..5).prop_map(|parts| format!("\"{}\"", parts.concat()))
}

fn id() -> impl Strategy<Value = String> {
    prop_oneof![string(), one_of(NUMBER_IDS)]
}

/// Members with some of `names`, which may be repeated.
fn pairs(names: &'static [&str], value: impl Strategy<Value = String>) -> impl Strategy<Value = Pairs> {
    vec((prop_oneof![string(), one_of(names).prop_map(|name| format!("\"{name}\""))], value), 0..5)
}

fn object(pairs: &[(String, String)], blank: &str) -> String {
    let members: Vec<_> = pairs.iter().map(|(name, value)| ["", name, ":", value, ""].join(blank)).collect();
    format!("{{{}{blank}}}", members.join(","))
}

fn value() -> impl Strategy<Value = String> {
    prop_oneof![string(), one_of(SCALARS)].prop_recursive(4, 12, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(|items| format!("[{} ]", items.join(","))),
            (pairs(&[SERVER_INFO, "params"], inner), blank())
                .prop_map(|(pairs, blank)| object(&pairs, &blank)),
        ]
    })
}

/// A message with these members, beginning with any of them.
fn message(members: &[(&str, &str)], first: Index, blank: &str) -> String {
    let all = members.iter().chain(&[("jsonrpc", "\"2.0\"")]);
    let mut pairs: Pairs = all.map(|(name, value)| (format!("\"{name}\""), (*value).to_owned())).collect();
    pairs.rotate_left(first.index(members.len() + 1));
    ["", &object(&pairs, blank), ""].join(blank)
}

fn full(text: impl AsRef<[u8]>) -> Value {
    serde_json::from_slice(text.as_ref()).unwrap()
}

fn repeats_a_name(pairs: &Pairs) -> bool {
    full(object(pairs, "")).as_object().unwrap().len() < pairs.len()
}

/// The message as the node sends it on, or the code of its refusal.
fn passed_on(text: &str) -> Result<String, i64> {
    let bytes = match parse(text.to_owned()).map_err(|(_, error)| error.code)? {
        Message::Request(request) => encode_call(&request.id, &request.method, &request.params),
        Message::Notification(note) => encode_notification(&note.method, Some(&note.params.to_raw())),
        Message::Response(response) => encode_result(&response.id.unwrap(), &response.outcome.unwrap()),
    };
    Ok(String::from_utf8(bytes.into()).unwrap())
}

proptest! {
    #[test]
    fn damaged_text_is_json_exactly_if_serde_json_reads_it(
        text in value(),
        changes in vec((any::<Index>(), 0..2_usize, select(&b"\"\\{}[],:0-+.eu \n\x0c\x1f"[..])), 40),
    ) {
        for (at, removed, byte) in changes {
            let (mut bytes, at) = (text.clone().into_bytes(), at.index(text.len()));
            bytes.splice(at..at + removed, [byte]);
            for text in [&bytes[..], &bytes[..at]].into_iter().flat_map(str::from_utf8) {
                let is_json = serde_json::from_str::<IgnoredAny>(text).is_ok();
                assert_eq!(RawJson::parse(text).is_ok(), is_json, "{text}");
            }
        }
    }

    #[test]
    fn requests_and_notifications_keep_the_text_of_their_id_and_their_values(
        id in prop_oneof![Just(None), id().prop_map(Some)],
        method in string(),
        name in one_of(&["params", r"p\u0061rams"]),
        mut params in pairs(&["name", r"n\u0061me", "result"], value()),
        first: Index,
        blank in blank(),
    ) {
        params.push(("\"last\"".to_owned(), "1".to_owned()));
        let written = object(&params, &blank);
        let mut members = vec![("method", &*method), (&name, &written)];
        members.extend(id.as_deref().map(|id| ("id", id)));
        let text = message(&members, first, &blank);
        if repeats_a_name(&params) {
            assert_eq!(passed_on(&text), Err(code::INVALID_PARAMS));
        } else {
            let sent = passed_on(&text).unwrap();
            assert_eq!(full(&sent), full(&text));
            assert!(params.iter().map(|(_, value)| value).chain(&id).all(|part| sent.contains(part)));
        }
        members.push(("params", "{\"other\":1}"));
        assert_eq!(passed_on(&message(&members, first, &blank)), Err(code::INVALID_REQUEST));
    }

    #[test]
    fn results_and_errors_keep_their_text(id in id(), outcome in value(), first: Index, blank in blank()) {
        let sent = passed_on(&message(&[("id", &id), ("result", &outcome)], first, &blank));
        assert_eq!(sent, Ok(format!(r#"{{"jsonrpc":"2.0","id":{id},"result":{outcome}}}"#)));
        let error = format!(r#"{{"code":1,"message":"","data":{outcome}}}"#);
        let read = parse(message(&[("id", &id), ("error", &error)], first, &blank));
        let Ok(Message::Response(response)) = read else { panic!("{read:?}") };
        assert_eq!((response.id.unwrap().as_json(), response.outcome.unwrap_err().get()), (&*id, &*error));
    }

    #[test]
    fn a_modern_result_changes_only_in_its_type_and_its_server(
        name in one_of(&["result", r"r\u0065sult"]),
        mut result in pairs(&["resultType", "content"], value()),
        meta in prop_oneof![Just(None), pairs(&[SERVER_INFO], value()).prop_map(Some)],
        first: Index,
        blank in blank(),
    ) {
        if let Some(meta) = &meta {
            let member = (r#""\u005fmeta""#.to_owned(), object(meta, &blank));
            result.insert(first.index(result.len() + 1), member);
        }
        let text = message(&[("id", "1"), (&name, &object(&result, &blank))], first, &blank);
        let mut wanted = full(&text);
        if !repeats_a_name(&result) {
            wanted["result"].as_object_mut().unwrap().entry("resultType").or_insert(json!("complete"));
            if meta.as_ref().is_some_and(repeats_a_name) {
                wanted["result"]["_meta"] = json!({});
            }
            wanted["result"]["_meta"][SERVER_INFO] = json!("ours");
        }
        let Ok(Message::Response(read)) = parse(text) else { panic!("not a response") };
        let sent = encode_modern_result(&read.id.unwrap(), &read.outcome.unwrap(), &raw("ours"));
        assert_eq!(full(sent), wanted);
    }
}

#[test]
fn the_deepest_messages_and_those_of_five_megabytes_pass_unchanged_in_both_directions() {
    let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    let long = format!("\"{}\"", PARTS.concat().repeat(5_000_000 / PARTS.concat().len() + 1));
    for start in [r#""id":1,"method":"x","params""#, r#""method":"x","params""#, r#""id":1,"result""#] {
        let with = |value: &str| format!(r#"{{"jsonrpc":"2.0",{start}:{{"a":{value}}}}}"#);
        for text in [with(&long), with(&nested(DEPTH_MAX - 2))] {
            assert!(passed_on(&text) == Ok(text));
        }
        for depth in [DEPTH_MAX - 1, 1_000_000] {
            assert_eq!(passed_on(&with(&nested(depth))), Err(code::PARSE));
        }
    }
}
