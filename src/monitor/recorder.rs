//! Counts what happens to clients, in the register of the node.

use std::sync::{Arc, OnceLock};

use crate::mcp::refusal::Refusal;
use crate::mcp::{Method, code};
use crate::telemetry::metrics::{Figure, Histogram, OTHER, Register};

/// Counts the work of this node; shared by all code that serves clients.
pub struct Recorder {
    figures: Arc<Register>,
    /// Times to answer by [`Method::place`], each found once.
    durations: [OnceLock<Arc<Histogram>>; Method::KNOWN + 1],
}

impl Default for Recorder {
    fn default() -> Recorder {
        Recorder::new(Arc::default())
    }
}

impl Recorder {
    /// Counts in `figures`.
    #[must_use]
    pub fn new(figures: Arc<Register>) -> Recorder {
        Recorder { figures, durations: [const { OnceLock::new() }; Method::KNOWN + 1] }
    }

    /// All figures of the node.
    #[must_use]
    pub fn figures(&self) -> &Arc<Register> {
        &self.figures
    }

    /// Counts a message from a client.
    pub fn message_in(&self) {
        self.figures.add(Figure::MessagesReceived, 1);
    }

    /// Counts a request answered after `micros`, with the JSON-RPC code of its error if there was one.
    pub fn answered(&self, method: &Method, micros: u64, error_code: Option<i64>) {
        self.figures.add(Figure::MessagesSent, 1);
        if let Some(code) = error_code {
            self.figures.add_to(Figure::RequestsFailed, &error_type(code), 1);
        }
        let durations = self.durations[method.place()].get_or_init(|| {
            let name = if let Method::Other(_) = method { OTHER } else { method.as_str() };
            self.figures.histogram(Figure::RequestDuration, name)
        });
        durations.record(micros);
    }

    /// Counts a connection of this transport as open until the returned guard is dropped.
    #[must_use]
    pub fn connection_opened(&self, transport: &'static str) -> OpenConnection {
        self.figures.add_to(Figure::ConnectionsAccepted, transport, 1);
        self.figures.add_to(Figure::ConnectionsOpen, transport, 1);
        OpenConnection(self.figures.clone(), transport)
    }

    /// Counts a connection by HTTP as one of another transport until the returned guard is dropped.
    #[must_use]
    pub fn turned_to(&self, transport: &'static str) -> NewTransport {
        self.figures.add_to(Figure::ConnectionsAccepted, transport, 1);
        self.figures.add_to(Figure::ConnectionsOpen, transport, 1);
        self.figures.add_to(Figure::ConnectionsOpen, "http", -1);
        NewTransport(self.figures.clone(), transport)
    }

    /// Counts a call as running until the returned guard is dropped.
    #[must_use]
    pub fn call_begun(&self) -> RunningCall<'_> {
        self.figures.add(Figure::CallsRunning, 1);
        RunningCall(&self.figures)
    }

    /// Counts a session as open.
    pub fn session_opened(&self) {
        self.figures.add(Figure::SessionsOpened, 1);
        self.figures.add(Figure::SessionsOpen, 1);
    }

    /// Counts a session that was ended to make room for others.
    pub fn session_displaced(&self) {
        self.figures.add(Figure::SessionsDisplaced, 1);
    }

    /// Counts a message that was refused, by reason.
    pub fn refused(&self, reason: &'static str) {
        self.figures.add_to(Figure::MessagesRefused, reason, 1);
    }

    /// Counts sessions as ended.
    pub fn sessions_ended(&self, count: usize) {
        self.figures.add(Figure::SessionsOpen, -i64::try_from(count).unwrap_or(i64::MAX));
    }
}

/// The label of an error: its code if the node knows it. Upstreams may send any.
fn error_type(code: i64) -> String {
    let is_known = code::ALL.contains(&code) || Refusal::by_code(code).is_some();
    if is_known { code.to_string() } else { OTHER.to_owned() }
}

/// One open connection; dropping it counts it as closed.
pub struct OpenConnection(Arc<Register>, &'static str);

/// Transport that a connection by HTTP has turned to, until this is dropped.
pub struct NewTransport(Arc<Register>, &'static str);

impl Drop for NewTransport {
    fn drop(&mut self) {
        self.0.add_to(Figure::ConnectionsOpen, self.1, -1);
        self.0.add_to(Figure::ConnectionsOpen, "http", 1);
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.add_to(Figure::ConnectionsOpen, self.1, -1);
    }
}

/// One running call; dropping it counts it as ended.
pub struct RunningCall<'a>(&'a Register);

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        self.0.add(Figure::CallsRunning, -1);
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
                        recorder.answered(&Method::ToolsCall, n, errors[usize::try_from(n % 4).unwrap()]);
                        recorder.answered(&Method::Other(format!("x{n}").into()), n, None);
                    });
                })
            })
            .collect();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        let figures = recorder.figures();
        for (figure, expected) in [
            (Figure::MessagesReceived, 2_000),
            (Figure::MessagesSent, 4_000),
            (Figure::RequestsFailed, 1_500),
            (Figure::ConnectionsOpen, 0),
            (Figure::ConnectionsAccepted, 20),
            (Figure::SessionsOpen, 20),
            (Figure::CallsRunning, 0),
        ] {
            assert_eq!(figures.total(figure), expected, "{figure:?}");
        }
        assert_eq!(figures.by_label(Figure::RequestsFailed)[OTHER], 1_000, "codes that an upstream made up");
        let durations = figures.durations(Figure::RequestDuration);
        assert_eq!(durations.keys().collect::<Vec<_>>(), [OTHER, "tools/call"], "clients cannot add names");
        assert_eq!(durations["tools/call"].count, 2_000);
    }
}
