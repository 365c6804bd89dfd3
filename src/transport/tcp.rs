//! MCP over plain TCP: one JSON message per line.
//!
//! A web page can send a request to any local port. So a connection that does not begin with a JSON object is
//! closed before any of its lines is served.

use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::conversation::{Conversation, Wakeup, idle};
use super::lines::{LineBuffer, ReceivedLine};
use super::proxy_header;
use super::{HttpProtocol, HttpService};
use crate::auth::Client;
use crate::mcp::refusal::Refusal;
use crate::mcp::{RpcError, code, one_line};
use crate::net::{Admitted, PARTING_TIME, Protocol, Socket, Stream, part};
use crate::pipeline::Rejected;
use crate::pipeline::Transport;

/// Serves lines.
pub struct LineProtocol {
    service: Arc<HttpService>,
    http: Arc<HttpProtocol>,
}

impl LineProtocol {
    /// Serves the messages of the pipeline behind `service`, within the limits of `http`.
    #[must_use]
    pub fn new(service: Arc<HttpService>, http: Arc<HttpProtocol>) -> Arc<LineProtocol> {
        Arc::new(LineProtocol { service, http })
    }
}

/// One client.
struct LineClient {
    protocol: Arc<LineProtocol>,
    socket: Socket<Stream>,
    sender: Client,
}

impl LineClient {
    /// Serves it until it has closed its sending side, or is to leave, and has all responses.
    async fn serve(&mut self) -> io::Result<()> {
        let activity = self.socket.connection().activity.clone();
        let mut leaves = pin!(activity.leaves());
        let (mut open, mut has_begun) = (None, false);
        loop {
            // While nothing happens, a client holds no more than this.
            let message = match idle(&mut open, &mut self.socket, leaves.as_mut()).await? {
                Wakeup::Message(message) => Some(message),
                Wakeup::Leaves(_) => return Ok(()),
                Wakeup::Arrived | Wakeup::Silence => None,
            };
            // On the heap, so that it takes no memory in between.
            let busy = Box::pin(async {
                let (service, connection) = (&self.protocol.service, self.socket.connection());
                let new = || {
                    Box::new(Conversation::new(
                        service,
                        Transport::Tcp,
                        self.sender.clone(),
                        connection.clone(),
                    ))
                };
                let mut conversation = open.take().unwrap_or_else(new);
                let mut lines = LineBuffer::new(service, self.sender.key(), has_begun);
                if let Some(message) = message {
                    self.write(message, &mut conversation).await?;
                }
                let may_go_on = self.converse(&mut conversation, &mut lines, leaves.as_mut()).await?;
                has_begun = lines.has_begun();
                open = conversation.is_needed().then_some(conversation);
                io::Result::Ok(may_go_on)
            });
            if !busy.await? {
                return Ok(());
            }
        }
    }

    /// Serves what arrives until there is nothing left to do for now. Returns whether the client may send
    /// more.
    async fn converse(
        &mut self,
        conversation: &mut Conversation,
        lines: &mut LineBuffer,
        mut leaves: Pin<&mut impl Future<Output = bool>>,
    ) -> io::Result<bool> {
        let (mut is_open, mut is_waiting) = (true, false);
        while is_open || conversation.is_serving() {
            let may_read = is_open && !conversation.is_full();
            let line = tokio::select! {
                biased;
                message = conversation.next() => {
                    self.write(message, conversation).await?;
                    continue;
                }
                line = lines.next(&mut self.socket), if may_read => line?,
                _ = &mut leaves, if is_open => None,
                () = ready(()), if may_read && !is_waiting => {
                    if lines.is_empty() {
                        return Ok(true);
                    }
                    is_waiting = true;
                    continue;
                }
            };
            is_waiting = false;
            let (message, is_last) = match line {
                None => (None, true),
                Some(Err(error)) => (Some(Rejected::from(error).outcome().body), true),
                Some(Ok(ReceivedLine { text, charged, is_first })) => {
                    let response = conversation.take(text, charged).await;
                    let is_refused =
                        response.as_ref().is_some_and(|response| response.error_code == Some(code::PARSE));
                    (response.map(|response| response.message), is_first && is_refused)
                }
            };
            is_open = !is_last;
            if let Some(message) = message {
                self.write(message, conversation).await?;
            }
        }
        Ok(false)
    }

    /// Writes a message as one line. Large ones count towards `http.responses_bytes_max` meanwhile.
    async fn write(&mut self, message: Bytes, conversation: &mut Conversation) -> io::Result<()> {
        let _held = conversation.hold(self.protocol.http.responses(), message.len());
        self.socket.write_all_buf(&mut one_line(message).chain(b"\n".as_slice())).await
    }
}

impl Protocol for LineProtocol {
    const NAME: &str = "tcp";

    // Not an `async fn`: it would hold its parameters twice.
    fn serve(
        self: Arc<Self>,
        stream: Stream,
        remote: SocketAddr,
        connection: Admitted,
    ) -> impl Future<Output = ()> + Send {
        let (socket, address) = (self.http.socket(stream, connection), remote.ip().to_canonical());
        let mut client = LineClient { protocol: self, socket, sender: Client::identify(address) };
        async move {
            if client.protocol.http.trusts(address) {
                match Box::pin(proxy_header::client(&mut client.socket)).await {
                    Ok(found) => client.sender = Client::identify(found.unwrap_or(address)),
                    Err(error) => return tracing::warn!(%error, %address, "closed a connection of a proxy"),
                }
            }
            match client.serve().await {
                Ok(()) => Box::pin(part(&mut client.socket)).await,
                Err(error) => tracing::debug!(%error, address = %client.sender.address, "a connection ended"),
            }
        }
    }

    async fn refuse(self: Arc<Self>, mut stream: Stream, _: SocketAddr, refusal: Refusal) {
        let error = RpcError::from(refusal);
        let line = [&Rejected::from(error).outcome().body, b"\n".as_slice()].concat();
        if matches!(timeout(PARTING_TIME, stream.write_all(&line)).await, Ok(Ok(()))) {
            part(&mut stream).await;
        }
    }
}
