//! The tools: what each of them returns.

use std::time::Duration;

use rmcp::ErrorData;
use rmcp::model::{CallToolResponse, CallToolResult, ClientCapabilities, CreateTaskResult};
use rmcp::task_manager::{TaskExit, TaskOptions};
use serde_json::{Value, json};

use super::call::{Call, Stop, read};
use super::offers::{PNG, WAV, change_lists, form};
use super::{Change, Fixture};

/// Backoff between two messages of one call; the suite expects about 50 ms.
const STEP: Duration = Duration::from_millis(50);
const LOG_TIME: Duration = Duration::from_millis(1_500);
/// Duration of a job.
const JOB: Duration = Duration::from_millis(300);

/// Calls the tool `name`. The result is the tool's, or the task in which it continues.
pub(crate) async fn call(
    fixture: &Fixture,
    name: &str,
    arguments: Value,
    call: Call,
) -> Result<CallToolResponse, Stop> {
    let is_required = matches!(name, "failing_job" | "test_tool_with_task");
    let is_job = match name {
        "slow_compute" => arguments["seconds"] != 0,
        _ => is_required || matches!(name, "protocol_error_job" | "confirm_delete" | "multi_input"),
    };
    let knows_tasks = call.context.client_capabilities().is_some_and(|client| client.supports_tasks());
    if is_required && !knows_tasks {
        let needed =
            read::<ClientCapabilities>(json!({ "extensions": { "io.modelcontextprotocol/tasks": {} } }))?;
        return Err(ErrorData::missing_required_client_capability(needed).into());
    }
    if !is_job || !knows_tasks {
        return Ok(run(fixture, name, &arguments, &call).await?.into());
    }
    if name == "test_tool_with_task" {
        // The suite expects this input request before the task starts. The task then has the response.
        user_name(&call).await?;
    }
    let (fixture_of_task, name) = (fixture.clone(), name.to_owned());
    let task = fixture.tasks.spawn(TaskOptions::new(), |task| {
        Box::pin(async move {
            let call = call.in_task(task.clone());
            let ended = tokio::select! {
                ended = run(&fixture_of_task, &name, &arguments, &call) => ended,
                () = task.cancelled() => return Err(TaskExit::Cancelled),
            };
            ended.map_err(|stop| match stop {
                Stop::Error(error) => TaskExit::Error(error),
                Stop::Input(_) => unreachable!("a task receives responses as its inputs"),
            })
        })
    });
    Ok(CreateTaskResult::new(task).into())
}

fn text(text: impl Into<String>) -> Value {
    json!({ "type": "text", "text": text.into() })
}

fn resource(uri: &str, mime_type: &str, text: &str) -> Value {
    json!({ "type": "resource", "resource": { "uri": uri, "mimeType": mime_type, "text": text } })
}

/// Runs a tool to its end.
async fn run(fixture: &Fixture, name: &str, arguments: &Value, call: &Call) -> Result<CallToolResult, Stop> {
    let image = json!({ "type": "image", "data": PNG, "mimeType": "image/png" });
    let argument = |name: &str| arguments[name].as_str().unwrap_or_default();
    let content = match name {
        "test_simple_text" => vec![text("This is a simple text response for testing.")],
        "test_image_content" => vec![image],
        "test_audio_content" => vec![json!({ "type": "audio", "data": WAV, "mimeType": "audio/wav" })],
        "test_embedded_resource" => {
            vec![resource("test://embedded-resource", "text/plain", "This is an embedded resource content.")]
        }
        "test_multiple_content_types" => {
            let data = resource(
                "test://mixed-content-resource",
                "application/json",
                r#"{"test":"data","value":123}"#,
            );
            vec![text("Multiple content types test:"), image, data]
        }
        "test_error_handling" => return failed("This tool intentionally returns an error for testing"),
        "test_tool_with_logging" => vec![log_three_times(call).await],
        "test_tool_with_progress" => {
            for done in [0, 50, 100] {
                call.progress(done).await;
                tokio::time::sleep(STEP).await;
            }
            vec![text("done")]
        }
        "test_logging_tool" => {
            call.log("a log message").await;
            vec![text("logged")]
        }
        "test_reconnection" => {
            fixture.close_streams(&call.context).await;
            tokio::time::sleep(2 * STEP).await;
            vec![text("reconnected")]
        }
        "test_trigger_tool_change" | "test_trigger_prompt_change" => {
            let change = if name == "test_trigger_tool_change" { Change::Tools } else { Change::Prompts };
            change_lists();
            // An error: no client is subscribed.
            let _ = fixture.changes.send(change);
            vec![text("changed")]
        }
        "test_custom_header" => vec![text(argument("value"))],
        "json_schema_2020_12_tool" => vec![text("ok")],
        "greet" => vec![text(format!("Hello, {}!", argument("name")))],
        "slow_compute" => {
            let seconds = arguments["seconds"].as_f64().unwrap_or_default();
            tokio::time::sleep(Duration::try_from_secs_f64(seconds).unwrap_or_default()).await;
            vec![text(format!("computed {} in {seconds} s", argument("label")))]
        }
        "failing_job" => {
            tokio::time::sleep(JOB).await;
            return failed("the job failed");
        }
        "protocol_error_job" => {
            tokio::time::sleep(JOB).await;
            return Err(ErrorData::internal_error("the job broke", None).into());
        }
        _ => vec![text(with_input(name, arguments, call).await?)],
    };
    Ok(read(json!({ "content": content }))?)
}

