//! An upstream behind a URL: Streamable HTTP in both eras, as a client.

mod cookies;
mod dialer;
mod endpoint;
mod framing;
mod get_stream;
mod headers;
mod notification_queue;
mod old_sse;
mod pool;
#[cfg(test)]
mod pool_tests;
mod response;
mod room;
mod sse;
mod transport;

pub(in crate::upstream) use dialer::private_cas;
pub use dialer::tls;
pub(in crate::upstream) use transport::HttpConnector;
