//! The connection and the client of an HTTP request.

use std::net::IpAddr;

use crate::net::Admitted;

/// The sender of a request. Handlers of routes find it in the request's extensions.
#[derive(Clone)]
pub(super) struct ConnectionInfo {
    /// The client's address, which a trusted proxy may have reported.
    pub(super) client: IpAddr,
    /// `None` if the connection was refused, and may only finish calls at a node that stops.
    pub(super) connection: Option<Admitted>,
}