fn failed(reason: &str) -> Result<CallToolResult, Stop> {
    Ok(read(json!({ "content": [text(reason)], "isError": true }))?)
}

fn sample(prompt: &str) -> Value {
    let message = json!({ "role": "user", "content": text(prompt) });
    json!({ "method": "sampling/createMessage", "params": { "messages": [message], "maxTokens": 100 } })
}

fn roots() -> Value {
    json!({ "method": "roots/list" })
}

fn name_form() -> Value {
    form("What is your name?", json!({ "name": { "type": "string" } }))
}

async fn user_name(call: &Call) -> Result<String, Stop> {
    let response = call.ask("user_name", name_form()).await?;
    Ok(response["content"]["name"].as_str().unwrap_or("anonymous").to_owned())
}

/// The text that a tool returns after its input requests to the client.
async fn with_input(name: &str, arguments: &Value, call: &Call) -> Result<String, Stop> {
    let argument = |name: &str| arguments[name].as_str().unwrap_or_default();
    let confirm = json!({ "confirm": { "type": "boolean" } });
    let said = |what: &str, response: &Value| {
        format!(
            "{what}: action={}, content={}",
            response["action"].as_str().unwrap_or_default(),
            response["content"]
        )
    };
    Ok(match name {
        "test_sampling" | "test_missing_capability" | "test_input_required_result_sampling" => {
            let response = call.ask("capital_question", sample(argument("prompt"))).await?;
            format!("LLM response: {}", response["content"]["text"].as_str().unwrap_or_default())
        }
        "test_elicitation" => {
            let question = form(argument("message"), json!({ "response": { "type": "string" } }));
            said("User response", &call.ask("response", question).await?)
        }
        "test_elicitation_sep1034_defaults" => {
            said("Elicitation completed", &call.ask("form", form("Please review", defaults())).await?)
        }
        "test_elicitation_sep1330_enums" => {
            said("Elicitation completed", &call.ask("form", form("Please select", choices())).await?)
        }
        "test_streaming_elicitation" => {
            said("Elicited", &call.ask("confirm", form("Go on?", confirm)).await?)
        }
        "test_input_required_result_elicitation" | "test_tool_with_task" => {
            format!("Hello, {}!", user_name(call).await?)
        }
        "test_input_required_result_list_roots" => call.ask("client_roots", roots()).await?.to_string(),
        "test_input_required_result_request_state" | "test_input_required_result_tampered_state" => {
            call.ask("confirm", form("Please confirm", confirm)).await?;
            (if call.has_state { "state-ok" } else { "state-missing" }).to_owned()
        }
        "test_input_required_result_multiple_inputs" => {
            let questions =
                [("user_name", name_form()), ("greeting", sample("Greet")), ("client_roots", roots())];
            json!(call.ask_all(questions).await?).to_string()
        }
        "test_input_required_result_multi_round" => {
            let name = call.ask("step1", name_form()).await?;
            let color = form("Which color?", json!({ "color": { "type": "string" } }));
            let color = call.ask("step2", color).await?;
            format!("{} likes {}", name["content"]["name"], color["content"]["color"])
        }
        // Sends only input requests for which the client declared the capability.
        "test_input_required_result_capabilities" => {
            if call.client_has("elicitation") {
                return user_name(call).await;
            }
            if call.client_has("sampling") {
                call.ask("greeting", sample("Greet")).await?;
            }
            "no question".to_owned()
        }
        "confirm_delete" => {
            let question = form(&format!("Delete {}?", argument("filename")), confirm);
            said(argument("filename"), &call.ask("confirm", question).await?)
        }
        "multi_input" => {
            let questions = [("name", name_form()), ("confirm", form("Go on?", confirm))];
            json!(call.ask_all(questions).await?).to_string()
        }
        _ => return Err(ErrorData::invalid_params(format!("unknown tool {name:?}"), None).into()),
    })
}

fn defaults() -> Value {
    let status = ["active", "inactive", "pending"];
    json!({
        "name": { "type": "string", "default": "John Doe" },
        "age": { "type": "integer", "default": 30 },
        "score": { "type": "number", "default": 95.5 },
        "status": { "type": "string", "enum": status, "default": "active" },
        "verified": { "type": "boolean", "default": true },
    })
}

fn choices() -> Value {
    let plain = ["option1", "option2", "option3"];
    let titled = json!([
        { "const": "value1", "title": "First Option" },
        { "const": "value2", "title": "Second Option" },
        { "const": "value3", "title": "Third Option" },
    ]);
    let names = ["Option One", "Option Two", "Option Three"];
    json!({
        "untitledSingle": { "type": "string", "enum": plain },
        "titledSingle": { "type": "string", "oneOf": titled },
        "legacyEnum": { "type": "string", "enum": ["opt1", "opt2", "opt3"], "enumNames": names },
        "untitledMulti": { "type": "array", "items": { "type": "string", "enum": plain } },
        "titledMulti": { "type": "array", "items": { "anyOf": titled } },
    })
}

async fn log_three_times(call: &Call) -> Value {
    for step in ["Tool execution started", "Tool processing data", "Tool execution completed"] {
        call.log(step).await;
        tokio::time::sleep(STEP).await;
    }
    // In a session the SDK sends log messages on the GET stream, and the suite waits for them only 200 ms after
    // the result. On a busy machine, that stream may take longer to open.
    if !call.is_modern() {
        tokio::time::sleep(LOG_TIME).await;
    }
    text("logged three times")
}
