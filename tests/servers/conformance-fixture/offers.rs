//! The lists that the suite expects, and the contents of prompts and resources.

use std::sync::atomic::{AtomicUsize, Ordering};

use rmcp::ErrorData;
use rmcp::model::{ListToolsResult, ServerConfig};
use serde_json::{Value, json};

use super::call::{Call, Stop, read};

/// A PNG image of one pixel.
pub(crate) const PNG: &str =
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAIAAACQd1PeAAAADElEQVQI12P4z8AAAAMBAQAY3Y2wAAAAAElFTkSuQmCC";
/// A WAV file without samples.
pub(crate) const WAV: &str = "UklGRiQAAABXQVZFZm10IBAAAAABAAEAQB8AAEAfAAABAAgAZGF0YQAAAAA=";

/// Number of changes of the lists so far. It stands in the descriptions, so the lists do differ.
static CHANGES: AtomicUsize = AtomicUsize::new(0);

/// Changes all lists.
pub(crate) fn change_lists() {
    CHANGES.fetch_add(1, Ordering::Relaxed);
}

fn description(name: &str) -> String {
    format!("{name}, after {} changes", CHANGES.load(Ordering::Relaxed))
}

pub(crate) fn info() -> ServerConfig {
    let info = read(json!({
        "protocolVersion": "2025-11-25",
        "serverInfo": { "name": "conformance-fixture", "version": "1.0.0" },
        "capabilities": {
            "completions": {},
            "logging": {},
            "prompts": { "listChanged": true },
            "resources": { "subscribe": true, "listChanged": true },
            "tools": { "listChanged": true },
            "extensions": { "io.modelcontextprotocol/tasks": {} },
        },
    }));
    info.expect("the SDK reads our capabilities")
}

/// The tools. Those without arguments come first.
pub(crate) fn tools() -> ListToolsResult {
    let text = json!({ "type": "string" });
    let plain = [
        "test_simple_text",
        "test_image_content",
        "test_audio_content",
        "test_embedded_resource",
        "test_multiple_content_types",
        "test_error_handling",
        "test_tool_with_logging",
        "test_tool_with_progress",
        "test_logging_tool",
        "test_reconnection",
        "test_trigger_tool_change",
        "test_trigger_prompt_change",
        "test_elicitation_sep1034_defaults",
        "test_elicitation_sep1330_enums",
        "test_missing_capability",
        "test_streaming_elicitation",
        "test_input_required_result_elicitation",
        "test_input_required_result_sampling",
        "test_input_required_result_list_roots",
        "test_input_required_result_request_state",
        "test_input_required_result_tampered_state",
        "test_input_required_result_multiple_inputs",
        "test_input_required_result_multi_round",
        "test_input_required_result_capabilities",
        "failing_job",
        "protocol_error_job",
        "multi_input",
        "test_tool_with_task",
    ];
    let plain = plain.map(|name| (name, json!({ "type": "object", "properties": {} })));
    let with = |properties: Value, required: Value| -> Value {
        json!({ "type": "object", "properties": properties, "required": required })
    };
    let header = json!({ "type": "string", "x-mcp-header": "Value" });
    let others = [
        ("test_sampling", with(json!({ "prompt": text }), json!(["prompt"]))),
        ("test_elicitation", with(json!({ "message": text }), json!(["message"]))),
        ("test_custom_header", with(json!({ "value": header }), json!(["value"]))),
        ("greet", with(json!({ "name": text }), json!(["name"]))),
        ("slow_compute", with(json!({ "seconds": { "type": "number" }, "label": text }), json!(["seconds"]))),
        ("confirm_delete", with(json!({ "filename": text }), json!([]))),
        ("json_schema_2020_12_tool", schema_2020_12()),
    ];
    let tools: Vec<Value> = plain
        .into_iter()
        .chain(others)
        .map(
            |(name, schema)| json!({ "name": name, "description": description(name), "inputSchema": schema }),
        )
        .collect();
    read(json!({ "tools": tools })).expect("the SDK reads our tools")
}

fn schema_2020_12() -> Value {
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "type": "object",
        "$defs": {
            "address": {
                "$anchor": "addressDef",
                "type": "object",
                "properties": { "street": { "type": "string" }, "city": { "type": "string" } }
            }
        },
        "properties": {
            "name": { "type": "string" },
            "address": { "$ref": "#/$defs/address" },
            "contactMethod": { "type": "string", "enum": ["phone", "email"] },
            "phone": { "type": "string" },
            "email": { "type": "string" }
        },
        "allOf": [{ "anyOf": [{ "required": ["phone"] }, { "required": ["email"] }] }],
        "if": { "properties": { "contactMethod": { "const": "phone" } }, "required": ["contactMethod"] },
        "then": { "required": ["phone"] },
        "else": { "required": ["email"] },
        "additionalProperties": false
    })
}

