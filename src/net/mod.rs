//! Connections of clients and operators, whatever protocol they speak: who is admitted, who is evicted, and
//! how all end.

mod activity;
mod admitted;
mod ending;
mod listener;
mod open_connections;
mod socket;
mod stream;
mod tls;

pub use activity::{Activity, Serving};
pub use admitted::Admitted;
pub use ending::Ending;
pub use listener::{Clients, Listener, ListenerOptions, Protocol, bind, serve};
pub use socket::{PARTING_TIME, Socket, SocketLimits, UNCHARGED_BYTES, part};
pub use stream::Stream;
pub use tls::{Certificate, CertificateError, TlsAcceptor, TlsStream};
