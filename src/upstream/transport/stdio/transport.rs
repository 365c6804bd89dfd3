//! Transport over a child's stdin and stdout: one JSON message per line.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures_util::future::BoxFuture;
use futures_util::stream::{StreamExt, once, pending, unfold};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::child::{Exit, Process, Spawner};
use super::stderr::{self, LastLines};
use crate::mcp::{Era, Request, one_line};
use crate::upstream::failure::Failure;
use crate::upstream::run_beside;
use crate::upstream::transport::lines::{Line, LineReader};
use crate::upstream::transport::{Connection, Connector, Incoming, IncomingStream, Transport};
use crate::upstream::upstream_state::UpstreamState;

/// Messages that may wait to be written to a child.
const OUTBOX_MAX: usize = 64;
/// Time for reading the last output of a child that has ended, on stdout and stderr.
const LAST_OUTPUT: Duration = Duration::from_millis(200);
/// After the child closed its input, how long its last responses are waited for.
const LAST_RESPONSES: Duration = Duration::from_secs(1);

/// Starts children of one upstream.
pub(in crate::upstream) struct StdioConnector {
    pub(in crate::upstream) state: Arc<UpstreamState>,
    pub(in crate::upstream) spawner: Arc<Spawner>,
}

impl Connector for StdioConnector {
    fn connect(&self, _is_shared: bool) -> BoxFuture<'_, Result<Connection, Failure>> {
        Box::pin(async {
            let options = &self.state.options;
            let started = self.spawner.spawn(options).await?;
            self.state.secrets.refresh();
            let pid = started.process.pid();
            let last_lines = Arc::new(LastLines::default());
            let log = stderr::log(self.state.clone(), pid, started.stderr, last_lines.clone());
            let (outbox, queue) = mpsc::channel(OUTBOX_MAX);
            let (closed, deaf) = (CancellationToken::new(), CancellationToken::new());
            // Both tasks end with the child's pipes; the writer also with the transport.
            tokio::spawn(write(started.stdin, queue, closed.clone(), deaf.clone()));
            let ending = ending(started.process.exit(), deaf);
            let bytes_max = options.gateway.message_bytes_max;
            let transport = StdioTransport {
                pid,
                outbox,
                overflow: Arc::new(Semaphore::new(options.gateway.queue_requests_max as usize + OUTBOX_MAX)),
                closed,
                process: Mutex::new(Some(started.process)),
                stderr: (last_lines, Mutex::new(Some(tokio::spawn(log)))),
                step: Duration::from_millis(options.stop_step_ms),
            };
            let incoming = incoming(started.stdout, bytes_max, Box::pin(ending));
            Ok(Connection { transport: Box::new(transport), incoming })
        })
    }

    fn name(&self) -> &'static str {
        "stdio"
    }

    fn starts_process(&self) -> bool {
        true
    }
}

/// One child.
struct StdioTransport {
    pid: u32,
    outbox: mpsc::Sender<Bytes>,
    /// Slots for the node's cancellations and responses while the outbox is full: one for each request that
    /// may run, and some more. The limit is for a child that asks and does not read.
    overflow: Arc<Semaphore>,
    /// Cancelled: stdin is closed.
    closed: CancellationToken,
    process: Mutex<Option<Process>>,
    stderr: (Arc<LastLines>, Mutex<Option<JoinHandle<()>>>),
    /// Longest time of each step of its end.
    step: Duration,
}

impl Transport for StdioTransport {
    fn request(&self, message: Bytes, _: &Request, _: Era) -> IncomingStream {
        let (outbox, closed) = (self.outbox.clone(), self.closed.clone());
        // Only when it is polled: a caller that drops it earlier assumes that the request was not sent.
        let sending = async move {
            // There is almost always room.
            match outbox.try_send(message) {
                Ok(()) => Ok(Incoming::Sent),
                Err(TrySendError::Full(line) | TrySendError::Closed(line)) => {
                    put(outbox, closed, line).await.map(|()| Incoming::Sent)
                }
            }
        };
        once(sending).chain(pending()).boxed()
    }

    fn send(&self, message: Bytes) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(put(self.outbox.clone(), self.closed.clone(), message))
    }

    fn try_send(&self, message: Bytes) -> bool {
        let message = match self.outbox.try_send(message) {
            Err(TrySendError::Full(message)) => message,
            sent => return sent.is_ok(),
        };
        let Ok(index) = self.overflow.clone().try_acquire_owned() else { return false };
        let sending = put(self.outbox.clone(), self.closed.clone(), message);
        run_beside(async move { drop((sending.await, index)) });
        true
    }

    fn notify(&self, message: Bytes) -> bool {
        self.outbox.try_send(message).is_ok()
    }

    fn pid(&self) -> Option<u32> {
        Some(self.pid)
    }

    fn close(&self, reason: Arc<str>) -> BoxFuture<'_, Failure> {
        self.closed.cancel();
        let (process, log) = (self.process.lock().take(), self.stderr.1.lock().take());
        Box::pin(async move {
            let Some(process) = process else { return Failure::Closed(reason) };
            let status = process.end(self.step).await;
            if let Some(log) = log {
                let _ = tokio::time::timeout(LAST_OUTPUT, log).await;
            }
            Failure::Exited { reason, status: status.into(), stderr: self.stderr.0.text().into() }
        })
    }
}

