//! The connection and the client of an HTTP request.

use std::sync::Arc;

use crate::access::Key;
use crate::auth::Client;
use crate::net::Admitted;
use crate::pipeline::Connection;

/// The sender of a request. Handlers of routes find it in the request's extensions.
#[derive(Clone)]
pub(super) struct ConnectionInfo {
    /// The client.
    pub(super) client: Client,
    /// `None` if the connection was refused, and may only finish calls at a node that stops.
    pub(super) connection: Option<Admitted>,
    /// Its API key, once that is checked.
    pub(super) key: Option<Arc<Key>>,
}

impl ConnectionInfo {
    /// The connection, for a request that is the only one on it.
    pub(super) fn connection(&self) -> Connection<'_> {
        Connection { admitted: self.connection.as_ref(), ..Connection::default() }
    }
}
