//! The span of a client's request, with names and attributes of the OpenTelemetry conventions for MCP.

use smol_str::ToSmolStr as _;
use tracing::Span as LogSpan;

use super::{Pipeline, RequestContext, Revision};
use crate::mcp::{Message, Method, RawJson, Request, RpcError, is_tool_error};
use crate::telemetry::{OpenSpan, TraceHeaders};

impl Pipeline {
    /// Begins the span of a request if it is sampled, and leaves it in the request for those that serve it.
    /// A stream that stays open has none.
    pub(super) fn begin_span(
        &self,
        message: &mut Message,
        revision: Revision,
        from: &RequestContext,
    ) -> Option<OpenSpan> {
        let Message::Request(request) = message else { return None };
        if !self.traces.are_made() || request.method == Method::Listen {
            return None;
        }
        let sent = request.meta.traceparent.clone().map(|traceparent| {
            let meta = request.params.object("_meta");
            TraceHeaders {
                traceparent,
                tracestate: meta.and_then(|meta| meta.text("tracestate").map(String::from)),
            }
        });
        let header = from.header("traceparent").map(|traceparent| TraceHeaders {
            traceparent: traceparent.to_owned(),
            tracestate: from.header("tracestate").map(ToOwned::to_owned),
        });
        let span = self.traces.begin_request(sent.as_ref(), header.as_ref(), || request.span_name())?;
        span.set("mcp.method.name", request.method.as_str().to_owned());
        span.set("jsonrpc.request.id", request.id.as_json().trim_matches('"').to_owned());
        span.set("client.address", String::from(from.address.to_smolstr()));
        span.set("network.transport", "tcp");
        span.set("network.protocol.name", "http");
        if let Revision::Modern(version) = revision {
            span.set("mcp.protocol.version", version.as_str());
        }
        if let Some(id) = &from.session_id {
            span.set("mcp.session.id", id.to_owned());
        }
        let named = |name| request.params.text(name).map(String::from);
        match request.method {
            Method::ToolsCall => {
                span.set("gen_ai.operation.name", "execute_tool");
                named("name").into_iter().for_each(|tool| span.set("gen_ai.tool.name", tool));
            }
            Method::PromptsGet => {
                named("name").into_iter().for_each(|prompt| span.set("gen_ai.prompt.name", prompt));
            }
            Method::ResourcesRead => {
                named("uri").into_iter().for_each(|uri| span.set("mcp.resource.uri", uri))
            }
            _ => {}
        }
        request.meta.span = Some(span.clone());
        Some(span)
    }
}

/// The context of log lines about `request`: its trace, if it has one.
pub(super) fn log_span(request: &Request) -> LogSpan {
    // It must be there at every log level.
    request
        .meta
        .span
        .as_ref()
        .map_or_else(LogSpan::none, |span| tracing::error_span!("request", trace_id = %span.trace_id()))
}

/// Notes how a request was answered.
pub(super) fn end_span(request: &Request, served: &Result<RawJson, RpcError>) {
    if let Err(error) = served {
        tracing::debug!(
            method = &*request.method,
            code = error.code,
            reason = error.message,
            "a request failed"
        );
    }
    let Some(span) = &request.meta.span else { return };
    match served {
        Err(error) => span.fail(error.code.to_string()),
        Ok(result) if is_tool_error(result) => span.fail(crate::telemetry::metrics::TOOL_ERROR.to_owned()),
        Ok(_) => {}
    }
}