impl Drop for StdioTransport {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

/// Puts a line into the outbox; waits while it is full.
async fn put(outbox: mpsc::Sender<Bytes>, closed: CancellationToken, line: Bytes) -> Result<(), Failure> {
    let sent = tokio::select! {
        sent = outbox.send(line) => sent.is_ok(),
        () = closed.cancelled() => false,
    };
    if sent { Ok(()) } else { Err(Failure::Closed("it closed its standard input".into())) }
}

/// Writes until the transport is closed; cancels `deaf` if the child does not read any more.
async fn write(
    mut stdin: ChildStdin,
    mut queue: mpsc::Receiver<Bytes>,
    closed: CancellationToken,
    deaf: CancellationToken,
) {
    let failed = async {
        while let Some(message) = queue.recv().await {
            if stdin.write_all_buf(&mut one_line(message).chain(&b"\n"[..])).await.is_err() {
                return deaf.cancel();
            }
        }
    };
    let _ = closed.run_until_cancelled(failed).await;
}

type ChildEnding = Pin<Box<dyn Future<Output = &'static str> + Send>>;

/// Resolves when a child will send no more, although its stdout may still be open; returns the reason.
async fn ending(exit: Exit, deaf: CancellationToken) -> &'static str {
    tokio::select! {
        () = exit.wait() => {
            tokio::time::sleep(LAST_OUTPUT).await;
            "its process ended"
        }
        () = deaf.cancelled() => {
            tokio::time::sleep(LAST_RESPONSES).await;
            "it closed its standard input"
        }
    }
}

fn incoming(stdout: ChildStdout, bytes_max: usize, ending: ChildEnding) -> IncomingStream {
    let lines = LineReader::new(stdout, bytes_max);
    let read = |state: Option<(LineReader<ChildStdout>, ChildEnding)>| async {
        let (mut lines, mut ending) = state?;
        let line = tokio::select! {
            line = lines.next() => line.ok_or("it closed its standard output"),
            reason = &mut ending => Err(reason),
        };
        Some(match line {
            Ok(Line::Whole(line)) => (Ok(Incoming::Message(line)), Some((lines, ending))),
            Ok(Line::TooLong(head)) => (Ok(Incoming::TooLong(head)), Some((lines, ending))),
            Err(reason) => (Err(Failure::Closed(reason.into())), None),
        })
    };
    unfold(Some((lines, ending)), read).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::{Message, parse};

    /// A transport without a child, with room for two messages in its outbox and two more beside it.
    fn small_transport() -> (StdioTransport, mpsc::Receiver<Bytes>) {
        let ((outbox, queue), overflow) = (mpsc::channel(2), Arc::new(Semaphore::new(2)));
        let (pid, closed, process) = (0, CancellationToken::new(), Mutex::new(None));
        let (stderr, step) = ((Arc::default(), Mutex::new(None)), Duration::ZERO);
        (StdioTransport { pid, outbox, overflow, closed, process, stderr, step }, queue)
    }

    #[tokio::test]
    async fn a_limited_number_of_own_messages_wait_for_a_full_outbox() {
        let (transport, mut queue) = small_transport();
        for _ in 0..2 {
            let is_taken = ["1", "2", "3", "4", "5"].map(|text| transport.try_send(text.into()));
            assert_eq!(is_taken, [true, true, true, true, false]);
            for text in ["1", "2", "3", "4"] {
                assert_eq!(queue.recv().await.unwrap(), text);
            }
        }
        let is_taken = ["1", "2", "3"].map(|text| transport.notify(text.into()));
        assert_eq!(is_taken, [true, true, false], "notifications of clients do not wait");
    }

    #[tokio::test]
    async fn a_request_that_was_dropped_before_it_was_polled_never_left() {
        let (transport, mut queue) = small_transport();
        let message = Bytes::from_static(br#"{"jsonrpc":"2.0","id":1,"method":"ping"}"#);
        let Ok(Message::Request(request)) = parse(message.clone()) else { panic!("no request") };
        drop(transport.request(message.clone(), &request, Era::Legacy));
        assert!(queue.try_recv().is_err());
        let mut replies = transport.request(message, &request, Era::Legacy);
        assert!(matches!(replies.next().await, Some(Ok(Incoming::Sent))));
        assert!(queue.try_recv().is_ok());
    }

    #[test]
    fn line_ends_inside_a_message_do_not_end_the_line() {
        let pretty = Bytes::from_static(b"{\n  \"a\":\r\n \"x\\ny\"}");
        assert_eq!(&one_line(pretty)[..], b"{   \"a\":   \"x\\ny\"}");
    }
}
