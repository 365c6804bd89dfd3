//! The node's own tools: the cluster as this node sees it, and an echo.
//!
//! They only read: changes of the cluster need the admin token and are not for models.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::{broadcast, watch};

use super::state::NodeState;
use crate::api::Status;
use crate::mcp::{
    CallResult, Caller, Catalog, Era, Event, Item, List, Method, NODE_PROVIDER, Notification, Provider,
    RawJson, RawObject, Request, Responder, RpcError, Served, ServerCapabilities, raw, text_result,
};

const ECHO: &str = "echo";
const STATUS: &str = "cluster_status";
const MEMBERS: &str = "cluster_members";
const QUOTA: &str = "cluster_quota";

/// The provider of the node's own tools.
pub struct NodeTools {
    source: Arc<NodeState>,
    catalog: watch::Sender<Arc<Catalog>>,
    /// Never used: the tools do not change, and they have no tasks.
    events: broadcast::Sender<Event>,
}

impl NodeTools {
    /// The tools over `source`.
    ///
    /// With `is_gateway` the node declares prompts and resources before any upstream has listed them: legacy
    /// clients read the capabilities only once, when they connect. `has_tools`: the tools are offered.
    #[must_use]
    pub fn new(source: Arc<NodeState>, is_gateway: bool, has_tools: bool) -> NodeTools {
        let mut offer = catalog(is_gateway);
        if !has_tools {
            offer.tools.items.clear();
        }
        let catalog = watch::Sender::new(Arc::new(offer));
        NodeTools { source, catalog, events: broadcast::Sender::new(1) }
    }
}

impl Provider for NodeTools {
    fn name(&self) -> &'static str {
        NODE_PROVIDER
    }

    fn catalog(&self, _: Era) -> watch::Receiver<Arc<Catalog>> {
        self.catalog.subscribe()
    }

    fn events(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }

    fn serve<'a>(&'a self, request: &'a Request, caller: &'a Caller, _: &'a Responder) -> Served<'a> {
        Box::pin(std::future::ready(respond(request, caller.era(), || self.source.status())))
    }

    fn notify(&self, _: &Notification, _: &Caller) {}

    fn session_ended(&self, _: &str) {}
}

fn catalog(is_gateway: bool) -> Catalog {
    let mut capabilities = RawObject::new();
    capabilities.set("logging", raw(&json!({})));
    capabilities.set("tools", raw(&json!({ "listChanged": true })));
    if is_gateway {
        capabilities.set("completions", raw(&json!({})));
        capabilities.set("prompts", raw(&json!({ "listChanged": true })));
        capabilities.set("resources", raw(&json!({ "listChanged": true, "subscribe": true })));
    }
    let text =
        json!({ "type": "object", "properties": { "text": { "type": "string" } }, "required": ["text"] });
    let nothing = json!({ "type": "object", "properties": {} });
    let items = vec![
        tool(ECHO, "Returns the given text. Use it to check the connection.", &text),
        tool(STATUS, "State of the cluster: health, leader, nodes and load.", &nothing),
        tool(MEMBERS, "Nodes of the cluster with their role and state.", &nothing),
        tool(QUOTA, "Connection limit of the cluster, and connections of the responding node.", &nothing),
    ];
    Catalog {
        capabilities: ServerCapabilities(capabilities),
        tools: List { version: 1, items },
        ..Catalog::default()
    }
}

fn tool(name: &str, description: &str, input_schema: &Value) -> Item {
    let tool = json!({
        "name": name,
        "description": description,
        "inputSchema": input_schema,
        "annotations": { "readOnlyHint": true, "openWorldHint": false },
    });
    Item { key: name.into(), raw: raw(&tool) }
}

/// Answers `request`. The node has no resources of its own, but declares them for its upstreams.
fn respond(request: &Request, era: Era, status: impl FnOnce() -> Status) -> CallResult {
    match &request.method {
        Method::ToolsCall => call(&request.params, status),
        Method::SetLevel => Ok(RawObject::new().to_raw()),
        Method::ResourcesRead | Method::ResourcesSubscribe | Method::ResourcesUnsubscribe => {
            Err(RpcError::resource_not_found(era, &request.params.required("uri")?))
        }
        method => Err(RpcError::method_not_found(era, method)),
    }
}

