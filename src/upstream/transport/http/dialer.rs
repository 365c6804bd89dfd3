//! Connections to an upstream by URL: through the proxy of the environment, and with the CAs that the
//! operator trusts.

use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::TryFutureExt as _;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Uri, header};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tower_service::Service;

use crate::util::http_client::USER_AGENT;

/// Time to connect to an upstream by URL.
const CONNECT_TIMEOUT_MS: u64 = 5_000;

/// Quiet time after which the system asks whether the other side is still there, the time between two such
/// server requests, and how many may stay unanswered. Firewalls drop quiet connections without a word.
const KEEPALIVE: (Duration, Duration, u32) = (Duration::from_secs(60), Duration::from_secs(15), 4);

type BoxError = Box<dyn Error + Send + Sync>;

/// Opens TCP connections, through a proxy if the environment names one.
#[derive(Clone)]
pub(in crate::upstream) struct Dialer {
    tcp: HttpConnector,
    proxy: Option<Intercept>,
}

/// The connector of one upstream, with TLS for `https://`.
///
/// It speaks HTTP/1.1 only: over HTTP/2 all requests would share one connection, and wait for each other as
/// soon as event streams take the streams that the server allows there.
pub(super) fn dialer(tls: ClientConfig, proxy: Option<Intercept>) -> HttpsConnector<Dialer> {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(Duration::from_millis(CONNECT_TIMEOUT_MS)));
    tcp.enforce_http(false);
    tcp.set_keepalive(Some(KEEPALIVE.0));
    tcp.set_keepalive_interval(Some(KEEPALIVE.1));
    tcp.set_keepalive_retries(Some(KEEPALIVE.2));
    let tls = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
    tls.wrap_connector(Dialer { tcp, proxy })
}

/// TLS for `url`. Trusted are the public CAs, those of this system (or of SSL_CERT_FILE and
/// SSL_CERT_DIR), and that in `ca_file`.
///
/// # Errors
/// The file cannot be used.
pub fn tls(url: &str, ca_file: Option<&str>) -> Result<ClientConfig, String> {
    let mut roots = private_cas(ca_file)?;
    if url.starts_with("https:") {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let versions = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let tls = versions.map_err(|error| error.to_string())?;
    Ok(tls.with_root_certificates(roots).with_no_client_auth())
}

/// The proxy for the URL, by the variables HTTP_PROXY, HTTPS_PROXY, ALL_PROXY and NO_PROXY; loopback
/// addresses need none.
pub(super) fn proxy(url: &Uri) -> Option<Intercept> {
    let host = url.host()?.trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    Matcher::from_env().intercept(url).filter(|_| !is_local)
}

/// The CAs in `ca_file`; none without it.
///
/// # Errors
/// The file cannot be used.
pub(in crate::upstream) fn private_cas(ca_file: Option<&str>) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    let Some(file) = ca_file else { return Ok(roots) };
    let failure = |reason: String| format!("ca_file: cannot use {file}: {reason}");
    let found = CertificateDer::pem_file_iter(file).map_err(|error| failure(error.to_string()))?;
    match roots.add_parsable_certificates(found.flatten()) {
        (0, _) => Err(failure("it contains no certificate".to_owned())),
        _ => Ok(roots),
    }
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<TcpStream>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<TokioIo<TcpStream>, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let Some(proxy) = &self.proxy else { return Box::pin(self.tcp.call(to).err_into()) };
        if to.scheme_str() == Some("http") {
            return Box::pin(self.tcp.call(proxy.uri().clone()).err_into());
        }
        let mut tunnel = Tunnel::new(proxy.uri().clone(), self.tcp.clone())
            .with_headers(HeaderMap::from_iter([(header::USER_AGENT, HeaderValue::from_static(USER_AGENT))]));
        if let Some(credentials) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        Box::pin(tunnel.call(to).err_into())
    }
}
