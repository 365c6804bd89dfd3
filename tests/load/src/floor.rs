//! The least that a server of these requests can do: accept, read, parse with serde, write a response. Claims
//! about speed compare a server with this one in the same run.

use std::borrow::Cow;

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::args::{FloorArgs, FloorTransport};
use crate::floor_proxy::{connect, forward};
use crate::{report, tls};

#[derive(Deserialize)]
struct Call<'a> {
    id: u64,
    #[serde(borrow)]
    params: Params<'a>,
}

#[derive(Deserialize)]
struct Params<'a> {
    #[serde(borrow)]
    arguments: Arguments<'a>,
}

#[derive(Deserialize)]
struct Arguments<'a> {
    #[serde(borrow)]
    text: Cow<'a, str>,
}

/// Serves until the process is stopped.
pub(crate) async fn serve(args: &FloorArgs) -> Result<()> {
    ensure!(args.to.is_none() || args.transport == FloorTransport::Proxy, "--to belongs to `floor proxy`");
    if let Some(target) = args.to {
        connect(target).await?;
    }
    let files = args.cert_file.as_ref().zip(args.key_file.as_ref());
    let acceptor = files.map(|(cert_file, key_file)| tls::acceptor(cert_file, key_file)).transpose()?;
    let listener = TcpListener::bind(args.listen).await;
    let listener = listener.with_context(|| format!("cannot listen on {}", args.listen))?;
    report::print_error(&format!("serving on {}; Ctrl-C ends it\n", listener.local_addr()?))?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        // A client that leaves ends its task.
        match (args.to, &acceptor) {
            (Some(target), _) => tokio::spawn(forward(stream, target)),
            (None, Some(acceptor)) => {
                let (handshake, transport) = (acceptor.accept(stream), args.transport);
                tokio::spawn(async move { converse(handshake.await?, transport).await })
            }
            (None, None) => tokio::spawn(converse(stream, args.transport)),
        };
    }
}

async fn converse(mut stream: impl AsyncRead + AsyncWrite + Unpin, transport: FloorTransport) -> Result<()> {
    let mut read = Vec::new();
    loop {
        let (body, end) = loop {
            if let Some(found) = request(&read, transport) {
                break found;
            }
            if stream.read_buf(&mut read).await? == 0 {
                return Ok(());
            }
        };
        let call: Call<'_> = serde_json::from_slice(&read[body..end])?;
        let (id, text) = (call.id, &call.params.arguments.text);
        let response = format!(
            r#"{{"jsonrpc":"2.0","id":{id},"result":{{"content":[{{"type":"text","text":"{text}"}}]}}}}"#
        );
        let response = match transport {
            FloorTransport::Tcp => response + "\n",
            FloorTransport::Http | FloorTransport::Proxy => format!(
                "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{response}",
                response.len()
            ),
        };
        stream.write_all(response.as_bytes()).await?;
        stream.flush().await?;
        read.drain(..end);
        if read.is_empty() {
            read = Vec::new();
        }
    }
}

/// Begin and end of the first message, if it is whole.
fn request(read: &[u8], transport: FloorTransport) -> Option<(usize, usize)> {
    if transport == FloorTransport::Tcp {
        return read.iter().position(|byte| *byte == b'\n').map(|end| (0, end + 1));
    }
    let body = read.windows(4).position(|part| part == b"\r\n\r\n")? + 4;
    let head = std::str::from_utf8(&read[..body]).ok()?;
    let mut headers = head.lines().filter_map(|line| line.split_once(": "));
    let (_, length) = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"))?;
    let end = body + length.parse::<usize>().ok()?;
    (read.len() >= end).then_some((body, end))
}
