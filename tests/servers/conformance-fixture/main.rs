//! The server that the official conformance suite calls, written with the official Rust SDK: it prints its
//! URL and serves until it is killed or interrupted.
//!
//! `cargo run -p erlmcp-examples --bin conformance-fixture -- --port 0`
#![allow(deprecated, reason = "the suite tests log levels, which the newest revision deprecates")]

mod call;
mod offers;
mod tools;

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Response};
use clap::{Parser, ValueEnum};
use rmcp::model::{
    CallToolRequestParams, CallToolResponse, CancelTaskParams, CompleteRequestParams, CompleteResult,
    GetPromptRequestParams, GetPromptResponse, GetTaskParams, GetTaskResult, ListPromptsResult,
    ListResourceTemplatesResult, ListResourcesResult, ListToolsResult, PaginatedRequestParams,
    ReadResourceRequestParams, ReadResourceResponse, RequestStateCodec, ServerConfig, SetLevelRequestParams,
    SubscribeRequestParams, SubscriptionFilter, Tool, UnsubscribeRequestParams, UpdateTaskParams,
};
use rmcp::service::{NotificationContext, RequestContext, SubscriptionContext};
use rmcp::task_manager::TaskManager;
use rmcp::transport::streamable_http_server::session::local::LocalSessionManager;
use rmcp::transport::{StreamableHttpServerConfig, StreamableHttpService};
use rmcp::{ErrorData, RoleServer, ServerHandler};
use serde_json::json;
use tokio::sync::broadcast;

use call::{Call, Stop, read};

/// Changes that may wait for the slowest subscriber.
const CHANGES_KEPT: usize = 64;
/// First revision of the modern era.
const MODERN_FIRST: &[u8] = b"2026-07-28";
/// Key that signs `requestState`. The fixture has no secrets.
const STATE_KEY: [u8; 32] = [7; 32];
/// Request streams of a session that `test_reconnection` closes, from the first.
const STREAMS_MAX: u64 = 64;

/// Command line of the fixture.
#[derive(Parser)]
struct Arguments {
    /// Address to listen on
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    host: IpAddr,
    /// TCP port; 0 takes any
    #[arg(long, default_value_t = 0)]
    port: u16,
    /// Protocol era to which the server is restricted
    #[arg(long)]
    era: Option<Era>,
}

/// Protocol revisions: up to 2025-11-25, or from 2026-07-28.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Era {
    Legacy,
    Modern,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let listener = tokio::net::TcpListener::bind((arguments.host, arguments.port)).await?;
    let sessions = Arc::<LocalSessionManager>::default();
    let fixture = Fixture {
        changes: broadcast::Sender::new(CHANGES_KEPT),
        sessions: sessions.clone(),
        states: Arc::new(RequestStateCodec::try_new(STATE_KEY)?),
        tasks: TaskManager::new(),
    };
    let mut config = StreamableHttpServerConfig::default()
        .with_allowed_origins(["http://localhost:*", "http://127.0.0.1:*"]);
    config.allowed_hosts.push(arguments.host.to_string());
    let service = StreamableHttpService::new(move || Ok(fixture.clone()), sessions, config);
    writeln!(std::io::stdout(), "http://{}/mcp", listener.local_addr()?)?;
    let stop = async { drop(tokio::signal::ctrl_c().await) };
    let only = arguments.era;
    let restricted = from_fn(move |request, next| restricted(only, request, next));
    let routes = axum::Router::new().route_service("/mcp", service).layer(restricted);
    Ok(axum::serve(listener, routes).with_graceful_shutdown(stop).await?)
}

/// Refuses requests of the other era as common servers do.
async fn restricted(only: Option<Era>, request: Request, next: Next) -> Response {
    let revision = request.headers().get("mcp-protocol-version");
    let is_modern = revision.is_some_and(|revision| revision.as_bytes() >= MODERN_FIRST);
    if only.is_none_or(|era| (era == Era::Modern) == is_modern) {
        return next.run(request).await;
    }
    let error = json!({ "code": -32022, "message": "Unsupported protocol version" });
    let body = json!({ "jsonrpc": "2.0", "id": null, "error": error }).to_string();
    (StatusCode::BAD_REQUEST, [("content-type", "application/json")], body).into_response()
}

/// A change of a list.
#[derive(Clone, Copy)]
enum Change {
    Tools,
    Prompts,
}

/// The server; every session has a clone.
#[derive(Clone)]
struct Fixture {
    changes: broadcast::Sender<Change>,
    sessions: Arc<LocalSessionManager>,
    states: Arc<RequestStateCodec>,
    tasks: TaskManager,
}

impl Fixture {
    /// Closes the streams of all requests in the client's session. The client gets the results when it
    /// reconnects.
    async fn close_streams(&self, context: &RequestContext<RoleServer>) {
        let id = context.extensions.get::<Parts>().and_then(|parts| parts.headers.get("mcp-session-id"));
        let Some(id) = id.and_then(|id| id.to_str().ok()) else { return };
        let Some(session) = self.sessions.sessions.read().await.get(id).cloned() else { return };
        for stream in 0..STREAMS_MAX {
            // An error: the stream is closed already, or does not exist.
            let _ = session.close_sse_stream(stream, None).await;
        }
    }
}

impl ServerHandler for Fixture {
    fn get_info(&self) -> ServerConfig {
        offers::info()
    }

