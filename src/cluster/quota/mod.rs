//! A node's side of the quota protocol: carries out the decisions of the agent behind the gate.

mod guarantee_file;
mod notices;
mod share;

pub use guarantee_file::GuaranteeFile;
pub use share::{ShareKeeper, ShareOptions};
