//! Spans: how long a request of a client took at the node, and at an upstream.
//!
//! The caller gives names and attributes after the OpenTelemetry conventions for MCP (`gen-ai/mcp.md` in
//! open-telemetry/semantic-conventions-genai). While no collector takes traces, nothing is allocated.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator};
use opentelemetry::trace::{
    Link, Span as _, SpanContext, SpanKind, Status, TraceContextExt, Tracer, TracerProvider,
};
use opentelemetry::{Context, KeyValue, Value};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{IdGenerator, RandomIdGenerator, SdkTracer, SdkTracerProvider};
use parking_lot::Mutex;

use super::contact::CollectorContact;

/// Time for the last spans when the node stops.
const LAST_BATCH_TIME: Duration = Duration::from_secs(1);
/// Shorter times between the start of a request and its first call of an upstream are no wait.
const WAIT_LEAST: Duration = Duration::from_millis(1);
/// Attributes for which a new span has capacity.
const USUAL_ATTRIBUTES: usize = 10;

/// Begins spans; a clone is the same. The default begins none.
#[derive(Clone, Debug, Default)]
pub struct Traces(Option<Arc<TracesInner>>);

/// Which requests are traced.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sampling {
    /// Part of the requests, if their client has not decided.
    pub(super) ratio: f64,
    /// A client that sends trace context decides for itself.
    pub(super) follows_clients: bool,
    /// Limit for all, whatever clients decide.
    pub(super) per_second_max: NonZeroU32,
}

#[derive(Debug)]
struct TracesInner {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    sampling: Sampling,
    pace: DefaultDirectRateLimiter,
    contact: Arc<CollectorContact>,
}

/// Position in a trace as it travels: `traceparent` and `tracestate` of
/// <https://www.w3.org/TR/trace-context/>.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of the standard")]
pub struct TraceHeaders {
    pub traceparent: String,
    pub tracestate: Option<String>,
}

/// A span that has begun. A clone is the same span, and it ends with the last one.
#[derive(Clone, Debug)]
pub struct OpenSpan(Arc<OpenSpanInner>);

#[derive(Debug)]
struct OpenSpanInner {
    traces: Traces,
    context: SpanContext,
    span: Mutex<opentelemetry_sdk::trace::Span>,
    began: SystemTime,
    has_failed: AtomicBool,
    /// An upstream was called below it.
    has_called: AtomicBool,
}

impl Traces {
    pub(super) fn new(
        provider: SdkTracerProvider,
        sampling: Sampling,
        contact: Arc<CollectorContact>,
    ) -> Traces {
        let tracer = provider.tracer("erlmcp");
        let pace = RateLimiter::direct(Quota::per_second(sampling.per_second_max));
        Traces(Some(Arc::new(TracesInner { provider, tracer, sampling, pace, contact })))
    }

    /// Whether a request can be traced now.
    #[must_use]
    pub fn are_made(&self) -> bool {
        self.0.as_deref().is_some_and(|inner| inner.contact.is_open())
    }

    /// Begins the span of a client's request if it is sampled. Its parent is the context in the message, else
    /// the one in the header; if there are both, the header's is linked. `name` is only asked for if it is
    /// sampled.
    pub fn begin_request(
        &self,
        message: Option<&TraceHeaders>,
        header: Option<&TraceHeaders>,
        name: impl FnOnce() -> String,
    ) -> Option<OpenSpan> {
        let inner = self.0.as_deref().filter(|inner| inner.contact.is_open())?;
        let (message, header) =
            (message.and_then(TraceHeaders::context), header.and_then(TraceHeaders::context));
        let (parent, link) = if message.is_some() { (message, header) } else { (header, None) };
        let decided = parent.as_ref().filter(|_| inner.sampling.follows_clients).map(SpanContext::is_sampled);
        if !decided.unwrap_or_else(|| chance() < inner.sampling.ratio) {
            return None;
        }
        if inner.pace.check().is_err() {
            inner.contact.too_many();
            return None;
        }
        self.begin(inner, parent, link, SpanKind::Server, name())
    }

    fn begin(
        &self,
        inner: &TracesInner,
        parent: Option<SpanContext>,
        link: Option<SpanContext>,
        kind: SpanKind,
        name: String,
    ) -> Option<OpenSpan> {
        if !inner.contact.queue() {
            return None;
        }
        let root = Context::new();
        let parent = parent.map_or(root.clone(), |parent| root.with_remote_span_context(parent));
        let began = opentelemetry::time::now();
        let mut span = inner.tracer.span_builder(name).with_kind(kind).with_start_time(began);
        span.attributes = Some(Vec::with_capacity(USUAL_ATTRIBUTES));
        let span = span.with_links(link.into_iter().map(Link::with_context).collect());
        let span = span.start_with_context(&inner.tracer, &parent);
        Some(OpenSpan(Arc::new(OpenSpanInner {
            traces: self.clone(),
            context: span.span_context().clone(),
            span: Mutex::new(span),
            began,
            has_failed: AtomicBool::new(false),
            has_called: AtomicBool::new(false),
        })))
    }

