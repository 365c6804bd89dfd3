//! TLS of the clients and of the baseline server.
//!
//! Clients trust the CAs of the system, or those in `SSL_CERT_FILE`. They resume no sessions, so each new
//! connection costs the server a full handshake.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use anyhow::{Context as _, Result};
use rustls::client::Resumption;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

static CONNECTOR: LazyLock<Result<TlsConnector, rustls::Error>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let mut config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config).into())
});

/// Runs the handshake with the server at `host`, which is HOST:PORT.
pub(crate) async fn connect(host: &str, stream: TcpStream) -> Result<Box<TlsStream<TcpStream>>> {
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name).trim_matches(['[', ']']);
    let connected = CONNECTOR.clone()?.connect(ServerName::try_from(name.to_owned())?, stream).await;
    let failed = || format!("cannot connect to {host} by TLS (name a private CA in SSL_CERT_FILE)");
    Ok(Box::new(connected.with_context(failed)?))
}

/// A server with the defaults of rustls.
pub(crate) fn acceptor(cert_file: &Path, key_file: &Path) -> Result<TlsAcceptor> {
    let unusable = |file: &Path| format!("cannot use {}", file.display());
    let chain = CertificateDer::pem_file_iter(cert_file).and_then(Iterator::collect);
    let chain = chain.with_context(|| unusable(cert_file))?;
    let key = PrivateKeyDer::from_pem_file(key_file).with_context(|| unusable(key_file))?;
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    Ok(Arc::new(config).into())
}
