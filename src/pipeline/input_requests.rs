//! Input requests in the result of a modern request: only those that the client has declared to accept.
//!
//! For the client, this node is the server, even if an upstream asks. An input request that needs an
//! undeclared capability must not reach the client.

use serde_json::{Map, Value};

use crate::mcp::{ClientCapabilities, Method, RawJson, RpcError, input_required};

/// `result`, or an error if it asks for something that `client` has not declared.
///
/// # Errors
/// -32021 with every capability that is lacking.
pub(super) fn check(result: RawJson, client: &ClientCapabilities) -> Result<RawJson, RpcError> {
    let input_requests = input_required(&result).and_then(|asked| asked.object("inputRequests"));
    let Some(input_requests) = input_requests else { return Ok(result) };
    let mut lacking = Map::new();
    for (_, input_request) in input_requests.iter() {
        let Ok(input_request) = input_request.to_object() else { continue };
        let method = Method::from(&*input_request.text("method").unwrap_or_default());
        let params = input_request.object("params").unwrap_or_default();
        let mode = params.text("mode");
        if let Some(Value::Object(needs)) = client.lacks(&method, mode.as_deref()) {
            for (name, members) in needs {
                merge(lacking.entry(name).or_insert(Value::Object(Map::new())), members);
            }
        }
    }
    if lacking.is_empty() { Ok(result) } else { Err(RpcError::capability_missing(&Value::Object(lacking))) }
}

fn merge(into: &mut Value, more: Value) {
    if let (Value::Object(into), Value::Object(more)) = (into, more) {
        into.extend(more);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::mcp::raw;

    fn checked(client: &Value, result: &Value) -> Result<(), Value> {
        let client = ClientCapabilities::read(&raw(client)).unwrap();
        let checked = check(raw(result), &client);
        checked.map(drop).map_err(|error| {
            assert_eq!((error.code, error.status), (-32_021, 400));
            serde_json::from_str(error.data.unwrap().get()).unwrap()
        })
    }

    #[test]
    fn an_upstreams_input_request_never_reaches_a_client_without_the_capability() {
        let form = json!({ "method": "elicitation/create", "params": { "message": "?" } });
        let page = json!({ "method": "elicitation/create", "params": { "mode": "url", "url": "a:b" } });
        let roots = json!({ "method": "roots/list" });
        let shared = |requests: Value| json!({ "resultType": "input_required", "inputRequests": requests });
        let lacking = |needs: Value| Err(json!({ "requiredCapabilities": needs }));
        let all = shared(json!({ "a": form, "b": page, "c": roots }));
        assert_eq!(checked(&json!({}), &all), lacking(json!({ "elicitation": { "url": {} }, "roots": {} })));
        assert_eq!(
            checked(&json!({ "elicitation": {} }), &all),
            lacking(json!({ "elicitation": { "url": {} }, "roots": {} }))
        );
        assert_eq!(checked(&json!({ "elicitation": { "form": {}, "url": {} }, "roots": {} }), &all), Ok(()));
        assert_eq!(checked(&json!({ "elicitation": {} }), &shared(json!({ "a": form }))), Ok(()));
        let waiting = json!({ "resultType": "input_required", "requestState": "s" });
        assert_eq!(checked(&json!({}), &waiting), Ok(()));
        let text = json!({ "content": [{ "text": "input_required" }], "inputRequests": { "a": form } });
        assert_eq!(checked(&json!({}), &text), Ok(()));
    }
}