    /// Sends the last spans, for a short time at most. Blocks.
    pub fn stop(&self) {
        if let Some(inner) = &self.0 {
            // A collector that does not take them was reported before.
            let _ = inner.provider.shutdown_with_timeout(LAST_BATCH_TIME);
        }
    }
}

/// A random number from 0 to 1.
fn chance() -> f64 {
    let bytes = RandomIdGenerator::default().new_span_id().to_bytes();
    let [a, b, c, d, ..] = bytes;
    f64::from(u32::from_be_bytes([a, b, c, d])) / f64::from(u32::MAX)
}

impl TraceHeaders {
    /// The position, if it is valid.
    fn context(&self) -> Option<SpanContext> {
        // The SDK takes identifiers that are too short.
        if !self.traceparent.split('-').take(4).map(str::len).eq([2, 32, 16, 2]) {
            return None;
        }
        let context = TraceContextPropagator::new().extract_with_context(&Context::new(), self);
        Some(context.span().span_context().clone()).filter(SpanContext::is_valid)
    }
}

impl Extractor for TraceHeaders {
    fn get(&self, key: &str) -> Option<&str> {
        match key {
            "traceparent" => Some(&self.traceparent),
            "tracestate" => self.tracestate.as_deref(),
            _ => None,
        }
    }

    fn keys(&self) -> Vec<&str> {
        vec!["traceparent", "tracestate"]
    }
}

impl Injector for TraceHeaders {
    fn set(&mut self, key: &str, value: String) {
        match key {
            "traceparent" => self.traceparent = value,
            _ => self.tracestate = Some(value).filter(|value| !value.is_empty()),
        }
    }
}

impl OpenSpan {
    /// Adds an attribute.
    pub fn set(&self, name: &'static str, value: impl Into<Value>) {
        self.0.span.lock().set_attribute(KeyValue::new(name, value));
    }

    /// Gives it another name.
    pub fn rename(&self, name: String) {
        self.0.span.lock().update_name(name);
    }

    /// Marks the span as failed. `error_type` is a JSON-RPC code or one of a few words; the first one counts.
    pub fn fail(&self, error_type: String) {
        if !self.0.has_failed.swap(true, Ordering::Relaxed) {
            if let Ok(code) = error_type.parse::<i64>() {
                self.set("rpc.response.status_code", code.to_string());
            }
            self.set("error.type", error_type);
            self.0.span.lock().set_status(Status::error(""));
        }
    }

    /// Begins the span of a request to an upstream below this one. If the client's request had to wait for
    /// it, such as for its start, this span says how long.
    #[must_use]
    pub fn begin_call(&self, name: String) -> Option<OpenSpan> {
        let span = &*self.0;
        let waited = span.began.elapsed().unwrap_or_default();
        if !span.has_called.swap(true, Ordering::Relaxed) && waited >= WAIT_LEAST {
            let waited = KeyValue::new("erlmcp.wait.duration", waited.as_secs_f64());
            span.span.lock().add_event("waited for the upstream", vec![waited]);
        }
        let inner = span.traces.0.as_deref()?;
        span.traces.begin(inner, Some(span.context.clone()), None, SpanKind::Client, name)
    }

    /// Identifier of its trace, for log lines.
    #[must_use]
    pub fn trace_id(&self) -> impl std::fmt::Display + use<> {
        self.0.context.trace_id()
    }

