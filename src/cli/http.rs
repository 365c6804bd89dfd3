//! A very small HTTP client for asking a node: one request, one bounded response, one deadline.
//!
//! Plain HTTP only, because nodes listen on loopback or behind a proxy. The token is sent in a header, never
//! in a URL or a message. A node of this machine is asked through its socket first, which clients cannot fill
//! and which needs no token.

use std::error::Error;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http::uri::Authority;
use http::{Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, UnixStream};

use crate::admin::socket_path;
use crate::net::Stream;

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
    #[error("\"{url}\" is not the address of a node; it must look like http://127.0.0.1:8080")]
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
}

/// Route to a node.
#[derive(Clone, Copy)]
pub(super) enum Endpoint<'a> {
    /// A URL, and the admin token for an operator's request.
    Url(&'a str, Option<&'a str>),
    /// The operator's socket in this data directory.
    Socket(&'a Path),
}

/// Sends a request: an action if it has a body, otherwise a view.
pub(super) async fn send(
    endpoint: Endpoint<'_>,
    path: &str,
    body: Option<Vec<u8>>,
) -> Result<HttpResponse, CallError> {
    let url = match endpoint {
        Endpoint::Url(url, _) => url.trim_end_matches('/').to_string(),
        Endpoint::Socket(dir) => dir.display().to_string(),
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
    let broken =
        |error: &(dyn Error + 'static)| CallError::Broken { url: url.to_string(), reason: root_cause(error) };
    let bad = || CallError::Address { url: url.to_string() };
    let mut request = Request::builder()
        .method(if body.is_some() { Method::POST } else { Method::GET })
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::ACCEPT, "application/json");
    let (stream, host, base) = match endpoint {
        Endpoint::Url(_, token) => {
            let uri: Uri = url.parse().map_err(|_| bad())?;
            let host = uri.authority().filter(|_| uri.scheme_str() == Some("http")).ok_or_else(bad)?;
            request = match token {
                Some(token) => request.header(header::AUTHORIZATION, format!("Bearer {token}")),
                None => request,
            };
            (connect(url, host).await?, host.to_string(), uri.path().trim_end_matches('/').to_string())
        }
        Endpoint::Socket(dir) => (open(url, dir).await?, "localhost".to_string(), String::new()),
    };
    let request = request.uri(format!("{base}{path}")).header(header::HOST, host);
    let request = request.body(Full::<Bytes>::from(body.unwrap_or_default())).map_err(|_| bad())?;
    let shaken = http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = shaken.map_err(|error| broken(&error))?;
    tokio::spawn(connection);
    let response = sender.send_request(request).await.map_err(|error| broken(&error))?;
    let status = response.status();
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
    Ok(HttpResponse { status, body: body.map_err(|error| broken(error.as_ref()))?.to_bytes() })
}

async fn connect(url: &str, host: &Authority) -> Result<Stream, CallError> {
    let unreachable = |reason| CallError::Unreachable { url: url.to_string(), reason };
    let name = host.host().trim_matches(['[', ']']);
    let connecting = TcpStream::connect((name, host.port_u16().unwrap_or(80)));
    match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(stream) => stream.map(Stream::Left).map_err(|error| unreachable(root_cause(&error))),
        Err(_) => Err(unreachable(format!("no connection in {} s", CONNECT_TIMEOUT.as_secs()))),
    }
}

async fn open(url: &str, node_dir: &Path) -> Result<Stream, CallError> {
    let failed = |error: std::io::Error| match error.kind() {
        ErrorKind::PermissionDenied => CallError::NotOwner { dir: url.to_string() },
        _ => CallError::Unreachable { url: url.to_string(), reason: root_cause(&error) },
    };
    let (socket, _dir) = socket_path(node_dir).map_err(failed)?;
    UnixStream::connect(socket).await.map(Stream::Right).map_err(failed)
}

/// The innermost reason, in the system's words but without its number.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    let text = cause.to_string();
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
        for url in ["https://h", "127.0.0.1:8080", "http://"] {
            let error = send(Endpoint::Url(url, None), "/", None).await.unwrap_err();
            assert!(matches!(error, CallError::Address { .. }), "{url}: {error}");
        }
    }
}
