//! The inputs of a node's start.

use crate::config::{Config, Sources};
use crate::util::open_files::OpenFiles;

/// Everything that a node needs for its start.
#[derive(Clone, Debug)]
pub struct Launch {
    /// The proven configuration.
    pub config: Config,
    /// Sources of the configuration, to read it again.
    pub sources: Sources,
    /// The limit on open files, raised already as far as configuration and system allow.
    pub open_files: OpenFiles,
    /// The peer address of a member to join through, from the flag or from `init`.
    pub join: Option<String>,
}