/// Calls the tool that `params` name.
///
/// # Errors
/// -32602 for an unknown tool, and for arguments that are not an object. A missing text is a result with
/// `isError`, which the model can read and correct.
fn call(params: &RawObject, status: impl FnOnce() -> Status) -> CallResult {
    let name = params.required("name")?;
    let arguments = params.present("arguments").map_or_else(|| Ok(RawObject::new()), RawJson::to_object);
    let arguments = arguments.map_err(|_| RpcError::invalid_params("arguments must be an object"))?;
    Ok(match &*name {
        ECHO => match arguments.get("text").filter(|text| text.text().is_some()) {
            Some(text) => text_result(text),
            None => {
                let reason = "invalid arguments: text is missing or not a string";
                raw(&json!({ "content": content(reason), "isError": true }))
            }
        },
        STATUS => structured(&json!(status())),
        MEMBERS => structured(&json!({ "members": status().members })),
        QUOTA => structured(&json!({ "connections": status().connections })),
        _ => return Err(RpcError::invalid_params(format!("unknown tool {name:?}"))),
    })
}

/// `value` for programs, and as text for clients that read only text.
fn structured(value: &Value) -> RawJson {
    raw(&json!({ "content": content(&value.to_string()), "structuredContent": value }))
}

fn content(text: &str) -> Value {
    json!([{ "type": "text", "text": text }])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::{ListKind, Message, parse};

    fn called(params: &Value) -> Result<Value, i64> {
        let status = || Status { leader: Some(7), ..Status::default() };
        let result = call(&RawObject::parse(&params.to_string()).unwrap(), status);
        result.map(|result| serde_json::from_str(result.get()).unwrap()).map_err(|error| error.code)
    }

    #[test]
    fn every_listed_tool_responds_and_no_client_refuses_its_entry() {
        for item in catalog(true).tools.items {
            let checked = Item::check(ListKind::Tools, &item.raw).unwrap();
            assert_eq!(checked.raw.get(), item.raw.get(), "the entry had to be mended");
            let result = called(&json!({ "name": &*item.key, "arguments": { "text": "hello" } })).unwrap();
            assert!(result.get("isError").is_none(), "{result}");
        }
    }

    #[test]
    fn an_unknown_resource_is_not_found() {
        let text = r#"{"jsonrpc":"2.0","id":1,"method":"resources/read","params":{"uri":"a://b"}}"#;
        let Ok(Message::Request(request)) = parse(text.to_owned()) else { panic!("it is a request") };
        for (era, code) in [(Era::Legacy, -32002), (Era::Modern, -32602)] {
            assert_eq!(respond(&request, era, Status::default).unwrap_err().code, code);
        }
    }

    #[test]
    fn structured_content_is_the_status_and_its_text_is_the_same() {
        let result = called(&json!({ "name": STATUS })).unwrap();
        assert_eq!(result["structuredContent"]["leader"], 7);
        let text = result["content"][0]["text"].as_str().unwrap();
        assert_eq!(serde_json::from_str::<Value>(text).unwrap(), result["structuredContent"]);
    }

    #[test]
    fn the_model_reads_which_argument_is_wrong_and_the_program_gets_the_other_errors() {
        let echo = |arguments: Value| called(&json!({ "name": ECHO, "arguments": arguments }));
        assert_eq!(echo(json!({ "text": "a" })).unwrap()["content"][0]["text"], "a");
        for arguments in [json!({}), json!({ "text": 5 })] {
            let result = echo(arguments).unwrap();
            assert_eq!(result["isError"], true);
            let text = "invalid arguments: text is missing or not a string";
            assert_eq!(result["content"][0]["text"], text);
        }
        assert_eq!(echo(json!([1])), Err(-32602));
        assert_eq!(called(&json!({ "name": "no_such_tool" })), Err(-32602));
        assert_eq!(called(&json!({})), Err(-32602));
    }
}
