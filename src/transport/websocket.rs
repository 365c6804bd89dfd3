//! MCP over WebSocket: one JSON message in each text message.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::CapacityError;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::frame::{CloseFrame, Frame};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::connection_info::ConnectionInfo;
use super::conversation::{Conversation, Pause, idle};
use super::link::{Link, Received};
use super::partial::{Abandoned, Partial};
use super::websocket_meter::Meter;
use super::{HttpService, response};
use crate::access::Key;
use crate::auth::Client;
use crate::mcp::RpcError;
use crate::net::{Socket, Stream, part};
use crate::pipeline::{Header, Transport};

/// Subprotocol of MCP, chosen if the client offers it.
const SUBPROTOCOL: &str = "mcp";
/// Read buffer of a connection that is busy.
const READ_BYTES: usize = 4096;
/// Longest part in which a response is sent: the buffer for writing keeps its greatest size.
const FRAME_BYTES: usize = 16 * 1024;
/// Silence after which the client is asked whether it is there.
const PING_TIME: Duration = Duration::from_secs(30);
/// Pings without a response after which it is not.
const PINGS_MAX: u32 = 2;
/// Time for a client to confirm the end.
const PARTING_TIME: Duration = Duration::from_secs(1);

/// Mark in the extensions of a response: the connection goes on as a WebSocket of this service, for the
/// client.
#[derive(Clone)]
pub(super) struct BecomesWebSocket(Arc<HttpService>, Client, Option<Arc<Key>>, Box<[Header]>);

/// Responds to the request to change to a WebSocket; another request gets status 426.
pub(super) fn accept(service: &Arc<HttpService>, sender: ConnectionInfo, headers: &HeaderMap) -> Response {
    let has = |name, token| response::has_token(headers, name, token);
    let key = headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| {
        has(header::UPGRADE, "websocket")
            && has(header::CONNECTION, "upgrade")
            && has(header::SEC_WEBSOCKET_VERSION, "13")
    });
    let Some(key) = key else {
        let mut response =
            response::error(RpcError::invalid_request("this path is for WebSocket clients").with_status(426));
        response.headers_mut().extend(upgrade());
        response.headers_mut().insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        return response;
    };
    let Ok(accepted) = HeaderValue::from_str(&derive_accept_key(key.as_bytes())) else {
        unreachable!("the key of a response is base64")
    };
    let mut response = response::empty(StatusCode::SWITCHING_PROTOCOLS);
    response.headers_mut().extend(upgrade());
    response.headers_mut().insert(header::SEC_WEBSOCKET_ACCEPT, accepted);
    if has(header::SEC_WEBSOCKET_PROTOCOL, SUBPROTOCOL) {
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(SUBPROTOCOL));
    }
    let forwarded = service.kept_headers(headers, |_| false).into();
    response.extensions_mut().insert(BecomesWebSocket(service.clone(), sender.client, sender.key, forwarded));
    response
}

fn upgrade() -> HeaderMap {
    let of = HeaderValue::from_static;
    HeaderMap::from_iter([(header::UPGRADE, of("websocket")), (header::CONNECTION, of("upgrade"))])
}

/// The service to a client by WebSocket.
pub(super) struct WebSocket {
    service: Arc<HttpService>,
    client: Client,
    key: Option<Arc<Key>>,
    /// Those of its first request that an upstream gets.
    headers: Box<[Header]>,
}

impl WebSocket {
    /// Serves a client whose request was answered with `becomes`.
    pub(super) fn new(becomes: BecomesWebSocket) -> WebSocket {
        let BecomesWebSocket(service, client, key, headers) = becomes;
        WebSocket { service, client, key, headers }
    }

    /// Serves the client until one of both ends the connection.
    pub(super) fn serve(self, mut socket: Box<Socket<Stream>>) -> impl Future<Output = ()> + Send {
        let counted = self.service.pipeline.recorder().turned_to("websocket");
        async move {
            match self.converse(&mut socket).await {
                Ok(()) => Box::pin(part(&mut socket)).await,
                Err(error) => tracing::debug!(%error, address = %self.client.address, "a WebSocket ended"),
            }
            drop(counted);
        }
    }