    fn get_tool(&self, name: &str) -> Option<Tool> {
        offers::tools().tools.into_iter().find(|tool| tool.name == name)
    }

    async fn on_initialized(&self, context: NotificationContext<RoleServer>) {
        let (mut changes, client) = (self.changes.subscribe(), context.peer);
        tokio::spawn(async move {
            while let Ok(change) = changes.recv().await {
                let told = match change {
                    Change::Tools => client.notify_tool_list_changed().await,
                    Change::Prompts => client.notify_prompt_list_changed().await,
                };
                if told.is_err() {
                    return;
                }
            }
        });
    }

    async fn list_tools(
        &self,
        _: Option<PaginatedRequestParams>,
        _: RequestContext<RoleServer>,
    ) -> Result<ListToolsResult, ErrorData> {
        Ok(offers::tools())
    }

    async fn list_prompts(
        &self,
        _: Option<PaginatedRequestParams>,
        _: RequestContext<RoleServer>,
    ) -> Result<ListPromptsResult, ErrorData> {
        read(offers::prompts())
    }

    async fn list_resources(
        &self,
        _: Option<PaginatedRequestParams>,
        _: RequestContext<RoleServer>,
    ) -> Result<ListResourcesResult, ErrorData> {
        read(offers::resources())
    }

    async fn list_resource_templates(
        &self,
        _: Option<PaginatedRequestParams>,
        _: RequestContext<RoleServer>,
    ) -> Result<ListResourceTemplatesResult, ErrorData> {
        read(offers::templates())
    }

    async fn call_tool(
        &self,
        request: CallToolRequestParams,
        context: RequestContext<RoleServer>,
    ) -> Result<CallToolResponse, ErrorData> {
        let call = Call::new(&self.states, context, request.input_responses, request.request_state)?;
        let arguments = request.arguments.unwrap_or_default().into();
        match tools::call(self, &request.name, arguments, call).await {
            Ok(response) => Ok(response),
            Err(Stop::Input(questions)) => Ok(questions.into()),
            Err(Stop::Error(error)) => Err(error),
        }
    }

    async fn get_prompt(
        &self,
        request: GetPromptRequestParams,
        context: RequestContext<RoleServer>,
    ) -> Result<GetPromptResponse, ErrorData> {
        let call = Call::new(&self.states, context, request.input_responses, request.request_state)?;
        match offers::prompt(&request.name, &request.arguments.unwrap_or_default().into(), &call).await {
            Ok(messages) => read(messages).map(GetPromptResponse::Complete),
            Err(Stop::Input(questions)) => Ok(questions.into()),
            Err(Stop::Error(error)) => Err(error),
        }
    }

    async fn read_resource(
        &self,
        request: ReadResourceRequestParams,
        _: RequestContext<RoleServer>,
    ) -> Result<ReadResourceResponse, ErrorData> {
        read(offers::contents(&request.uri)?).map(ReadResourceResponse::Complete)
    }

    async fn complete(
        &self,
        request: CompleteRequestParams,
        _: RequestContext<RoleServer>,
    ) -> Result<CompleteResult, ErrorData> {
        read(offers::completion(&request.argument.value))
    }

    async fn set_level(
        &self,
        _: SetLevelRequestParams,
        _: RequestContext<RoleServer>,
    ) -> Result<(), ErrorData> {
        Ok(())
    }

    async fn subscribe(
        &self,
        request: SubscribeRequestParams,
        _: RequestContext<RoleServer>,
    ) -> Result<(), ErrorData> {
        offers::contents(&request.uri).map(drop)
    }

    async fn unsubscribe(
        &self,
        request: UnsubscribeRequestParams,
        _: RequestContext<RoleServer>,
    ) -> Result<(), ErrorData> {
        offers::contents(&request.uri).map(drop)
    }

    fn accepted_subscription_filter(&self, requested: &SubscriptionFilter) -> Option<SubscriptionFilter> {
        Some(requested.clone())
    }

    async fn listen(&self, subscription: SubscriptionContext) -> Result<(), ErrorData> {
        let (mut changes, sink) = (self.changes.subscribe(), subscription.sink());
        loop {
            let change = tokio::select! {
                change = changes.recv() => change,
                () = subscription.cancelled() => return Ok(()),
            };
            // An error: the client did not subscribe to this list, or has disconnected.
            let _ = match change {
                Ok(Change::Tools) => sink.notify_tool_list_changed().await,
                Ok(Change::Prompts) => sink.notify_prompt_list_changed().await,
                Err(_) => return Ok(()),
            };
        }
    }

    async fn get_task(
        &self,
        request: GetTaskParams,
        _: RequestContext<RoleServer>,
    ) -> Result<GetTaskResult, ErrorData> {
        self.tasks.get_task(&request.task_id).map(GetTaskResult::new)
    }

    async fn update_task(
        &self,
        request: UpdateTaskParams,
        _: RequestContext<RoleServer>,
    ) -> Result<(), ErrorData> {
        self.tasks.update_task(&request.task_id, request.input_responses)
    }

    async fn cancel_task(
        &self,
        request: CancelTaskParams,
        _: RequestContext<RoleServer>,
    ) -> Result<(), ErrorData> {
        self.tasks.cancel_task(&request.task_id)
    }
}
