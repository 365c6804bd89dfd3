//! The connection and the client of an HTTP request.

use std::sync::Arc;

use http::Request;

use crate::access::Key;
use crate::auth::Client;
use crate::auth::client_address::RemoteAddr;
use crate::net::Admitted;
use crate::pipeline::Connection;

/// First size of hyper's read buffer, which is part of the fixed cost of a busy connection.
pub(super) const FIRST_BUFFER_BYTES: usize = 8_192;

/// The sender of a request. Handlers of routes find it in the request's extensions.
#[derive(Clone)]
pub(super) struct ConnectionInfo {
    /// The client.
    pub(super) client: Client,
    /// `None` if the connection was refused, and may only finish calls at a node that stops.
    pub(super) connection: Option<Admitted>,
    /// Its API key, once that is checked.
    pub(super) key: Option<Arc<Key>>,
    /// A trusted proxy has sent the request.
    pub(super) is_proxied: bool,
    /// Bytes of the buffers that a large head takes until its response begins; 0 for a usual one.
    pub(super) head_bytes: usize,
}

impl ConnectionInfo {
    /// The sender of `request`, before it has authenticated.
    pub(super) fn of<B>(
        request: &Request<B>,
        remote: &RemoteAddr,
        connection: Option<Admitted>,
    ) -> ConnectionInfo {
        let (headers, target) =
            (request.headers(), request.uri().path_and_query().map_or(0, |it| it.as_str().len()));
        let head = headers.iter().fold(target, |sum, (name, value)| sum + name.as_str().len() + value.len());
        ConnectionInfo {
            client: Client::identify(remote.client(headers).0),
            connection,
            key: None,
            is_proxied: remote.is_trusted(),
            // It keeps its buffer, and the next one is as large.
            head_bytes: if head > FIRST_BUFFER_BYTES { 2 * head } else { 0 },
        }
    }

    /// The connection, for a request that is the only one on it.
    pub(super) fn connection(&self) -> Connection<'_> {
        Connection { admitted: self.connection.as_ref(), ..Connection::default() }
    }
}