    /// This span as the parent of those of another server.
    #[must_use]
    pub fn headers(&self) -> TraceHeaders {
        let mut headers = TraceHeaders::default();
        let context = Context::new().with_remote_span_context(self.0.context.clone());
        TraceContextPropagator::new().inject_context(&context, &mut headers);
        headers
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::SpanId;
    use opentelemetry_sdk::trace::{InMemorySpanExporter, SpanData};

    use super::*;
    use crate::telemetry::metrics::{Metric, Registry};

    const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    const NOT_SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";

    fn traces(ratio: f64) -> (Traces, InMemorySpanExporter, Arc<Registry>) {
        let (exporter, metrics) = (InMemorySpanExporter::default(), Arc::<Registry>::default());
        let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
        let per_second_max = NonZeroU32::new(50).unwrap();
        let contact = CollectorContact::new("http://c".to_owned(), 1_000, metrics.clone());
        contact.looked(Ok(()));
        let sampling = Sampling { ratio, follows_clients: true, per_second_max };
        (Traces::new(provider, sampling, contact), exporter, metrics)
    }

    fn sent(traceparent: &str) -> TraceHeaders {
        TraceHeaders { traceparent: traceparent.to_owned(), tracestate: Some("a=1".to_owned()) }
    }

    fn begin(traces: &Traces, traceparent: &str) -> Option<OpenSpan> {
        traces.begin_request(Some(&sent(traceparent)), None, || "tools/call echo".to_owned())
    }

    #[test]
    fn a_trace_goes_from_the_client_through_the_node_to_its_upstream() {
        let (traces, exporter, _) = traces(0.0);
        let request = begin(&traces, SAMPLED).unwrap();
        let call = request.begin_call("tools/call echo".to_owned()).unwrap();
        let onward = call.headers();
        request.fail("timeout".to_owned());
        request.fail("-32603".to_owned());
        drop((call, request));
        let [call, request]: [SpanData; 2] = exporter.get_finished_spans().unwrap().try_into().unwrap();
        assert_eq!(request.parent_span_id.to_string(), "b7ad6b7169203331");
        assert_eq!(call.parent_span_id, request.span_context.span_id());
        assert_eq!((request.span_kind, call.span_kind), (SpanKind::Server, SpanKind::Client));
        assert_eq!(request.attributes, [KeyValue::new("error.type", "timeout")], "the first error counts");
        let expected = format!("00-0af7651916cd43dd8448eb211c80319c-{}-01", call.span_context.span_id());
        assert_eq!(onward, TraceHeaders { traceparent: expected, tracestate: Some("a=1".to_owned()) });
    }

    #[test]
    fn a_wait_for_the_upstream_is_an_event_of_the_request() {
        let (traces, exporter, _) = traces(1.0);
        let request = begin(&traces, SAMPLED).unwrap();
        while request.0.began.elapsed().unwrap() <= WAIT_LEAST {}
        (0..2).for_each(|_| drop(request.begin_call("tools/call echo".to_owned())));
        drop(request);
        let spans = exporter.get_finished_spans().unwrap();
        let events: Vec<_> =
            spans.iter().flat_map(|span| span.events.iter()).map(|event| &*event.name).collect();
        assert_eq!(events, ["waited for the upstream"], "only the first call can have waited");
    }

    #[test]
    fn the_context_in_a_message_counts_before_that_in_a_header() {
        let (traces, exporter, _) = traces(0.0);
        let header = sent(&SAMPLED.replace("0af7", "1111"));
        for message in [Some(&sent(SAMPLED)), Some(&sent("nothing")), None] {
            assert!(traces.begin_request(message, Some(&header), || "ping".to_owned()).is_some());
        }
        let spans = exporter.get_finished_spans().unwrap();
        let starts: Vec<_> = spans
            .iter()
            .map(|span| (span.span_context.trace_id().to_string()[..4].to_owned(), span.links.len()))
            .collect();
        assert_eq!(starts, [("0af7".to_owned(), 1), ("1111".to_owned(), 0), ("1111".to_owned(), 0)]);
    }

    #[test]
    fn the_client_decides_what_is_sampled_but_not_how_much() {
        let ((all, exporter, _), (none, _, metrics)) = (traces(1.0), traces(0.0));
        assert!(begin(&all, NOT_SAMPLED).is_none(), "the client wants none");
        let malformed = [
            "",
            "00-0-0-01",
            &SAMPLED.replace("31-01", "-01"),
            &SAMPLED.to_uppercase(),
            &SAMPLED.replace("00-", "ff-"),
        ];
        for text in malformed {
            assert!(begin(&none, text).is_none() && begin(&all, text).is_some(), "{text}");
        }
        let roots = exporter.get_finished_spans().unwrap();
        assert_eq!(roots.len(), malformed.len());
        assert!(roots.iter().all(|root| root.parent_span_id == SpanId::INVALID));
        let start_ms = crate::util::clock::monotonic_ms();
        let sampled = (0..1_000).filter(|_| begin(&none, SAMPLED).is_some()).count();
        // The limiter reads the real clock, and earns a span in 20 ms.
        let earned = usize::try_from((crate::util::clock::monotonic_ms() - start_ms) / 20 + 2).unwrap();
        assert!((50..=50 + earned).contains(&sampled), "{sampled}, of which 50 at once");
        assert_eq!(metrics.by_label(Metric::TelemetryDropped)["too_many"], 1_000 - sampled as u64);
    }

    #[test]
    fn without_a_collector_there_are_no_spans() {
        assert!(begin(&Traces::default(), SAMPLED).is_none());
        let (traces, ..) = traces(1.0);
        traces.0.as_deref().unwrap().contact.sent(0, Some("it is away".to_owned()));
        assert!(begin(&traces, SAMPLED).is_none() && !traces.are_made());
    }
}
