//! Failures of a command, and the exit code of each.
//!
//! 0 success; 1 failure; 2 wrong command line (reported by clap); 78 the configuration opens a client port to
//! other machines without consent.

use std::path::PathBuf;

use crate::config::ConfigError;
use crate::telemetry::TelemetryError;

use super::http::CallError;

/// The exit code of a configuration that is refused for safety (`EX_CONFIG`).
const EXIT_INSECURE: u8 = 78;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The configuration is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Logging cannot start as configured.
    #[error("telemetry.log: {0}")]
    Telemetry(#[from] TelemetryError),
    /// No node responded.
    #[error("no node responds at {tried}. {hint}")]
    NoNode {
        /// The addresses tried, with the reason.
        tried: String,
        /// What to do.
        hint: String,
    },
    /// An action for a node that has no socket here.
    #[error(
        "{url} is not a node of this machine, so it needs its admin token: copy admin.token from its data \
         directory and name the file with --token-file"
    )]
    NeedsToken {
        /// URL of the node.
        url: String,
    },
    /// No node was reached, or the response is invalid.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The node refused.
    #[error("{url} responded with {status}: {message}")]
    Refused {
        /// URL of the node.
        url: String,
        /// The HTTP status.
        status: u16,
        /// Its response.
        message: String,
    },
    /// The operator's token cannot be had.
    #[error(
        "cannot read the admin token {}: {source}. Create one with erlmcp-node init, or name its file with \
         --token-file",
        path.display()
    )]
    Token {
        /// Expected path.
        path: PathBuf,
        /// Why not.
        source: std::io::Error,
    },
    /// The token lies open to others.
    #[error(
        "{} has mode {mode:o}; it must be 600, so that only you can read it: chmod 600 {}",
        path.display(),
        path.display()
    )]
    TokenMode {
        /// The file.
        path: PathBuf,
        /// Its mode.
        mode: u32,
    },
    /// A file or directory of the node.
    #[error("cannot {what} {}: {source}", path.display())]
    File {
        /// Step that failed.
        what: &'static str,
        /// On which file.
        path: PathBuf,
        /// Why it failed.
        source: std::io::Error,
    },
    /// The system refused something that is not a file.
    #[error("cannot {what}: {source}")]
    System {
        /// Step that failed.
        what: &'static str,
        /// Why it failed.
        source: std::io::Error,
    },
    /// No client could ever connect.
    #[error(
        "the limit of {files} open files leaves none for clients, because the node itself needs {reserve} \
         (connections.reserve_files). Raise it: ulimit -n, LimitNOFILE= (systemd), ulimits (Docker)"
    )]
    TooFewFiles {
        /// The limit after we raised it.
        files: u64,
        /// The part that is reserved.
        reserve: u64,
    },
    /// The data directory or the cluster secret.
    #[error("{0}")]
    NodeIdentity(String),
    /// The node ended with an error.
    #[error("{0}")]
    Node(String),
    /// A problem was found and has already been printed.
    #[error("{0}")]
    Found(String),
}

impl CliError {
    /// The exit code for this error.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            CliError::Config(error) if error.is_insecure_bind() => EXIT_INSECURE,
            _ => 1,
        }
    }
}
