//! The official Rust SDK as a client, driven by `story.py` and `test_load_balancer.py`.
//!
//! usage: rmcp-client URL legacy|auto
//! Reads one JSON object a line: `{"id": 1, "tool": NAME, "arguments": {}}`, or without `tool` to list the
//! tools. Answers each with its id and `names`, or `is_error` and `text`. Prints each progress notification
//! as `{"token": TOKEN, "progress": 1}`, and responds to each input request with "Ada".
#![allow(clippy::print_stdout, reason = "the tests read standard output")]

use std::sync::Arc;

use rmcp::model::{
    CallToolRequestParams, ClientConfig, ElicitRequestParams, ElicitResult, ElicitationAction,
    ElicitationCapability, ProgressNotificationParam, ProtocolVersion,
};
use rmcp::service::{NotificationContext, RequestContext};
use rmcp::transport::StreamableHttpClientTransport;
use rmcp::{ClientHandler, ClientLifecycleMode, ClientServiceExt, ErrorData, Peer, RoleClient};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::task::LocalSet;

struct User;

impl ClientHandler for User {
    fn get_info(&self) -> ClientConfig {
        let mut config = ClientConfig::default();
        config.capabilities.elicitation = Some(ElicitationCapability::new());
        config
    }

    async fn create_elicitation(
        &self,
        _: ElicitRequestParams,
        _: RequestContext<RoleClient>,
    ) -> Result<ElicitResult, ErrorData> {
        Ok(ElicitResult::new(ElicitationAction::Accept).with_content(json!({"response": "Ada"})))
    }

    async fn on_progress(&self, params: ProgressNotificationParam, _: NotificationContext<RoleClient>) {
        println!("{}", json!({"token": params.progress_token, "progress": params.progress}));
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let words: Vec<String> = std::env::args().collect();
    let mode = match words[2].as_str() {
        "legacy" => ClientLifecycleMode::Initialize,
        _ => ClientLifecycleMode::Auto {
            preferred_versions: vec![ProtocolVersion::V_2026_07_28],
            legacy_version: None,
        },
    };
    // The HTTP client needs a provider, also without TLS.
    rustls::crypto::ring::default_provider().install_default().map_err(|_| "a provider is installed")?;
    let transport = StreamableHttpClientTransport::from_uri(words[1].as_str());
    let service = User.serve_with_lifecycle(transport, mode).await?;
    let peer = Arc::new(service.peer().clone());
    let calls = LocalSet::new();
    calls
        .run_until(async {
            let mut lines = BufReader::new(stdin()).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                let peer = peer.clone();
                tokio::task::spawn_local(async move {
                    let order: Value = serde_json::from_str(&line).unwrap_or_default();
                    let mut answer = obey(&peer, &order).await;
                    answer["id"] = order["id"].clone();
                    println!("{answer}");
                });
            }
        })
        .await;
    Ok(())
}

async fn obey(peer: &Peer<RoleClient>, order: &Value) -> Value {
    let Some(tool) = order["tool"].as_str() else {
        return match peer.list_all_tools().await {
            Ok(tools) => json!({"names": tools.iter().map(|tool| tool.name.to_string()).collect::<Vec<_>>()}),
            Err(error) => json!({"is_error": true, "text": error.to_string()}),
        };
    };
    let mut params = CallToolRequestParams::new(tool.to_owned());
    params.arguments = order["arguments"].as_object().cloned();
    match peer.call_tool(params).await {
        Ok(result) => {
            let text = result.content.iter().filter_map(|part| Some(part.as_text()?.text.clone()));
            json!({"is_error": result.is_error.unwrap_or(false), "text": text.collect::<String>()})
        }
        Err(error) => json!({"is_error": true, "text": error.to_string()}),
    }
}
