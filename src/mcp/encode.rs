//! Messages to bytes, without building a tree.

use bytes::Bytes;
use smallvec::SmallVec;

use super::raw_object::escaped;
use super::response::with_server_meta;
use super::{Id, RawJson, RawObject, RpcError, raw};

const START: &str = r#"{"jsonrpc":"2.0","id":"#;
const RESULT: &str = r#","result":"#;

/// `{"jsonrpc":"2.0","id":…,"result":…}`
#[must_use]
pub fn encode_result(id: &Id, result: &RawJson) -> Bytes {
    let parts = [START, id.as_json(), RESULT, result.get(), "}"];
    Bytes::from(parts.concat())
}

/// A result with the members that [`add_server_meta`](super::add_server_meta) adds.
#[must_use]
pub fn encode_modern_result(id: &Id, result: &RawJson, server_info: &RawJson) -> Bytes {
    let mut parts = SmallVec::<[&str; 12]>::from_slice(&[START, id.as_json(), RESULT]);
    parts.extend_from_slice(&with_server_meta(result, server_info));
    parts.push("}");
    Bytes::from(parts.concat())
}

/// `{"jsonrpc":"2.0","id":…,"error":{…}}`
#[must_use]
pub fn encode_error(id: &Id, error: &RpcError) -> Bytes {
    encode_error_under(Some(id.as_json()), error)
}

/// An error for a message whose id could not be read. Legacy schemas allow no `null` id, so it is omitted.
#[must_use]
pub fn encode_error_without_id(error: &RpcError) -> Bytes {
    encode_error_under(None, error)
}

fn encode_error_under(id: Option<&str>, error: &RpcError) -> Bytes {
    let id = id.map(|id| format!(r#""id":{id},"#)).unwrap_or_default();
    let data = error.data.as_ref().map(|data| format!(r#","data":{data}"#)).unwrap_or_default();
    let (code, message) = (error.code, raw(&error.message));
    Bytes::from(format!(r#"{{"jsonrpc":"2.0",{id}"error":{{"code":{code},"message":{message}{data}}}}}"#))
}

/// `{"jsonrpc":"2.0","method":…,"params":…}`
#[must_use]
pub fn encode_notification(method: &str, params: Option<&RawJson>) -> Bytes {
    let params = params.map(|params| format!(r#","params":{params}"#)).unwrap_or_default();
    Bytes::from(format!(r#"{{"jsonrpc":"2.0","method":{}{params}}}"#, raw(method)))
}

/// Whether a message that this module has encoded is a notification.
#[must_use]
pub fn is_notification(message: &[u8]) -> bool {
    message.starts_with(br#"{"jsonrpc":"2.0","method":"#)
}

/// `{"jsonrpc":"2.0","id":…,"method":…,"params":…}`
#[must_use]
pub fn encode_request(id: &Id, method: &str, params: Option<&RawJson>) -> Bytes {
    let (method, name) = (raw(method), if params.is_some() { r#","params":"# } else { "" });
    let params = params.map_or("", RawJson::get);
    let parts = [START, id.as_json(), r#","method":"#, method.get(), name, params, "}"];
    Bytes::from(parts.concat())
}

/// A request whose `params` are written directly into the message, or left out if there are none.
#[must_use]
pub fn encode_call(id: &Id, method: &str, params: &RawObject) -> Bytes {
    if params.is_empty() {
        return encode_request(id, method, None);
    }
    params.between(&[START, id.as_json(), r#","method":""#, &escaped(method), r#"","params":"#], "}").into()
}

/// `message` with spaces for its line ends, which in JSON can only stand between tokens.
#[must_use]
pub fn one_line(message: Bytes) -> Bytes {
    if memchr::memchr2(b'\n', b'\r', &message).is_none() {
        return message;
    }
    message.iter().map(|byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { *byte }).collect()
}

/// The parts of [`encode_result`], for a long result that is sent without a copy.
#[must_use]
pub fn encode_result_parts(id: &Id, result: RawJson) -> [Bytes; 3] {
    [[START, id.as_json(), RESULT].concat().into(), result.into_bytes(), Bytes::from_static(b"}")]
}
