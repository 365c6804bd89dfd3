//! MCP over plain TCP: one JSON message per line.
//!
//! A web page can send a request to any local port. So a connection that does not begin with a JSON object is
//! closed before any of its lines is served. With TLS, the header of a proxy comes before the handshake.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::conversation::{Conversation, Pause, idle};
use super::lines::Lines;
use super::proxy_header;
use super::{HttpProtocol, HttpService};
use crate::auth::Client;
use crate::mcp::RpcError;
use crate::mcp::refusal::Refusal;
use crate::net::{Admitted, PARTING_TIME, Protocol, Socket, Stream, part};
use crate::pipeline::Rejected;
use crate::pipeline::Transport;

/// Response to plain text on a port with TLS.
const USE_TLS: &str = concat!(
    r#"{"jsonrpc":"2.0","error":{"code":-32600,"message":"This port uses TLS: connect with TLS."}}"#,
    "\n"
);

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
            let closing = idle(&mut open, &mut self.socket, leaves.as_mut()).await?;
            // On the heap, so that it takes no memory in between.
            let busy = Box::pin(async {
                let (service, connection) = (&self.protocol.service, self.socket.connection());
                let new =
                    || Conversation::new(service, Transport::Tcp, self.sender.clone(), connection.clone());
                let mut conversation = open.take().unwrap_or_else(new);
                let mut lines = Lines::new(service, &mut self.socket, conversation.client(), &mut has_begun);
                let pause = conversation.serve(&mut lines, leaves.as_mut(), closing).await?;
                open = conversation.is_needed().then_some(conversation);
                io::Result::Ok(pause)
            });
            if busy.await? != Pause::Idle {
                return Ok(());
            }
        }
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
        let (socket, address) =
            (self.http.socket(stream, connection, remote.ip()), remote.ip().to_canonical());
        let mut client = LineClient { protocol: self, socket, sender: Client::identify(address) };
        async move {
            if client.protocol.http.trusts(address) {
                match Box::pin(proxy_header::client(&mut client.socket)).await {
                    Ok(found) => client.sender = Client::identify(found.unwrap_or(address)),
                    Err(error) => return tracing::warn!(%error, %address, "closed a connection of a proxy"),
                }
                client.socket.set_client(client.sender.key());
            }
            client.socket = client
                .socket
                .wrapped(|stream| client.protocol.http.secure(stream, Some(client.sender.key()), USE_TLS));
            match client.serve().await {
                Ok(()) => Box::pin(part(&mut client.socket)).await,
                Err(error) => tracing::debug!(%error, address = %client.sender.address, "a connection ended"),
            }
        }
    }

    async fn refuse(self: Arc<Self>, mut stream: Stream, remote: SocketAddr, refusal: Refusal) {
        if refusal == Refusal::Blocked {
            return;
        }
        if self.http.has_tls() && self.http.trusts(remote.ip().to_canonical()) {
            let header = timeout(PARTING_TIME, proxy_header::client(&mut stream)).await;
            if !matches!(header, Ok(Ok(_))) {
                return;
            }
        }
        let mut stream = self.http.secure(stream, None, USE_TLS);
        let retry_after_ms = 1_000 * refusal.retry_after_s(remote.port().into());
        let error = RpcError::from(refusal).with_data(&serde_json::json!({ "retryAfterMs": retry_after_ms }));
        let line = [&Rejected::from(error).outcome().body, b"\n".as_slice()].concat();
        if matches!(timeout(PARTING_TIME, stream.write_all(&line)).await, Ok(Ok(()))) {
            part(&mut stream).await;
        }
    }
}
