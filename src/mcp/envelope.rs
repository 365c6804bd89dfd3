//! One JSON-RPC message: the envelope is read, the rest stays raw.

use std::borrow::Cow;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use bytestring::ByteString;
use serde::Deserialize as _;
use serde_json::value::RawValue;

use super::raw_json::{BorrowedObject, text_of};
use super::scan::{DEPTH_MAX, MemberRanges, UPSTREAM_DEPTH_MAX, scan};
use super::spelling::{ENVELOPE, check_params};
use super::{Id, Meta, Method, RawJson, RawObject, RpcError};
use crate::memory::Charge;

/// Members of a request's params that may be absent.
const OPTIONAL: [&str; 7] =
    ["_meta", "arguments", "context", "cursor", "inputResponses", "requestState", "task"];

/// An empty `_meta` as PHP writes it.
const META_AS_LIST: &str = "\"_meta\":[]";
/// Members of a result that hold objects of the protocol, or lists of them. Each may have a `_meta`.
const NESTED: [&str; 11] = [
    "content",
    "contents",
    "messages",
    "prompts",
    "resource",
    "resourceTemplates",
    "resources",
    "roots",
    "task",
    "tasks",
    "tools",
];
/// Levels of such objects: a message has content, which has a resource.
const NESTED_DEPTH: usize = 3;

/// A message in either direction.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly every message is a request")]
pub enum Message {
    /// Expects a response.
    Request(Request),
    /// Expects no response.
    Notification(Notification),
    /// Responds to a request of the node.
    Response(Response),
}

impl Message {
    /// Its id, if it is a request.
    #[must_use]
    pub fn request_id(&self) -> Option<&Id> {
        match self {
            Message::Request(request) => Some(&request.id),
            Message::Notification(_) | Message::Response(_) => None,
        }
    }
}

/// A request: `method` with an id.
#[derive(Clone, Debug)]
pub struct Request {
    /// The client's id, raw.
    pub id: Id,
    /// The method, known or not.
    pub method: Method,
    /// The members of `params`, raw; empty if there were none.
    pub params: RawObject,
    /// Content of `params._meta`.
    pub meta: Meta,
}

impl Request {
    /// Hash of its method and params, by which it is recognised if it is sent again.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.method.hash(&mut hasher);
        self.params.iter().for_each(|(key, value)| (key, value.get()).hash(&mut hasher));
        hasher.finish()
    }

    /// Name of its span: the method with the tool or prompt. Resources are too many.
    #[must_use]
    pub fn span_name(&self) -> String {
        let method = self.method.as_str();
        match (&self.method, self.params.text("name")) {
            (Method::ToolsCall | Method::PromptsGet, Some(name)) => [method, " ", &name].concat(),
            _ => method.to_owned(),
        }
    }
}

/// A notification: `method` without an id.
#[derive(Clone, Debug)]
pub struct Notification {
    /// The method, known or not.
    pub method: Method,
    /// The members of `params`, raw; empty if there were none.
    pub params: RawObject,
    /// The memory of a client's notification, as for a request.
    pub charge: Option<Arc<Charge>>,
}

impl Notification {
    /// The request that it cancels, if it does.
    #[must_use]
    pub fn cancelled(&self) -> Option<Id> {
        let is_cancelled = self.method == Method::Cancelled;
        self.params.get("requestId").filter(|_| is_cancelled).and_then(Id::from_raw)
    }
}

/// A response to a request of the node.
#[derive(Clone, Debug)]
pub struct Response {
    /// The id that we gave; `None` for an error without one.
    pub id: Option<Id>,
    /// `result` or `error`, raw.
    pub outcome: Result<RawJson, RawJson>,
}

/// Reads one message in one pass. Its params or its result are ranges of `frame`.
///
/// Checks UTF-8, depth, repeated keys in the envelope, `params` and `_meta`. A batch (an array) is refused:
/// a transport takes those apart that a revision allows.
///
/// # Errors
/// The error and, where it could still be read, the id for the response.
pub fn parse(frame: impl Into<Bytes>) -> Result<Message, (Option<Id>, RpcError)> {
    read(frame.into(), false, DEPTH_MAX)
}

/// Reads one message of an upstream, which may be nested more deeply.
///
/// # Errors
/// Those of [`parse`].
pub fn parse_from_upstream(frame: Bytes) -> Result<Message, (Option<Id>, RpcError)> {
    read(frame, false, UPSTREAM_DEPTH_MAX)
}

/// Reads one message of a client, which must have only one reading for all JSON readers.
///
/// # Errors
/// Those of [`parse`]; -32602 for a second spelling of a member that the node reads or replaces.
pub fn parse_from_client(frame: Bytes) -> Result<Message, (Option<Id>, RpcError)> {
    read(frame, true, DEPTH_MAX)
}