    async fn converse(&self, socket: &mut Socket<Stream>) -> std::io::Result<()> {
        let connection = socket.connection().clone();
        let mut leaves = pin!(connection.activity.leaves());
        let (mut silence, mut client) = (Silence::new(), None::<Box<Conversation>>);
        let mut closing = None;
        loop {
            let busy = async {
                let mut frames = Frames::new(self, socket, &mut silence).await;
                let new = || {
                    Conversation::new(
                        &self.service,
                        Transport::WebSocket,
                        self.client.clone(),
                        connection.clone(),
                    )
                    .with_headers(self.headers.to_vec())
                    .until_ended(self.key.as_deref())
                };
                let mut conversation = client.take().unwrap_or_else(new);
                let code = match conversation.serve(&mut frames, leaves.as_mut(), closing).await {
                    Ok(Pause::Idle) => {
                        client = conversation.is_needed().then_some(conversation);
                        return true;
                    }
                    Ok(Pause::Leaves(false)) => (CloseCode::Restart, String::new()),
                    Ok(Pause::Leaves(true) | Pause::Ended) => (CloseCode::Away, String::new()),
                    Err(code) => code,
                };
                drop(conversation);
                frames.close(code).await;
                false
            };
            // On the heap, so that it takes no memory in between.
            if !Box::pin(busy).await {
                return Ok(());
            }
            // While nothing happens, a connection holds no more than this.
            closing = tokio::select! {
                biased;
                closing = idle(&mut client, socket, leaves.as_mut()) => closing?,
                () = poll_fn(|cx| silence.poll_due(cx)) => None,
            };
        }
    }
}

/// Time since the last message from the client.
struct Silence {
    heard: Instant,
    /// Pings since then.
    pings: u32,
    timer: Pin<Box<Sleep>>,
}

impl Silence {
    fn new() -> Silence {
        Silence { heard: Instant::now(), pings: 0, timer: Box::pin(sleep(PING_TIME)) }
    }

    /// Ready while the next ping is due.
    fn poll_due(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            // The timer is not set at each message.
            let due = self.heard + PING_TIME * (self.pings + 1);
            if due <= Instant::now() {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset(due);
        }
    }

    fn end(&mut self) {
        (self.heard, self.pings) = (Instant::now(), 0);
    }
}

/// The code and the reason with which a connection is closed.
type Close = (CloseCode, String);

/// The frames of a connection, while it is busy.
struct Frames<'a> {
    stream: WebSocketStream<Meter<'a>>,
    partial: Partial<'a>,
    silence: &'a mut Silence,
    /// The rest of the message that is being sent, and the kind of its next frame.
    unsent: Option<(Bytes, Data)>,
    needs_ping: bool,
}

