//! An upstream that is a child process: one JSON message per line on stdin and stdout.

pub(crate) mod child;
pub(crate) mod confinement;
pub(crate) mod guard;
pub(crate) mod launcher;
pub(crate) mod protected;
mod stderr;
mod transport;

pub(in crate::upstream) use transport::StdioConnector;