fn read(frame: Bytes, is_of_client: bool, depth_max: usize) -> Result<Message, (Option<Id>, RpcError)> {
    let text = utf8(frame).map_err(|failure| (None, failure))?;
    let trimmed = text.trim_ascii();
    if trimmed.starts_with('[') {
        return Err((None, RpcError::invalid_request("a batch is not accepted; send one message at a time")));
    }
    let (mut outer, mut params, mut result) = (MemberRanges::new(), None, None);
    let scanned = scan(&text, depth_max, |scanner| {
        scanner.members(&mut outer, |scanner, name| match name {
            b"\"params\"" => scanner.members(params.get_or_insert_default(), |scanner, _| scanner.value()),
            b"\"result\"" => scanner.members(result.get_or_insert_default(), |scanner, _| scanner.value()),
            _ => scanner.value(),
        })
    });
    scanned.map_err(|error| (None, RpcError::parse(error.to_string())))?;
    if !trimmed.starts_with('{') {
        return Err((None, RpcError::invalid_request("a message is a JSON object")));
    }
    let whole = RawJson::checked(text.slice_ref(trimmed));
    let envelope = BorrowedObject::at(whole.get(), &outer)
        .map_err(|error| (None, RpcError::invalid_request(error.to_string())))?;
    let id = || envelope.get("id").and_then(Id::from_json);
    if is_of_client {
        let check = |(name, json): &(Cow<'_, str>, &str)| {
            ENVELOPE.check_member(&|| "the message".to_owned(), name, json)
        };
        envelope.0.iter().try_for_each(check).map_err(|failure| (id(), failure))?;
    }
    let message = match envelope.present("method") {
        _ if envelope.get("jsonrpc").and_then(text_of).as_deref() != Some("2.0") => {
            Err(RpcError::invalid_request("\"jsonrpc\" must be \"2.0\""))
        }
        Some(method) => read_call(&whole, &envelope, method, params.as_ref(), id()),
        None => read_response(&whole, &envelope, result.as_ref(), id()),
    };
    let checked = match &message {
        Ok(Message::Request(request)) if is_of_client => check_params(&request.params, Some(&request.meta)),
        Ok(Message::Notification(notification)) if is_of_client => check_params(&notification.params, None),
        _ => Ok(()),
    };
    checked.map_err(|failure| (id(), failure))?;
    message.map_err(|failure| (id(), failure))
}

/// Copies of the first messages of a batch, not read yet: up to one more than `max`.
///
/// # Errors
/// -32700 if `frame` is not a JSON array.
pub fn split_batch(frame: Bytes, max: usize) -> Result<Vec<Bytes>, RpcError> {
    let batch = RawJson::parse(utf8(frame)?).map_err(|error| RpcError::parse(error.to_string()))?;
    let messages = batch.elements(max).ok_or_else(|| RpcError::parse("a batch is an array"))?;
    Ok(messages.iter().map(|message| message.detached().into_bytes()).collect())
}

/// The text without the byte order mark that some writers begin with (RFC 8259, section 8.1).
fn utf8(mut frame: Bytes) -> Result<ByteString, RpcError> {
    const MARK: &[u8] = "\u{feff}".as_bytes();
    if frame.starts_with(MARK) {
        frame.advance(MARK.len());
    }
    ByteString::try_from(frame)
        .map_err(|error| RpcError::parse(format!("not UTF-8 at byte {}", error.valid_up_to())))
}

/// Reads a request or a notification. `ranges` are those of its params, unless that name has escapes.
fn read_call(
    whole: &RawJson,
    envelope: &BorrowedObject<'_>,
    method: &str,
    ranges: Option<&MemberRanges>,
    id: Option<Id>,
) -> Result<Message, RpcError> {
    let method = text_of(method).ok_or_else(|| RpcError::invalid_request("\"method\" must be a string"))?;
    let method = Method::from(&*method);
    let params = envelope.present("params").unwrap_or("{}");
    let params =
        ranges.map_or_else(|| BorrowedObject::of(params), |ranges| BorrowedObject::at(params, ranges));
    let mut params = match &params {
        Ok(params) => RawObject::within(whole, params),
        Err(error) => return Err(RpcError::invalid_params(format!("params: {error}")).with_status(400)),
    };
    match (envelope.get("id"), id) {
        (None, _) => Ok(Message::Notification(Notification { method, params, charge: None })),
        (Some("null"), None) if method.is_notification() => {
            Ok(Message::Notification(Notification { method, params, charge: None }))
        }
        (Some(_), None) => {
            Err(RpcError::invalid_request("\"id\" must be a string or an integer of at most 1024 bytes"))
        }
        (Some(_), Some(id)) => {
            mend_optional(&mut params);
            let meta = Meta::read(&params)?;
            Ok(Message::Request(Request { id, method, params, meta }))
        }
    }
}

