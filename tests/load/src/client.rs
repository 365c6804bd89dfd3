//! One client with one connection, by any transport.

use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail};
use futures_util::{SinkExt as _, StreamExt as _};
use memchr::memmem::find;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use crate::script::{Outcome, Prepared, Refusal, Revision, Script};
use crate::target::Transport;
use crate::wire::{Body, Head, Stream, Wire};

const INITIALIZED: &str = r#"{"jsonrpc":"2.0","method":"notifications/initialized"}"#;

pub(crate) struct Client {
    script: Arc<Script>,
    /// Number of its target.
    target: usize,
    link: Link,
    next_id: u64,
}

enum Link {
    Lines(Wire),
    /// With a line for the head that names the session.
    Http(Wire, String),
    WebSocket(Box<WebSocketStream<Stream>>),
    /// With the path for messages.
    Events(Wire, EventStream, String),
}

/// An event stream by HTTP.
struct EventStream {
    body: Body,
    text: Vec<u8>,
}

impl Client {
    /// Connects the client with this number, opens a session if the revision has them, and asks once.
    ///
    /// # Errors
    /// The connection failed or broke, or the server refused the client or answered wrongly.
    pub(crate) async fn open(script: Arc<Script>, target: usize, number: u32) -> Result<Client> {
        let at = &script.targets[target];
        let mut wire = Wire::connect(&at.target, number).await?;
        let link = match at.target.transport {
            Transport::Tcp => Link::Lines(wire),
            Transport::Http => Link::Http(wire, String::new()),
            Transport::WebSocket => {
                upgrade(&mut wire, at).await?;
                Link::WebSocket(Box::new(websocket(wire).await))
            }
            Transport::Sse => {
                let get = format!("GET {} HTTP/1.1\r\n{}\r\n", at.target.path, at.head);
                wire.send(get.as_bytes()).await?;
                let (head, body) = wire.head().await?;
                if head.status != 200 {
                    bail!(Refusal(refusal(&mut wire, &head, body).await?));
                }
                let mut events = EventStream { body, text: Vec::new() };
                let path = events.next(&mut wire).await?.context("the event stream ended")?;
                let path = String::from_utf8(path).context("the path for messages is not text")?;
                Link::Events(wire, events, path)
            }
        };
        let mut client = Client { script: script.clone(), target, link, next_id: 1 };
        if script.revision == Revision::Legacy {
            client.exchange(script.initialize(), "", Some(0)).await?.right()?;
            client.exchange(INITIALIZED, "", None).await?.right()?;
        }
        client.send_request().await?.right()?;
        Ok(client)
    }

    /// Sends the request and checks its response.
    ///
    /// # Errors
    /// The connection broke, or the server sent something that is not a response.
    pub(crate) async fn send_request(&mut self) -> Result<Outcome> {
        let (script, id) = (self.script.clone(), self.next_id);
        self.next_id += 1;
        self.exchange(&script.workload(id), &script.question_head, Some(id)).await
    }

    /// Sends a message, and waits for its response if it has an id.
    async fn exchange(&mut self, body: &str, headers: &str, id: Option<u64>) -> Result<Outcome> {
        let (script, at) = (&*self.script, &self.script.targets[self.target]);
        match &mut self.link {
            Link::Lines(wire) => {
                wire.send(&[body.as_bytes(), b"\n"].concat()).await?;
                let Some(id) = id else { return Ok(Outcome::Right) };
                loop {
                    if let Some(outcome) = script.judge(&wire.until(b"\n").await?, id)? {
                        return Ok(outcome);
                    }
                }
            }
            Link::Http(wire, session) => {
                let request = at.post(&at.target.path, &format!("{session}{headers}"), body);
                wire.send(request.as_bytes()).await?;
                let (head, body) = wire.head().await?;
                if let Some(id) = head.field("mcp-session-id").filter(|_| session.is_empty()) {
                    *session = format!("Mcp-Session-Id: {id}\r\n");
                }
                http_response(wire, &head, body, script, id).await
            }
            Link::WebSocket(socket) => {
                socket.send(Message::text(body)).await?;
                let Some(id) = id else { return Ok(Outcome::Right) };
                loop {
                    if let Message::Text(text) = next_message(socket).await?
                        && let Some(outcome) = script.judge(text.as_bytes(), id)?
                    {
                        return Ok(outcome);
                    }
                }
            }
            Link::Events(wire, events, path) => {
                post(at, path, headers, body).await?;
                let Some(id) = id else { return Ok(Outcome::Right) };
                loop {
                    let message = events.next(wire).await?.context("the event stream ended")?;
                    if let Some(outcome) = script.judge(&message, id)? {
                        return Ok(outcome);
                    }
                }
            }
        }
    }

