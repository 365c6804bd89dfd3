//! The phase `record`: the metrics and the span of a message, written once, however it ends.
//!
//! Names and attributes of spans follow the OpenTelemetry conventions for MCP.

use std::sync::Arc;

use smol_str::ToSmolStr as _;
use tracing::Span as LogSpan;

use super::admit::delayed;
use super::parse::Parsed;
use super::revision::Revision;
use super::{EncodedResponse, Rejected, Reply, RequestContext, Transport};
use crate::mcp::refusal::Refusal;
use crate::mcp::{Era, Message, Method, Request};
use crate::monitor::Recorder;
use crate::router::Resolved;
use crate::session::id_digest;
use crate::telemetry::{OpenSpan, TraceHeaders, Traces};
use crate::util::clock;

/// What is known of one message until it ends. Dropping it records a request that its client gave up.
pub(super) struct Record {
    /// `None` once it is recorded, or if another node records it.
    recorder: Option<Arc<Recorder>>,
    started_us: u64,
    /// `None` unless it is a valid request.
    method: Option<Method>,
    is_valid: bool,
    is_in_session: bool,
    span: Option<OpenSpan>,
}

impl Record {
    /// A message has arrived. The node of its client has counted a forwarded one as received.
    pub(super) fn begin(recorder: &Arc<Recorder>, is_forwarded: bool) -> Record {
        if !is_forwarded {
            recorder.message_in();
        }
        let (recorder, started_us) = (Some(recorder.clone()), clock::monotonic_us());
        Record { recorder, started_us, method: None, is_valid: false, is_in_session: false, span: None }
    }

    /// Notes what the message is. With `traces`, a request gets its span, for those that serve it.
    pub(super) fn parsed(&mut self, parsed: &mut Parsed, context: &RequestContext, traces: Option<&Traces>) {
        (self.is_valid, self.is_in_session) =
            (true, parsed.era() == Era::Legacy && context.session_id.is_some());
        let Message::Request(request) = &mut parsed.message else { return };
        self.method = Some(request.method.clone());
        // A stream that stays open has no span.
        if let Some(traces) = traces.filter(|traces| traces.are_made() && request.method != Method::Listen) {
            self.span = begin_span(traces, request, parsed.revision, context);
            request.meta.span.clone_from(&self.span);
        }
    }

    /// The message is forwarded. Its home records the rest, because it knows what the name resolves to.
    pub(super) fn leave_to_home(&mut self) {
        self.recorder = None;
    }

    /// Notes the tool, prompt or resource, under the name that it is listed with.
    pub(super) fn resolved(&self, resolved: &Resolved) {
        let (Some(span), Some(method)) = (&self.span, &self.method) else { return };
        let key = match method {
            Method::ToolsCall => "gen_ai.tool.name",
            Method::PromptsGet => "gen_ai.prompt.name",
            // Resources are too many for the name of a span.
            _ => {
                return resolved
                    .uri()
                    .into_iter()
                    .for_each(|uri| span.set("mcp.resource.uri", uri.to_owned()));
            }
        };
        if let Some((_, exposed)) = resolved.name() {
            span.rename([method.as_str(), " ", exposed].concat());
            span.set(key, exposed.to_owned());
        }
    }

    /// Records the `outcome` of the phases, or lets a call do that when it ends. Returns the reply.
    pub(super) fn end(self, outcome: Result<Reply, Rejected>) -> Reply {
        match outcome {
            Ok(Reply::Events(mut events)) => {
                match events.call() {
                    Some(call) => call.record_in(self),
                    None => self.responded(None),
                }
                Reply::Events(events)
            }
            Ok(reply) => {
                self.responded(match &reply {
                    Reply::Response(response) | Reply::Opened(response, _) => response.error_code,
                    _ => None,
                });
                reply
            }
            // Notifications and responses have no response, so above a limit they are dropped.
            Err(rejected)
                if self.is_valid
                    && self.method.is_none()
                    && Refusal::by_code(rejected.error.code).is_some() =>
            {
                self.recorder.as_ref().inspect(|recorder| recorder.refused(rejected.reason()));
                Reply::Delayed(Box::pin(delayed(Reply::Nothing)))
            }
            Err(rejected) => Reply::Response(self.refused(rejected)),
        }
    }

    /// Records the response to a request, with the code of its error if it is one.
    pub(super) fn responded(mut self, error_code: Option<i64>) {
        if let (Some(span), Some(code)) = (&self.span, error_code) {
            span.fail(code.to_string());
        }
        if let (Some(recorder), Some(method)) = (self.recorder.take(), &self.method) {
            recorder.responded(method, self.micros(), error_code);
        }
    }

    /// Records a message that is not served, and returns its response.
    pub(super) fn refused(mut self, mut rejected: Rejected) -> EncodedResponse {
        // In a session, clients close their connection after any other status than 200. 404 means that the
        // session does not exist.
        if self.is_in_session && rejected.error.status != 404 {
            rejected.error.status = 200;
        }
        self.recorder.take().inspect(|recorder| recorder.refused(rejected.reason()));
        self.span.take().inspect(|span| span.fail(rejected.error.code.to_string()));
        rejected.outcome()
    }

    fn micros(&self) -> u64 {
        clock::monotonic_us().saturating_sub(self.started_us)
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        if let (Some(recorder), Some(method)) = (&self.recorder, &self.method) {
            recorder.took(method, self.micros());
        }
    }
}

/// Begins the span of `request` if it is sampled.
fn begin_span(
    traces: &Traces,
    request: &Request,
    revision: Revision,
    from: &RequestContext,
) -> Option<OpenSpan> {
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
    let span = traces.begin_request(sent.as_ref(), header.as_ref(), || request.method.as_str().to_owned())?;
    span.set("mcp.method.name", request.method.as_str().to_owned());
    span.set("jsonrpc.request.id", request.id.as_json().trim_matches('"').to_owned());
    span.set("client.address", String::from(from.client.address.to_smolstr()));
    span.set("network.transport", "tcp");
    match from.transport {
        Transport::StreamableHttp | Transport::Sse => span.set("network.protocol.name", "http"),
        Transport::WebSocket => span.set("network.protocol.name", "websocket"),
        Transport::Tcp => {}
    }
    if let Revision::Modern(version) = revision {
        span.set("mcp.protocol.version", version.as_str());
    }
    if let Some(id) = &from.session_id {
        span.set("mcp.session.id", id_digest(id));
    }
    if request.method == Method::ToolsCall {
        span.set("gen_ai.operation.name", "execute_tool");
    }
    Some(span)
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