/// Removes optional members that are null from the params of a request, because servers reject them, and
/// writes empty objects as such. Unknown members stay, because null and `[]` may have a meaning there.
fn mend_optional(params: &mut RawObject) {
    if params.iter().all(|(_, value)| !matches!(value.get(), "null" | "[]")) {
        return;
    }
    for member in OPTIONAL {
        match params.get(member).map(RawJson::get) {
            Some("null") => drop(params.remove(member)),
            Some("[]") => params.set(member, RawObject::new().to_raw()),
            _ => {}
        }
    }
}

/// The result, which is an object, where PHP has written empty objects as `[]`. The data of tools and users
/// stays as it is.
fn with_objects(result: RawJson) -> RawJson {
    let text = result.get();
    if text == "[]" {
        return RawObject::new().to_raw();
    }
    if !text.contains(META_AS_LIST) {
        return result;
    }
    let mut mended = text.to_owned();
    find_meta_lists(text, NESTED_DEPTH, &mut |list| {
        let at = list.as_ptr().addr() - text.as_ptr().addr();
        mended.replace_range(at..at + list.len(), "{}");
    });
    RawJson::checked(mended)
}

/// Passes each `_meta` that is `[]` to `found`, as a slice of `json`: that of this object of the protocol,
/// and those of the objects that are up to `depth` levels below it.
fn find_meta_lists(json: &str, depth: usize, found: &mut impl FnMut(&str)) {
    let object = json.contains(META_AS_LIST).then(|| BorrowedObject::of(json));
    let Some(Ok(object)) = object else { return };
    object.get("_meta").filter(|meta| *meta == "[]").into_iter().for_each(&mut *found);
    // Beside `action`, `content` is the input of a user.
    if depth == 0 || object.get("action").is_some() {
        return;
    }
    for nested in NESTED.iter().filter_map(|name| object.get(name)) {
        let Some(mut rest) = nested.strip_prefix('[') else {
            find_meta_lists(nested, depth - 1, found);
            continue;
        };
        while let Ok(item) = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(rest)) {
            find_meta_lists(item.get(), depth - 1, found);
            let after = rest.trim_ascii_start()[item.get().len()..].trim_ascii_start();
            rest = after.strip_prefix(',').unwrap_or_default();
        }
    }
}