    /// Reads what comes unasked, and responds to pings. Returns why the connection broke.
    pub(crate) async fn idle(&mut self) -> anyhow::Error {
        loop {
            let read = match &mut self.link {
                Link::Lines(wire) | Link::Http(wire, _) => wire.more().await,
                Link::WebSocket(socket) => next_message(socket).await.map(drop),
                Link::Events(wire, events, _) => match events.next(wire).await {
                    Ok(None) => Err(anyhow!("the event stream ended")),
                    read => read.map(drop),
                },
            };
            if let Err(error) = read {
                return error;
            }
        }
    }
}

/// Reads the response to a request by HTTP, to its end.
async fn http_response(
    wire: &mut Wire,
    head: &Head,
    mut body: Body,
    script: &Script,
    id: Option<u64>,
) -> Result<Outcome> {
    let Some(id) = id.filter(|_| head.status == 200) else {
        return match head.status {
            200..300 => wire.whole(&mut body).await.map(|_| Outcome::Right),
            _ => refusal(wire, head, body).await.map(Outcome::Refused),
        };
    };
    let is_stream = head.field("content-type").is_some_and(|kind| kind.starts_with("text/event-stream"));
    let mut events = EventStream { body, text: Vec::new() };
    let mut outcome = None;
    if !is_stream {
        outcome = script.judge(&wire.whole(&mut events.body).await?, id)?;
    }
    while let Some(message) = if is_stream { events.next(wire).await? } else { None } {
        outcome = outcome.or(script.judge(&message, id)?);
    }
    outcome.context("the response has no result")
}

/// Code of an error by HTTP: that of its JSON, otherwise the status.
async fn refusal(wire: &mut Wire, head: &Head, mut body: Body) -> Result<String> {
    let body: serde_json::Value = serde_json::from_slice(&wire.whole(&mut body).await?).unwrap_or_default();
    let code = body["error"]["code"].as_i64();
    Ok(code.map_or_else(|| format!("status {}", head.status), |code| format!("error {code}")))
}

/// Changes a connection to a WebSocket.
async fn upgrade(wire: &mut Wire, at: &Prepared) -> Result<()> {
    let request = format!(
        "GET {} HTTP/1.1\r\n{}Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: mcp\r\n\r\n",
        at.target.path, at.head
    );
    wire.send(request.as_bytes()).await?;
    let (head, body) = wire.head().await?;
    if head.status != 101 {
        bail!(Refusal(refusal(wire, &head, body).await?));
    }
    Ok(())
}

async fn websocket(wire: Wire) -> WebSocketStream<Stream> {
    let config = WebSocketConfig::default().read_buffer_size(512).write_buffer_size(0);
    WebSocketStream::from_partially_read(wire.stream, wire.read, Role::Client, Some(config)).await
}

async fn next_message(socket: &mut WebSocketStream<Stream>) -> Result<Message> {
    match socket.next().await.context("the server closed the connection")?? {
        Message::Close(frame) => {
            bail!("closed with code {}", frame.map_or(1005, |frame| frame.code.into()))
        }
        message => Ok(message),
    }
}

/// Sends a message for an event stream, on the connection that all clients of the server share.
async fn post(at: &Prepared, path: &str, headers: &str, body: &str) -> Result<()> {
    let mut shared = at.posts.lock().await;
    let mut wire = match shared.take().filter(Wire::is_open) {
        Some(wire) => wire,
        None => Wire::connect(&at.target, 0).await?,
    };
    wire.send(at.post(path, headers, body).as_bytes()).await?;
    let (head, mut body) = wire.head().await?;
    if !(200..300).contains(&head.status) {
        let refusal = Refusal(refusal(&mut wire, &head, body).await?);
        return Err(anyhow::Error::new(refusal).context("a message was refused"));
    }
    wire.whole(&mut body).await?;
    *shared = Some(wire);
    Ok(())
}

impl EventStream {
    /// Data of the next event; `None` at the end.
    async fn next(&mut self, wire: &mut Wire) -> Result<Option<Vec<u8>>> {
        loop {
            while let Some(end) = find(&self.text, b"\n\n") {
                let rest = self.text.split_off(end + 2);
                let event = std::mem::replace(&mut self.text, rest);
                let lines = event.split(|byte| *byte == b'\n').filter_map(|line| line.strip_prefix(b"data:"));
                let data = lines.map(|line| line.strip_prefix(b" ").unwrap_or(line)).collect::<Vec<_>>();
                if data.iter().any(|line| !line.is_empty()) {
                    return Ok(Some(data.join(&b'\n')));
                }
            }
            let Some(part) = wire.part(&mut self.body).await? else { return Ok(None) };
            // Lines may end with \r\n, and JSON has no bare \r.
            self.text.extend(part.into_iter().filter(|byte| *byte != b'\r'));
        }
    }
}
