//! The HTTP/2 connections of the peer port, on which other nodes forward the requests of their clients.
//!
//! They run on the threads of clients, away from those of Raft.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::Response;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::auth::PeerAuth;
use crate::frame::{Frame, FrameReader, StreamError, configured, silence};

/// Serves the streams that [`StreamPool`](crate::StreamPool) opens.
#[derive(Clone)]
pub struct StreamService {
    /// Runs the connections and the requests.
    pub runtime: Handle,
    /// Time within which the other node must respond to a ping.
    pub ping_time: Duration,
    /// Largest request, head and body together, in bytes.
    pub bytes_max: usize,
    /// Serves one request.
    pub serve: Arc<dyn Fn(Frame, FrameWriter) -> BoxFuture<'static, ()> + Send + Sync>,
}

impl fmt::Debug for StreamService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamService").finish_non_exhaustive()
    }
}

/// The response to one request. Dropping it before the last frame resets the stream.
#[derive(Debug)]
pub struct FrameWriter {
    response: SendResponse<Bytes>,
    /// `None` before the first frame.
    stream: Option<SendStream<Bytes>>,
}

impl FrameWriter {
    /// Sends `frame`, and waits until the other node has room for it.
    ///
    /// # Errors
    /// Nobody waits for it any more.
    pub async fn send(&mut self, frame: Frame, is_last: bool) -> Result<(), StreamError> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => self.stream.insert(self.response.send_response(Response::new(()), false)?),
        };
        frame.send(stream, is_last).await
    }

    /// Resolves when nobody waits for the response any more.
    pub async fn closed(&mut self) {
        let _ = poll_fn(|cx| match &mut self.stream {
            Some(stream) => stream.poll_reset(cx),
            None => self.response.poll_reset(cx),
        })
        .await;
    }
}

impl StreamService {
    /// Serves the connection of a peer until it ends. After `closing` it takes no new streams.
    pub(crate) async fn run(&self, stream: TlsStream<TcpStream>, auth: PeerAuth, closing: CancellationToken) {
        let serving = self.runtime.spawn(Arc::new(self.clone()).accept(stream, auth, closing));
        if let Ok(Err(error)) = AbortOnDropHandle::new(serving).await {
            tracing::debug!(%error, "a connection with forwarded requests ended");
        }
    }

    async fn accept(
        self: Arc<Self>,
        mut stream: TlsStream<TcpStream>,
        auth: PeerAuth,
        closing: CancellationToken,
    ) -> io::Result<()> {
        // Otherwise the runtime that has accepted the socket would wake this one for each read.
        let socket = stream.get_mut().0;
        *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        let mut builder = h2::server::Builder::new();
        let handshake = tokio::time::timeout(self.ping_time, configured!(builder).handshake(stream));
        let mut connection = handshake.await?.map_err(io::Error::other)?;
        let mut silent = pin!(silence(connection.ping_pong(), self.ping_time));
        let (mut closing, mut is_open) = (pin!(closing.cancelled()), true);
        loop {
            let accepted = tokio::select! {
                biased;
                accepted = connection.accept() => accepted,
                () = &mut silent => return Err(io::ErrorKind::TimedOut.into()),
                () = &mut closing, if is_open => {
                    is_open = false;
                    connection.graceful_shutdown();
                    continue;
                }
            };
            let Some(accepted) = accepted else { return Ok(()) };
            let (request, mut response) = accepted.map_err(io::Error::other)?;
            match auth.check_parties(request.headers()) {
                Ok(_) => drop(tokio::spawn(self.clone().respond(request.into_body(), response))),
                Err(_) => response.send_reset(Reason::REFUSED_STREAM),
            }
        }
    }

    async fn respond(self: Arc<Self>, request: RecvStream, mut response: SendResponse<Bytes>) {
        let reading = async {
            let mut reader = FrameReader::new(request);
            let (head, length) = reader.head(self.bytes_max).await?;
            Ok::<_, StreamError>(Frame { head, body: reader.copy(length).await? })
        };
        let serving = match reading.await {
            Ok(request) => (self.serve)(request, FrameWriter { response, stream: None }),
            Err(_) => return response.send_reset(Reason::REFUSED_STREAM),
        };
        serving.await;
    }
}
