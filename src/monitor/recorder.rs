//! Counts what happens to clients, in the registry of the node.

use std::sync::{Arc, OnceLock};

use crate::mcp::refusal::Refusal;
use crate::mcp::{Method, code};
use crate::telemetry::metrics::{Histogram, Metric, OTHER, Registry};

/// Counts the work of this node; shared by all code that serves clients.
pub struct Recorder {
    metrics: Arc<Registry>,
    /// Response times by [`Method::index`], each found once.
    durations: [OnceLock<Arc<Histogram>>; Method::KNOWN + 1],
}

impl Default for Recorder {
    fn default() -> Recorder {
        Recorder::new(Arc::default())
    }
}

impl Recorder {
    /// Counts in `metrics`.
    #[must_use]
    pub fn new(metrics: Arc<Registry>) -> Recorder {
        Recorder { metrics, durations: [const { OnceLock::new() }; Method::KNOWN + 1] }
    }

    /// All metrics of the node.
    #[must_use]
    pub fn metrics(&self) -> &Arc<Registry> {
        &self.metrics
    }

    /// Counts a message from a client.
    pub fn message_in(&self) {
        self.metrics.add(Metric::MessagesReceived, 1);
    }

    /// Counts a message that has passed the access rules.
    pub fn authorized(&self) {
        self.metrics.add(Metric::MessagesAuthorized, 1);
    }

    /// Counts a request answered after `micros`, with the JSON-RPC code of its error if there was one.
    pub fn responded(&self, method: &Method, micros: u64, error_code: Option<i64>) {
        self.metrics.add(Metric::MessagesSent, 1);
        if let Some(code) = error_code {
            self.metrics.add_to(Metric::RequestsFailed, &error_type(code), 1);
        }
        self.took(method, micros);
    }

    /// Counts the time of a request, with or without a response.
    pub fn took(&self, method: &Method, micros: u64) {
        let durations = self.durations[method.index()].get_or_init(|| {
            let name = if let Method::Other(_) = method { OTHER } else { method.as_str() };
            self.metrics.histogram(Metric::RequestDuration, name)
        });
        durations.record(micros);
    }

    /// Counts a connection of this transport as open until the returned guard is dropped.
    #[must_use]
    pub fn connection_opened(&self, transport: &'static str) -> OpenConnection {
        self.metrics.add_to(Metric::ConnectionsAccepted, transport, 1);
        self.metrics.add_to(Metric::ConnectionsOpen, transport, 1);
        OpenConnection(self.metrics.clone(), transport)
    }

    /// Counts a connection by HTTP as one of another transport until the returned guard is dropped.
    #[must_use]
    pub fn turned_to(&self, transport: &'static str) -> NewTransport {
        self.metrics.add_to(Metric::ConnectionsAccepted, transport, 1);
        self.metrics.add_to(Metric::ConnectionsOpen, transport, 1);
        self.metrics.add_to(Metric::ConnectionsOpen, "http", -1);
        NewTransport(self.metrics.clone(), transport)
    }

    /// Counts a call as running until the returned guard is dropped.
    #[must_use]
    pub fn call_begun(&self) -> RunningCall<'_> {
        self.metrics.add(Metric::CallsInFlight, 1);
        RunningCall(&self.metrics)
    }

    /// Counts a session as open.
    pub fn session_opened(&self) {
        self.metrics.add(Metric::SessionsOpened, 1);
        self.metrics.add(Metric::SessionsOpen, 1);
    }

    /// Counts a session that was evicted.
    pub fn session_evicted(&self) {
        self.metrics.add(Metric::SessionsEvicted, 1);
    }

    /// Counts a message that was refused, by reason.
    pub fn refused(&self, reason: &'static str) {
        self.metrics.add_to(Metric::MessagesRefused, reason, 1);
    }

    /// Counts sessions as ended.
    pub fn sessions_ended(&self, count: usize) {
        self.metrics.add(Metric::SessionsOpen, -i64::try_from(count).unwrap_or(i64::MAX));
    }
}

/// The label of an error: its code if the node knows it. Upstreams may send any.
fn error_type(code: i64) -> String {
    let is_known = code::ALL.contains(&code) || Refusal::by_code(code).is_some();
    if is_known { code.to_string() } else { OTHER.to_owned() }
}

/// One open connection; dropping it counts it as closed.
pub struct OpenConnection(Arc<Registry>, &'static str);

/// Transport that a connection by HTTP has turned to, until this is dropped.
pub struct NewTransport(Arc<Registry>, &'static str);

impl Drop for NewTransport {
    fn drop(&mut self) {
        self.0.add_to(Metric::ConnectionsOpen, self.1, -1);
        self.0.add_to(Metric::ConnectionsOpen, "http", 1);
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.add_to(Metric::ConnectionsOpen, self.1, -1);
    }
}

/// One running call; dropping it counts it as ended.
pub struct RunningCall<'a>(&'a Registry);

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        self.0.add(Metric::CallsInFlight, -1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_all_threads_add_up() {
        let recorder = Arc::new(Recorder::default());
        let threads: Vec<_> = (0..20)
            .map(|_| {
                let recorder = recorder.clone();
                std::thread::spawn(move || {
                    let _open = (recorder.connection_opened("http"), recorder.call_begun());
                    recorder.session_opened();
                    (0..100).for_each(|n| {
                        recorder.message_in();
                        let errors = [None, Some(code::INTERNAL), Some(17), Some(18)];
                        recorder.responded(&Method::ToolsCall, n, errors[usize::try_from(n % 4).unwrap()]);
                        recorder.responded(&Method::Other(format!("x{n}").into()), n, None);
                    });
                })
            })
            .collect();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        let metrics = recorder.metrics();
        for (metric, expected) in [
            (Metric::MessagesReceived, 2_000),
            (Metric::MessagesSent, 4_000),
            (Metric::RequestsFailed, 1_500),
            (Metric::ConnectionsOpen, 0),
            (Metric::ConnectionsAccepted, 20),
            (Metric::SessionsOpen, 20),
            (Metric::CallsInFlight, 0),
        ] {
            assert_eq!(metrics.total(metric), expected, "{metric:?}");
        }
        assert_eq!(metrics.by_label(Metric::RequestsFailed)[OTHER], 1_000, "codes that an upstream made up");
        let durations = metrics.durations(Metric::RequestDuration);
        assert_eq!(durations.keys().collect::<Vec<_>>(), [OTHER, "tools/call"], "clients cannot add names");
        assert_eq!(durations["tools/call"].count, 2_000);
    }
}
