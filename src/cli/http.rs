//! Requests of the command line to a node: one request, one bounded response, one deadline.
//!
//! The token is sent in a header, never in a URL or a message, and never to a proxy of the environment or to
//! the target of a redirect. A node of this machine is asked through its socket first, which clients cannot
//! fill and which needs no token.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode, header};
use reqwest::Url;
use rustls::CertificateError;

use crate::admin::socket_path;
use crate::upstream::tls;
use crate::util::http_client;

/// Time limit for reading a state. A node that needs longer has a problem.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for an action: longer than the 15 s that the node itself waits (`OPERATE_TIMEOUT_MS`), so that
/// its response arrives.
const ACTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Time to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The largest response read.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Reason why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The address is not one we can call.
    #[error(
        "\"{url}\" is not the address of a node; it must look like http://127.0.0.1:8080 or https://HOST"
    )]
    Address {
        /// Address as it was given.
        url: String,
    },
    /// No connection.
    #[error("no node responds at {url} ({reason})")]
    Unreachable {
        /// URL of the call.
        url: String,
        /// Why not.
        reason: String,
    },
    /// The TLS handshake failed.
    #[error("cannot connect to {url} by TLS ({reason}){hint}")]
    Tls {
        /// URL of the call.
        url: String,
        /// Reason.
        reason: String,
        /// What to do, as a further sentence; may be empty.
        hint: String,
    },
    /// The node's socket belongs to another user.
    #[error(
        "only root and the user of the node may use the socket in {dir}: use sudo, or --url and --token-file"
    )]
    NotOwner {
        /// Data directory of the node.
        dir: String,
    },
    /// An action was sent, but its result is unknown.
    #[error("{url} may or may not have carried out the command ({reason}); check with: erlmcp-node status")]
    Unknown {
        /// URL of the call.
        url: String,
        /// Reason why it is unknown.
        reason: String,
    },
    /// The response is not valid.
    #[error("{url} sent an invalid response: {reason}")]
    Broken {
        /// URL of the call.
        url: String,
        /// Reason.
        reason: String,
    },
}

/// Response of a node.
#[derive(Debug)]
pub(super) struct HttpResponse {
    pub(super) status: StatusCode,
    pub(super) body: Bytes,
    /// Target of a redirect.
    pub(super) location: Option<String>,
}

/// Where a node is reached.
#[derive(Clone, Copy)]
pub(super) enum Endpoint<'a> {
    /// A URL, and the admin token for an operator's request.
    Url(&'a str, Option<&'a str>),
    /// The operator's socket in this data directory, and the admin token.
    Socket(&'a Path, &'a str),
}

/// Sends a request: an action if it has a body, otherwise a view.
pub(super) async fn send(
    endpoint: Endpoint<'_>,
    path: &str,
    body: Option<Vec<u8>>,
) -> Result<HttpResponse, CallError> {
    let url = match endpoint {
        Endpoint::Url(url, _) => url.trim_end_matches('/').to_string(),
        Endpoint::Socket(dir, _) => dir.display().to_string(),
    };
    let is_view = body.is_none();
    let limit = if is_view { VIEW_TIMEOUT } else { ACTION_TIMEOUT };
    tokio::time::timeout(limit, exchange(endpoint, &url, path, body)).await.unwrap_or_else(|_| {
        let reason = format!("no response in {} s", limit.as_secs());
        Err(if is_view { CallError::Unreachable { url, reason } } else { CallError::Unknown { url, reason } })
    })
}

async fn exchange(
    endpoint: Endpoint<'_>,
    url: &str,
    path: &str,
    body: Option<Vec<u8>>,
) -> Result<HttpResponse, CallError> {
    // A long path leads through `_dir`, which must stay open.
    let (base, socket, _dir) = match endpoint {
        Endpoint::Url(..) => (url, None, None),
        Endpoint::Socket(dir, _) => {
            let (socket, dir) = socket_path(dir).map_err(|error| not_connected(endpoint, url, &error))?;
            ("http://localhost", Some(socket), dir)
        }
    };
    let target = target(base, path).ok_or_else(|| CallError::Address { url: url.to_string() })?;
    let not_prepared = |reason| CallError::Unreachable { url: url.to_string(), reason };
    let mut client = http_client::builder(tls(target.as_str(), None).map_err(not_prepared)?);
    if let Some(socket) = socket {
        client = client.unix_socket(socket);
    }
    let client = client.connect_timeout(CONNECT_TIMEOUT).build();
    let mut request = client
        .map_err(|error| not_prepared(root_cause(&error)))?
        .request(if body.is_some() { Method::POST } else { Method::GET }, target)
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::ACCEPT, "application/json")
        .body(body.unwrap_or_default());
    if let Endpoint::Url(_, Some(token)) | Endpoint::Socket(_, token) = endpoint {
        request = request.bearer_auth(token);
    }
    let broken =
        |error: &(dyn Error + 'static)| CallError::Broken { url: url.to_string(), reason: root_cause(error) };
    let response = request.send().await.map_err(|error| match error {
        error if error.is_connect() => not_connected(endpoint, url, &error),
        error if error.is_builder() => not_prepared(root_cause(&error)),
        error => broken(&error),
    })?;
    let location = response.headers().get(header::LOCATION).filter(|_| response.status().is_redirection());
    let location = location.map(|to| String::from_utf8_lossy(to.as_bytes()).into_owned());
    let response = http_client::read(response, RESPONSE_BYTES_MAX).await.map_err(|error| broken(&*error))?;
    Ok(HttpResponse { status: response.status(), body: response.into_body(), location })
}

