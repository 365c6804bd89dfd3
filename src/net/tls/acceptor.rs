//! Starts TLS on accepted connections, with handshakes that are bounded in number and time.
//!
//! A connection takes a slot and memory for TLS only after its first byte. A client that sends plain text
//! gets a notice, and none of its bytes is served.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::certificate::Certificate;
use super::slots::HandshakeSlots;
use super::stream::{Established, TlsStream, UNSENT_BYTES_MAX};
use crate::auth::ClientKey;
use crate::net::{Stream, part};

/// First byte of every TLS connection: the content type `handshake` (RFC 8446, section 5.1).
const HANDSHAKE_RECORD: u8 = 22;

/// Starts TLS for the ports that share a connection limit.
pub struct TlsAcceptor {
    certificate: Arc<Certificate>,
    slots: HandshakeSlots,
}

impl TlsAcceptor {
    /// An acceptor with handshake slots of its own.
    #[must_use]
    pub fn new(certificate: Arc<Certificate>) -> Arc<TlsAcceptor> {
        Arc::new(TlsAcceptor { certificate, slots: HandshakeSlots::new() })
    }

    /// `stream` with TLS, if it is plain TCP. A client that does not speak TLS gets `notice`.
    ///
    /// The handshake needs a slot of `client`. Refused connections give `None`: their number has its own
    /// limit, and a probe must not wait behind the handshakes of clients. The caller limits the time until
    /// the first byte and the wait for the slot.
    pub fn accept(
        self: &Arc<Self>,
        stream: Stream,
        client: Option<ClientKey>,
        notice: &'static str,
    ) -> Stream {
        let Stream::Tcp(mut tcp) = stream else { return stream };
        let acceptor = self.clone();
        Stream::Tls(Box::new(TlsStream::new(Box::pin(async move {
            expect_tls(&mut tcp, notice).await?;
            // On the heap, so that a connection that waits is small.
            let handshake = async || Box::pin(acceptor.handshake(tcp)).await;
            match client {
                Some(client) => acceptor.slots.run(client, handshake).await,
                None => handshake().await,
            }
        }))))
    }

    async fn handshake(&self, tcp: TcpStream) -> io::Result<Established> {
        let acceptor = tokio_rustls::TlsAcceptor::from(self.certificate.server_config());
        let mut established = timeout(self.certificate.handshake_time(), acceptor.accept(tcp)).await??;
        established.get_mut().1.set_buffer_limit(Some(UNSENT_BYTES_MAX));
        Ok(established)
    }
}

/// Waits for the first byte. Unless it begins a handshake, sends `notice` and closes the connection.
async fn expect_tls(tcp: &mut TcpStream, notice: &str) -> io::Result<()> {
    let mut first = [0];
    if tcp.peek(&mut first).await? == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    if first != [HANDSHAKE_RECORD] {
        tcp.write_all(notice.as_bytes()).await?;
        Box::pin(part(tcp)).await;
        return Err(io::Error::new(ErrorKind::InvalidData, "the client does not speak TLS"));
    }
    Ok(())
}
