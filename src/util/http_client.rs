//! reqwest as the command line and the telemetry export use it.
//!
//! Their requests carry tokens, so they go only to the address that was named.

use std::error::Error;
use std::io;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use reqwest::redirect::Policy;

/// The header `User-Agent` of all requests of the node.
pub const USER_AGENT: &str = concat!("erlmcp-node/", env!("CARGO_PKG_VERSION"));

/// A client that trusts what `tls` trusts, follows no redirect, and uses no proxy of the environment.
pub fn builder(tls: rustls::ClientConfig) -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(Policy::none())
        .no_proxy()
        .user_agent(USER_AGENT)
}

/// `response` with its whole body.
///
/// # Errors
/// The connection broke, or the body has more than `bytes_max` bytes.
pub async fn read(
    response: reqwest::Response,
    bytes_max: usize,
) -> Result<http::Response<Bytes>, Box<dyn Error + Send + Sync>> {
    let (head, body) = http::Response::from(response).into_parts();
    Ok(http::Response::from_parts(head, Limited::new(body, bytes_max).collect().await?.to_bytes()))
}

/// The innermost cause of `error`, which says what happened: "connection refused", or an error of TLS.
pub fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    // `io::Error::source` skips the error that it wraps.
    match error.downcast_ref().and_then(io::Error::get_ref) {
        Some(wrapped) => root_cause(wrapped),
        None => error.source().map_or(error, root_cause),
    }
}