/// `path` below `base`; `None` unless `base` is an HTTP or HTTPS URL without a query.
fn target(base: &str, path: &str) -> Option<Url> {
    let base = Url::parse(base).ok().filter(|url| url.query().is_none() && url.fragment().is_none())?;
    let mut target = Some(base.clone()).filter(|url| matches!(url.scheme(), "http" | "https"))?;
    target.set_path(&format!("{}{path}", base.path().trim_end_matches('/')));
    Some(target)
}

/// The error of a request that was not sent.
fn not_connected(endpoint: Endpoint<'_>, url: &str, error: &(dyn Error + 'static)) -> CallError {
    let (url, cause) = (url.to_string(), http_client::root_cause(error));
    let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
    match endpoint {
        Endpoint::Socket(..) if kind == Some(ErrorKind::PermissionDenied) => CallError::NotOwner { dir: url },
        _ if let Some(tls) = cause.downcast_ref::<rustls::Error>() => {
            CallError::Tls { url, reason: tls.to_string(), hint: tls_hint(tls) }
        }
        _ if error.downcast_ref().is_some_and(reqwest::Error::is_timeout) => CallError::Unreachable {
            url,
            reason: format!("no connection in {} s", CONNECT_TIMEOUT.as_secs()),
        },
        _ => CallError::Unreachable { url, reason: root_cause(error) },
    }
}

/// The way out of a failed handshake, if there is a usual one.
fn tls_hint(error: &rustls::Error) -> String {
    let file = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    match (error, file) {
        (rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer), Some(file))
            if !file.is_file() =>
        {
            format!(". SSL_CERT_FILE is {}, which is not a file", file.display())
        }
        (rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer), _) => {
            ". To trust a private CA, name its file in SSL_CERT_FILE".to_owned()
        }
        (rustls::Error::InvalidMessage(_), _) => ". The port may not speak TLS: try http://".to_owned(),
        _ => String::new(),
    }
}

/// The innermost reason, in the system's words but without its number.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let text = http_client::root_cause(error).to_string();
    text.split(" (os error").next().unwrap_or(&text).to_lowercase()
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::*;

    fn serve(response: &'static str) -> (String, std::thread::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut seen = vec![0; 4096];
            let n = stream.read(&mut seen).unwrap();
            stream.write_all(response.as_bytes()).unwrap();
            String::from_utf8_lossy(&seen[..n]).to_lowercase()
        });
        (url, server)
    }

    #[tokio::test]
    async fn a_response_comes_with_status_and_body() {
        let (url, server) = serve("HTTP/1.1 503 X\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}");
        let response = send(Endpoint::Url(&format!("{url}/"), None), "/readyz", None).await.unwrap();
        assert_eq!((response.status.as_u16(), response.body.as_ref()), (503, b"{}".as_slice()));
        assert!(server.join().unwrap().starts_with("get /readyz http/1.1"));
    }

    #[tokio::test]
    async fn the_token_goes_in_the_header() {
        let (url, server) = serve("HTTP/1.1 200 X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        send(Endpoint::Url(&url, Some("t0ken")), "/cluster/drain", Some(b"{}".to_vec())).await.unwrap();
        assert!(server.join().unwrap().contains("authorization: bearer t0ken\r\n"));
    }

    #[tokio::test]
    async fn a_redirect_is_not_followed() {
        let (url, server) = serve("HTTP/1.1 307 X\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n");
        let response = send(Endpoint::Url(&url, Some("t0ken")), "/", Some(Vec::new())).await.unwrap();
        assert_eq!(response.status, StatusCode::TEMPORARY_REDIRECT);
        server.join().unwrap();
    }

    #[tokio::test]
    async fn a_failed_connection_is_reported_with_address_and_reason() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        drop(listener);
        let error = send(Endpoint::Url(&url, None), "/", None).await.unwrap_err().to_string();
        assert_eq!(error, format!("no node responds at {url} (connection refused)"));
    }

    #[tokio::test]
    async fn an_invalid_response_and_a_failed_connection_are_different_errors() {
        let (url, server) = serve("SSH-2.0-Open\r\n\r\n");
        let error = send(Endpoint::Url(&url, None), "/", None).await.unwrap_err();
        assert!(matches!(error, CallError::Broken { .. }), "{error}");
        server.join().unwrap();
    }

    #[tokio::test]
    async fn an_address_that_is_none_is_refused() {
        for url in ["ftp://h", "127.0.0.1:8080", "localhost:8080", "http://", "http://h?x"] {
            let error = send(Endpoint::Url(url, None), "/", None).await.unwrap_err();
            assert!(matches!(error, CallError::Address { .. }), "{url}: {error}");
        }
    }
}
