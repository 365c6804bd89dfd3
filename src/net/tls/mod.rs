//! TLS for clients and operators: the certificate, the handshakes, and the encrypted connections.

mod acceptor;
mod certificate;
mod slots;
mod stream;

pub use acceptor::TlsAcceptor;
pub use certificate::{Certificate, CertificateError};
pub use stream::TlsStream;
pub(super) use stream::UNSENT_BYTES_MAX;
