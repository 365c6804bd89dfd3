//! The TLS 1.3 handshake between nodes, on both sides, and the reason why one failed.
//!
//! The client names its cluster in the server name, `<cluster id>.peer`, and the server names its own when it
//! asks for the client's key. These names only explain a failure; the key alone decides.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use rustls::pki_types::ServerName;
use rustls::server::Acceptor;
use rustls::{AlertDescription, CertificateError};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, client, server};
use tower_service::Service as _;

use crate::auth::PeerAuth;
use crate::causes::with_causes;
use crate::error::{PeerError, unreachable};
use crate::secret::is_cluster_id;
use crate::stranger::Stranger;

/// The longest wait for a connection, with name lookup and handshake.
pub(crate) const CONNECT_TIME: Duration = Duration::from_secs(2);

/// Follows the cluster id in the server name.
const NAME_SUFFIX: &str = ".peer";

/// The protocol inside a connection, as ALPN negotiates it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http1,
    Http2,
}

impl Protocol {
    fn alpn(self) -> &'static [u8] {
        match self {
            Self::Http1 => b"http/1.1",
            Self::Http2 => b"h2",
        }
    }
}

impl PeerAuth {
    /// Opens a connection to the node at `address` (`host:port`), within [`CONNECT_TIME`].
    ///
    /// # Errors
    /// [`PeerError::Unreachable`], or [`PeerError::Unproven`] if the process there lacks the cluster's key.
    pub(crate) async fn connect(
        &self,
        address: &str,
        protocol: Protocol,
    ) -> Result<client::TlsStream<TcpStream>, PeerError> {
        let connected = async { self.greet(dial(address).await?, address, protocol).await };
        tokio::time::timeout(CONNECT_TIME, connected).await.unwrap_or_else(|_| {
            Err(unreachable(address, format!("no connection within {} ms", CONNECT_TIME.as_millis())))
        })
    }

    async fn greet(
        &self,
        stream: TcpStream,
        address: &str,
        protocol: Protocol,
    ) -> Result<client::TlsStream<TcpStream>, PeerError> {
        let ours = &self.key.cluster_id;
        let name = ServerName::try_from(format!("{ours}{NAME_SUFFIX}"))
            .map_err(|error| unreachable(address, error.to_string()))?;
        let (mut config, server_cluster) = self.key.client_config();
        config.alpn_protocols = vec![protocol.alpn().to_vec()];
        TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(|error| {
            let (code, message) = match (tls_error(&error), server_cluster.get()) {
                (None, _) => return unreachable(address, format!("the TLS handshake broke off: {error}")),
                (Some(_), Some(theirs)) if theirs != ours => {
                    ("other_cluster", format!("it belongs to cluster {theirs}, not to {ours}"))
                }
                (Some(error), Some(_)) if is_other_key(error) => {
                    ("wrong_secret", "the cluster id is the same, but the cluster secret differs".to_owned())
                }
                (Some(error), _) => ("not_a_peer", format!("TLS failed ({error}); is this a peer port?")),
            };
            PeerError::Unproven { address: address.to_owned(), code: code.to_owned(), message }
        })
    }

    /// The server's side of the handshake. There is no time limit: add one.
    ///
    /// # Errors
    /// What the other side is instead of a peer; `None` if it only closed the connection.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
    ) -> Result<(server::TlsStream<TcpStream>, Protocol), Option<Stranger>> {
        let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await;
        let hello = hello.map_err(|error| self.stranger(&error, None))?;
        let cluster_id = cluster_of(hello.client_hello().server_name());
        let mut config = self.key.server_config();
        config.alpn_protocols = vec![Protocol::Http2.alpn().to_vec(), Protocol::Http1.alpn().to_vec()];
        let stream = hello.into_stream(Arc::new(config)).await;
        let stream = stream.map_err(|error| self.stranger(&error, cluster_id))?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(Protocol::Http2.alpn());
        Ok((stream, if is_http2 { Protocol::Http2 } else { Protocol::Http1 }))
    }

    fn stranger(&self, error: &io::Error, cluster_id: Option<String>) -> Option<Stranger> {
        match cluster_id {
            // A server name arrives in lower case.
            Some(theirs) if !theirs.eq_ignore_ascii_case(&self.key.cluster_id) => {
                Some(Stranger::OtherCluster(theirs))
            }
            Some(_) if tls_error(error).is_some_and(is_other_key) => Some(Stranger::WrongSecret),
            _ => tls_error(error).cloned().map(Stranger::NotANode),
        }
    }
}

/// The name is resolved for each connection and never cached: a peer that returns in another container has
/// its old name and a new address. hyper's connector tries IPv6 and IPv4 side by side.
async fn dial(address: &str) -> Result<TcpStream, PeerError> {
    let uri = format!("http://{address}").parse::<Uri>();
    let uri = uri.map_err(|error| unreachable(address, format!("not an address: {error}")))?;
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIME));
    let stream = connector.call(uri).await.map_err(|error| unreachable(address, with_causes(&error)))?;
    Ok(stream.into_inner())
}

fn cluster_of(server_name: Option<&str>) -> Option<String> {
    server_name?.strip_suffix(NAME_SUFFIX).filter(|id| is_cluster_id(id)).map(str::to_owned)
}

/// `None` if the error is one of TCP.
fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether this side refused the key of the other side, or the reverse.
fn is_other_key(error: &rustls::Error) -> bool {
    matches!(
        error,
        rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)
            | rustls::Error::AlertReceived(AlertDescription::AccessDenied)
    )
}
