//! A node's part in dividing the limit: carries out the decisions of the agent behind the gate.

mod kept_file;
mod notices;
mod share;

pub use kept_file::KeptFile;
pub use share::{ShareKeeper, ShareOptions};
