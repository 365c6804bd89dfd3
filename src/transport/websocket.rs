//! MCP over WebSocket: one JSON message in each text message.

use std::future::{poll_fn, ready};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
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

use super::body::CHARGED_BYTES_MIN;
use super::body_budget::ChargedBody;
use super::connection_info::ConnectionInfo;
use super::conversation::{Conversation, Wakeup, idle};
use super::http::HttpProtocol;
use super::{HttpService, response};
use crate::auth::Client;
use crate::mcp::RpcError;
use crate::net::{Socket, Stream, part};
use crate::pipeline::Transport;

/// Subprotocol of MCP, chosen if the client offers it.
const SUBPROTOCOL: &str = "mcp";
/// Buffers that the library has for a message that is not whole: one for the frame, and one for the message,
/// which is copied when it grows.
const BUFFERS: usize = 4;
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
pub(super) struct BecomesWebSocket(Arc<HttpService>, Client);

/// Responds to the request to change to a WebSocket; another request gets status 426.
pub(super) fn accept(service: &Arc<HttpService>, sender: &ConnectionInfo, headers: &HeaderMap) -> Response {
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
    response.extensions_mut().insert(BecomesWebSocket(service.clone(), sender.client.clone()));
    response
}

fn upgrade() -> HeaderMap {
    let of = HeaderValue::from_static;
    HeaderMap::from_iter([(header::UPGRADE, of("websocket")), (header::CONNECTION, of("upgrade"))])
}

/// The service to a client by WebSocket.
pub(super) struct WebSocket {
    service: Arc<HttpService>,
    http: Arc<HttpProtocol>,
    client: Client,
}