fn prompt_entry(name: &str, arguments: Value) -> Value {
    json!({ "name": name, "description": description(name), "arguments": arguments })
}

pub(crate) fn prompts() -> Value {
    let argument = |name: &str| json!({ "name": name, "description": name, "required": true });
    json!({ "prompts": [
        prompt_entry("test_simple_prompt", json!([])),
        prompt_entry("test_prompt_with_arguments", json!([argument("arg1"), argument("arg2")])),
        prompt_entry("test_prompt_with_embedded_resource", json!([argument("resourceUri")])),
        prompt_entry("test_prompt_with_image", json!([])),
        prompt_entry("test_input_required_result_prompt", json!([])),
    ] })
}

/// The messages of a prompt.
pub(crate) async fn prompt(name: &str, arguments: &Value, call: &Call) -> Result<Value, Stop> {
    let text = |text: &str| json!({ "type": "text", "text": text });
    let argument = |name: &str| arguments[name].as_str().unwrap_or_default();
    let contents = match name {
        "test_simple_prompt" => vec![text("This is a simple prompt for testing.")],
        "test_prompt_with_arguments" => {
            let (arg1, arg2) = (argument("arg1"), argument("arg2"));
            vec![text(&format!("Prompt with arguments: arg1='{arg1}', arg2='{arg2}'"))]
        }
        "test_prompt_with_embedded_resource" => {
            let uri = argument("resourceUri");
            let resource = json!({ "uri": uri, "mimeType": "text/plain", "text": "An embedded resource." });
            vec![json!({ "type": "resource", "resource": resource }), text("Please process the resource.")]
        }
        "test_prompt_with_image" => vec![
            json!({ "type": "image", "data": PNG, "mimeType": "image/png" }),
            text("Please analyze the image above."),
        ],
        "test_input_required_result_prompt" => {
            let question = form("Which context?", json!({ "context": { "type": "string" } }));
            let response = call.ask("user_context", question).await?;
            vec![text(&format!("Use this context: {}", response["content"]["context"]))]
        }
        _ => return Err(ErrorData::invalid_params(format!("unknown prompt {name:?}"), None).into()),
    };
    let message = |content| json!({ "role": "user", "content": content });
    Ok(json!({ "messages": contents.into_iter().map(message).collect::<Vec<Value>>() }))
}

/// An input request to the user, as a form with `properties`.
pub(crate) fn form(message: &str, properties: Value) -> Value {
    let schema = json!({ "type": "object", "properties": properties });
    let params = json!({ "mode": "form", "message": message, "requestedSchema": schema });
    json!({ "method": "elicitation/create", "params": params })
}

pub(crate) fn resources() -> Value {
    json!({ "resources": [
        { "uri": "test://static-text", "name": "static text", "mimeType": "text/plain" },
        { "uri": "test://static-binary", "name": "static picture", "mimeType": "image/png" },
        { "uri": "test://watched-resource", "name": "watched", "mimeType": "text/plain" },
    ] })
}

pub(crate) fn templates() -> Value {
    let template = "test://template/{id}/data";
    let entry = json!({ "uriTemplate": template, "name": "by id", "mimeType": "application/json" });
    json!({ "resourceTemplates": [entry] })
}

pub(crate) fn contents(uri: &str) -> Result<Value, ErrorData> {
    let id = uri.strip_prefix("test://template/").and_then(|rest| rest.strip_suffix("/data"));
    let contents = match (uri, id) {
        (_, Some(id)) => {
            let data = json!({ "id": id, "templateTest": true, "data": format!("Data for ID: {id}") });
            json!({ "uri": uri, "mimeType": "application/json", "text": data.to_string() })
        }
        ("test://static-text", _) => {
            let text = "This is the content of the static text resource.";
            json!({ "uri": uri, "mimeType": "text/plain", "text": text })
        }
        ("test://static-binary", _) => json!({ "uri": uri, "mimeType": "image/png", "blob": PNG }),
        ("test://watched-resource", _) => {
            json!({ "uri": uri, "mimeType": "text/plain", "text": "This resource may change." })
        }
        _ => {
            let message = format!("resource not found: {uri}");
            return Err(ErrorData::resource_not_found(message, Some(json!({ "uri": uri }))));
        }
    };
    Ok(json!({ "contents": [contents] }))
}

pub(crate) fn completion(start: &str) -> Value {
    let values = ["123", "124", "456", "paris", "park", "party", "test"];
    let values: Vec<&str> = values.into_iter().filter(|value| value.starts_with(start)).collect();
    json!({ "completion": { "values": values } })
}