/// Reads a response. `ranges` are those of its result, unless that name has escapes.
fn read_response(
    whole: &RawJson,
    envelope: &BorrowedObject<'_>,
    ranges: Option<&MemberRanges>,
    id: Option<Id>,
) -> Result<Message, RpcError> {
    // A result may be null; a null error beside it counts as absent.
    let outcome = match (envelope.get("result"), envelope.present("error")) {
        (None | Some("null"), Some(error)) => Err(whole.part(error)),
        (Some(result), None) => Ok(with_objects(whole.part(result).with_ranges(ranges))),
        _ => return Err(RpcError::invalid_request("neither a request, a notification nor a response")),
    };
    if outcome.is_ok() && id.is_none() {
        return Err(RpcError::invalid_request("a response needs the \"id\" of its request"));
    }
    Ok(Message::Response(Response { id, outcome }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(text: &str) -> (Option<Id>, i64) {
        let (id, error) = parse(text.to_owned()).unwrap_err();
        (id, error.code)
    }

    #[test]
    fn a_request_keeps_unknown_members_of_params() {
        let text = r#"{"jsonrpc":"2.0","id":1,"method":"x","params":{"name":"n","new":{"a":1}}}"#;
        let Message::Request(request) = parse(text.to_owned()).unwrap() else { panic!("not a request") };
        assert_eq!(request.params.to_raw().get(), r#"{"name":"n","new":{"a":1}}"#);
    }

    #[test]
    fn null_is_taken_for_absent_where_a_member_is_optional() {
        let request = |params: &str| {
            let text = format!(r#"{{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{params}}}"#);
            let Ok(Message::Request(request)) = parse(text.to_owned()) else { panic!("no request: {text}") };
            request.params.to_raw().get().to_owned()
        };
        assert_eq!(request("null"), "{}");
        let nulls = r#"{"name":"n","arguments":null,"_meta":null,"cursor":null,"task":null,"new":null}"#;
        assert_eq!(request(nulls), r#"{"name":"n","new":null}"#);
        let meta = r#"{"_meta":{"progressToken":null,"io.modelcontextprotocol/protocolVersion":null,
            "io.modelcontextprotocol/logLevel":null,"io.modelcontextprotocol/clientCapabilities":null}}"#;
        let meta = Meta::read(&RawObject::parse(meta).unwrap()).unwrap();
        assert!(meta.progress_token.is_none() && meta.protocol_version.is_none());
        assert!(meta.log_level.is_none() && meta.client_capabilities.is_none());
        let note = br#"{"jsonrpc":"2.0","id":null,"method":"notifications/initialized","params":null}"#;
        assert!(matches!(parse(&note[..]), Ok(Message::Notification(_))));
        for (response, is_result) in [
            (r#"{"jsonrpc":"2.0","id":1,"method":null,"result":{},"error":null}"#, true),
            (r#"{"jsonrpc":"2.0","id":1,"result":null,"error":{"code":1,"message":""}}"#, false),
            (r#"{"jsonrpc":"2.0","id":1,"result":null}"#, true),
        ] {
            let Ok(Message::Response(read)) = parse(response.as_bytes()) else { panic!("{response}") };
            assert_eq!(read.outcome.is_ok(), is_result, "{response}");
        }
    }

    #[test]
    fn empty_objects_that_were_written_as_lists_are_objects() {
        let text = r#"{"jsonrpc":"2.0","id":7.0,"method":"tools/call","params":{"name":"n","arguments":[]}}"#;
        let Ok(Message::Request(request)) = parse(text.to_owned()) else { panic!("no request") };
        assert_eq!(request.params.to_raw().get(), r#"{"name":"n","arguments":{}}"#);
        for (result, read) in [
            ("[]", "{}"),
            (r#"{"content":[],"_meta":[]}"#, r#"{"content":[],"_meta":{}}"#),
            (r#"{"text":"\"_meta\":[]"}"#, r#"{"text":"\"_meta\":[]"}"#),
        ] {
            let text = format!(r#"{{"jsonrpc":"2.0","id":1,"result":{result}}}"#);
            let Ok(Message::Response(response)) = parse(text.to_owned()) else { panic!("no response") };
            assert_eq!(response.outcome.unwrap().get(), read);
        }
    }

    #[test]
    fn only_the_meta_of_the_protocol_is_mended_and_no_data_of_a_tool_or_user() {
        // `@` is a `_meta` of the protocol.
        for result in [
            r#"{"structuredContent":{"row":{"_meta":[]},"content":[{"_meta":[]}],"_meta":[]},@}"#,
            r#"{"content":[ {@} , 7,{"resource":{@},"input":{"_meta":[]}} ],"_meta":{"a":{"_meta":[]}}}"#,
            r#"{"tools":[{"inputSchema":{"default":{"_meta":[]}},@},{@}]}"#,
            r#"{"messages":[{"content":{"resource":{@},@}}]}"#,
            r#"{"action":"accept","content":{"_meta":[]},@}"#,
        ] {
            let sent = result.replace('@', META_AS_LIST);
            let text = format!(r#"{{"jsonrpc":"2.0","id":1,"result":{sent}}}"#);
            let Ok(Message::Response(response)) = parse(text) else { panic!("no response") };
            assert_eq!(response.outcome.unwrap().get(), result.replace('@', r#""_meta":{}"#));
        }
    }

    #[test]
    fn a_byte_order_mark_before_a_message_is_skipped() {
        let text = "\u{feff}{\"jsonrpc\":\"2.0\",\"id\":1,\"method\":\"ping\"}";
        assert!(matches!(parse(text.to_owned()), Ok(Message::Request(_))));
        assert_eq!(error("\u{feff}\u{feff}{}").1, -32700);
    }

    #[test]
    fn bytes_that_are_not_utf8_are_refused() {
        assert_eq!(parse(&b"{\"a\":\"\xff\"}"[..]).unwrap_err().1.code, -32700);
    }

    #[test]
    fn each_malformed_message_gets_its_code_and_its_id() {
        assert_eq!(error("{").1, -32700);
        assert_eq!(error("[]").1, -32600);
        assert_eq!(error("7").1, -32600);
        assert_eq!(error(r#"{"jsonrpc":"2.0","id":1,"id":2,"method":"x"}"#).1, -32600);
        assert_eq!(error(r#"{"jsonrpc":"2.0","id":null,"method":"x"}"#).1, -32600);
        let (id, code) = error(r#"{"jsonrpc":"2.0","id":"q","method":"x","params":[1]}"#);
        assert_eq!((id.unwrap().as_json(), code), ("\"q\"", -32602));
        let (id, code) = error(r#"{"jsonrpc":"2.0","id":4,"method":"x","params":{"name":1,"name":2}}"#);
        assert_eq!((id.unwrap().as_json(), code), ("4", -32602));
        assert_eq!(error(r#"{"id":1,"method":"x"}"#).1, -32600);
    }
}