impl WebSocket {
    /// Serves a client whose request was answered with `becomes`.
    pub(super) fn new(becomes: BecomesWebSocket, http: Arc<HttpProtocol>) -> WebSocket {
        let BecomesWebSocket(service, client) = becomes;
        WebSocket { service, http, client }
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

    async fn converse(&self, socket: &mut Socket<Stream>) -> Result<(), Error> {
        let connection = socket.connection().clone();
        let mut leaves = pin!(connection.activity.leaves());
        let (mut silence, mut client) = (Silence::new(), None::<Box<Conversation>>);
        let mut wakeup = Wakeup::Arrived;
        loop {
            let busy = async {
                let mut frames = Frames::new(self, socket).await;
                let new = || {
                    Box::new(Conversation::new(
                        &self.service,
                        Transport::WebSocket,
                        self.client.clone(),
                        connection.clone(),
                    ))
                };
                let mut conversation = client.take().unwrap_or_else(new);
                let code = frames.serve(&mut conversation, leaves.as_mut(), &mut silence, wakeup).await?;
                if let Some(code) = code {
                    frames.close(code).await;
                    return Ok(false);
                }
                client = conversation.is_needed().then_some(conversation);
                Result::<_, Error>::Ok(true)
            };
            // On the heap, so that it takes no memory in between.
            if !Box::pin(busy).await? {
                return Ok(());
            }
            // While nothing happens, a connection holds no more than this.
            wakeup = tokio::select! {
                biased;
                wakeup = idle(&mut client, socket, leaves.as_mut()) => wakeup?,
                () = silence.lasts() => Wakeup::Silence,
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

    /// Resolves when the next ping is due.
    async fn lasts(&mut self) {
        loop {
            self.timer.as_mut().await;
            // The timer is not set at each message.
            let due = self.heard + PING_TIME * (self.pings + 1);
            if due <= Instant::now() {
                self.pings += 1;
                return;
            }
            self.timer.as_mut().reset(due);
        }
    }

    fn end(&mut self) {
        (self.heard, self.pings) = (Instant::now(), 0);
    }
}

/// The frames of a connection, while it is busy.
struct Frames<'a> {
    stream: WebSocketStream<&'a mut Socket<Stream>>,
    websocket: &'a WebSocket,
    /// Memory of a long message that arrives.
    charged: Option<ChargedBody>,
    /// Bytes that have arrived, without those of whole messages.
    rest: usize,
}

impl<'a> Frames<'a> {
    async fn new(websocket: &'a WebSocket, socket: &'a mut Socket<Stream>) -> Frames<'a> {
        let bytes_max = websocket.service.config.http.body_bytes_max;
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BYTES)
            .write_buffer_size(0)
            .max_write_buffer_size(4 * FRAME_BYTES)
            .max_message_size(Some(bytes_max))
            .max_frame_size(Some(bytes_max));
        // Those of the request by HTTP.
        socket.take_arrived();
        let stream = WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await;
        Frames { stream, websocket, charged: None, rest: 0 }
    }

    /// Handles `wakeup`, then serves what arrives until there is nothing left to do for now. Returns the code
    /// to close with, if the connection is to close.
    async fn serve(
        &mut self,
        conversation: &mut Conversation,
        mut leaves: Pin<&mut impl Future<Output = bool>>,
        silence: &mut Silence,
        wakeup: Wakeup,
    ) -> Result<Option<CloseCode>, Error> {
        let (mut leaving, mut is_waiting, mut wakeup) = (None, false, Some(wakeup));
        loop {
            match wakeup.take() {
                Some(Wakeup::Message(message)) => self.send(message, conversation).await?,
                Some(Wakeup::Leaves(true)) => leaving = Some(CloseCode::Away),
                Some(Wakeup::Leaves(false)) => leaving = Some(CloseCode::Restart),
                Some(Wakeup::Silence) if silence.pings > PINGS_MAX => return Ok(Some(CloseCode::Away)),
                Some(Wakeup::Silence) => self.stream.send(Message::Ping(Bytes::new())).await?,
                Some(Wakeup::Arrived) | None => {}
            }
            if leaving.is_some() && !conversation.is_serving() {
                return Ok(leaving);
            }
            let may_read = !conversation.is_full();
            let received = tokio::select! {
                biased;
                message = conversation.next() => {
                    wakeup = Some(Wakeup::Message(message));
                    continue;
                }
                received = self.receive(), if may_read => received,
                is_idle = leaves.as_mut(), if leaving.is_none() => {
                    wakeup = Some(Wakeup::Leaves(is_idle));
                    continue;
                }
                () = ready(()), if may_read && leaving.is_none() && !is_waiting => {
                    if self.rest == 0 {
                        self.stream.flush().await?;
                        return Ok(None);
                    }
                    is_waiting = true;
                    continue;
                }
                () = silence.lasts() => {
                    wakeup = Some(Wakeup::Silence);
                    continue;
                }
            };
            is_waiting = false;
            silence.end();
            match received {
                Received::Text(text, charged) if leaving.is_none() => {
                    let response = conversation.take(text, charged).await;
                    wakeup = response.map(|response| Wakeup::Message(response.message));
                }
                Received::Text(..) | Received::Control => {}
                Received::End(code) => return Ok(Some(code)),
            }
        }
    }

    /// Closes with this code.
    async fn close(&mut self, code: CloseCode) {
        let frame = CloseFrame { code, reason: Default::default() };
        let _ = timeout(PARTING_TIME, async {
            // Fails if the client has closed first; then the response to that is sent.
            let _ = self.stream.close(Some(frame)).await;
            self.stream.flush().await
        })
        .await;
    }

    /// The next message, or the reason to close. Dropping the future loses nothing.
    async fn receive(&mut self) -> Received {
        let Frames { stream, charged, rest, websocket: WebSocket { service, client, .. }, .. } = self;
        let given_up = ChargedBody::given_up(charged.as_ref());
        let read = poll_fn(|cx| {
            let polled = stream.poll_next_unpin(cx);
            // A message that is not whole lies in the buffers of the stream.
            let arrived = stream.get_mut().take_arrived();
            *rest += arrived;
            if polled.is_pending() && (charged.is_some() || arrived >= CHARGED_BYTES_MIN) {
                let is_new = charged.is_none();
                let charged = charged.get_or_insert_with(|| service.bodies.begin(client.key()));
                charged.charge(BUFFERS * arrived);
                if is_new {
                    // From now on it can be given up.
                    return Poll::Ready(None);
                }
            }
            polled.map(Some)
        });
        let read = tokio::select! {
            biased;
            () = given_up => return Received::End(CloseCode::Again),
            read = read => read,
        };
        match read {
            None => Received::Control,
            Some(None) => Received::End(CloseCode::Normal),
            Some(Some(Ok(message))) => {
                stream.get_mut().note_whole();
                // Never more than what the message took, so at 0 nothing else has arrived.
                *rest = rest.saturating_sub(frame_bytes(message.len()));
                match message {
                    Message::Text(text) => Received::Text(text.into(), charged.take()),
                    Message::Binary(_) => Received::End(CloseCode::Unsupported),
                    Message::Close(_) => Received::End(CloseCode::Normal),
                    Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => Received::Control,
                }
            }
            Some(Some(Err(error))) => Received::End(match error {
                Error::Capacity(CapacityError::MessageTooLong { .. }) => CloseCode::Size,
                Error::Utf8(_) => CloseCode::Invalid,
                Error::Protocol(_) => CloseCode::Protocol,
                _ => CloseCode::Normal,
            }),
        }
    }

    /// Sends a message in parts. Large ones count towards `http.responses_bytes_max` meanwhile.
    async fn send(&mut self, mut message: Bytes, conversation: &mut Conversation) -> Result<(), Error> {
        let _held = conversation.hold(self.websocket.http.responses(), message.len());
        let mut kind = Data::Text;
        loop {
            let part = message.split_to(message.len().min(FRAME_BYTES));
            let frame = Frame::message(part, OpCode::Data(kind), message.is_empty());
            self.stream.send(Message::Frame(frame)).await?;
            if message.is_empty() {
                return Ok(());
            }
            kind = Data::Continue;
        }
    }
}

/// The fewest bytes that a client's message of this length takes.
fn frame_bytes(length: usize) -> usize {
    let mask = 4;
    length
        + mask
        + match length {
            0..126 => 2,
            126..65_536 => 4,
            _ => 10,
        }
}

/// Something that arrived.
enum Received {
    Text(Bytes, Option<ChargedBody>),
    /// A sign of life.
    Control,
    End(CloseCode),
}