impl<'a> Frames<'a> {
    async fn new(
        websocket: &'a WebSocket,
        socket: &'a mut Socket<Stream>,
        silence: &'a mut Silence,
    ) -> Frames<'a> {
        let WebSocket { service, client, .. } = websocket;
        let http = &service.config.http;
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BYTES)
            .write_buffer_size(0)
            .max_write_buffer_size(4 * FRAME_BYTES)
            .max_message_size(Some(http.body_bytes_max))
            .max_frame_size(Some(http.body_bytes_max));
        let stream = WebSocketStream::from_raw_socket(Meter::new(socket), Role::Server, Some(config)).await;
        let time = ("http.header_timeout_ms", http.header_timeout_ms);
        let partial = Partial::new(&service.pipeline.memory().requests, client.key(), time);
        Frames { stream, partial, silence, unsent: None, needs_ping: false }
    }

    /// Closes the connection. The buffers are not kept for a client that does not read.
    async fn close(mut self, (code, reason): Close) {
        let time = if self.stream.get_ref().held() > READ_BYTES { Duration::ZERO } else { PARTING_TIME };
        let frame = CloseFrame { code, reason: reason.into() };
        let _ = timeout(time, async {
            // Fails if the client has closed first; then the response to that is sent.
            let _ = self.stream.close(Some(frame)).await;
            self.stream.flush().await
        })
        .await;
    }

    /// Waits for the client within the limits. Ready if one is reached.
    fn poll_limits(&mut self, cx: &mut Context<'_>) -> Poll<Close> {
        while self.silence.poll_due(cx).is_ready() {
            self.silence.pings += 1;
            if self.silence.pings > PINGS_MAX {
                return Poll::Ready((CloseCode::Away, String::new()));
            }
            self.needs_ping = true;
            cx.waker().wake_by_ref();
        }
        let meter = self.stream.get_ref();
        let polled = match meter.is_partial() {
            true => self.partial.poll_rest(cx, meter.held()),
            false => self.partial.poll_held(cx, meter.held()),
        };
        polled.map(|abandoned| match abandoned {
            Abandoned::Late(key, _) => {
                (CloseCode::Policy, format!("the message did not arrive in time ({key})"))
            }
            _ => (CloseCode::Again, "your messages use the most memory (http.bodies_bytes_max)".to_owned()),
        })
    }
}

impl Link for Frames<'_> {
    type Error = Close;

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<Received, Close>> {
        loop {
            let Poll::Ready(message) = self.stream.poll_next_unpin(cx) else {
                return self.poll_limits(cx).map(Err);
            };
            self.silence.end();
            let code = match message.transpose().map_err(close_for)? {
                Some(Message::Text(text)) => {
                    self.partial.end();
                    let text = Bytes::from(text);
                    // It is a part of the buffer for frames, and may be a small one.
                    let is_most = text.len() > READ_BYTES && 2 * text.len() > self.stream.get_ref().largest();
                    return Poll::Ready(Ok(Received::Message(if is_most {
                        text
                    } else {
                        Bytes::copy_from_slice(&text)
                    })));
                }
                Some(Message::Ping(_) | Message::Pong(_) | Message::Frame(_)) => {
                    if !self.stream.get_ref().is_partial() {
                        self.partial.end();
                    }
                    continue;
                }
                Some(Message::Binary(_)) => CloseCode::Unsupported,
                Some(Message::Close(_)) | None => CloseCode::Normal,
            };
            return Poll::Ready(Err((code, String::new())));
        }
    }

    fn start_send(&mut self, message: Bytes) {
        self.unsent = Some((message, Data::Text));
    }

    /// Sends a message in parts, between which the library can respond to pings.
    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Close>> {
        loop {
            ready!(self.stream.poll_flush_unpin(cx)).map_err(close_for)?;
            let next = if std::mem::take(&mut self.needs_ping) {
                Message::Ping(Bytes::new())
            } else if let Some((mut message, kind)) = self.unsent.take() {
                let part = message.split_to(message.len().min(FRAME_BYTES));
                self.unsent = (!message.is_empty()).then_some((message, Data::Continue));
                Message::Frame(Frame::message(part, OpCode::Data(kind), self.unsent.is_none()))
            } else {
                return Poll::Ready(Ok(()));
            };
            self.stream.start_send_unpin(next).map_err(close_for)?;
        }
    }

    fn is_idle(&self) -> bool {
        !self.stream.get_ref().is_partial() && !self.stream.get_ref().is_pausing()
    }
}

fn close_for(error: Error) -> Close {
    match error {
        Error::Capacity(CapacityError::MessageTooLong { .. }) => {
            (CloseCode::Size, "the message is too long (http.body_bytes_max)".to_owned())
        }
        Error::Utf8(_) => (CloseCode::Invalid, String::new()),
        Error::Protocol(_) => (CloseCode::Protocol, String::new()),
        _ => (CloseCode::Normal, String::new()),
    }
}
