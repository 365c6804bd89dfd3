//! The least that an HTTP proxy can do: read a request, send it on over a kept connection, and return the
//! response. What a node takes for a call to an upstream server is compared with this.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, client, server};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

/// A connection to `target`.
///
/// # Errors
/// `target` cannot be reached.
pub(crate) async fn connect(target: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(target).await.with_context(|| format!("cannot connect to {target}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Sends the requests of one client to `target`, until one of both leaves.
///
/// # Errors
/// The target cannot be reached, or one of the connections breaks.
pub(crate) async fn forward(stream: TcpStream, target: SocketAddr) -> Result<()> {
    let upstream = connect(target).await?;
    let (sender, connection) = client::conn::http1::handshake(TokioIo::new(upstream)).await?;
    let sender = Mutex::new(sender);
    let service = service_fn(async |request: Request<Incoming>| {
        let mut sender = sender.lock().await;
        sender.ready().await?;
        sender.send_request(request).await
    });
    let served = server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        served = served => served?,
        ended = connection => ended?,
    }
    Ok(())
}
