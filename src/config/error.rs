//! Errors of a configuration: the source, the key, its value, and the allowed values.
//!
//! All errors are collected, so that a user mends a file once and not error by error.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Source that set a key. Later ones override earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueSource {
    /// The default value.
    Default,
    /// A file.
    File(PathBuf),
    /// A variable of the environment, by name.
    Environment(String),
    /// A flag of the command line, by name.
    Flag(String),
}

impl fmt::Display for ValueSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ValueSource::Default => write!(f, "default"),
            ValueSource::File(path) => write!(f, "{}", path.display()),
            ValueSource::Environment(name) | ValueSource::Flag(name) => write!(f, "{name}"),
        }
    }
}

/// One thing that is wrong.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The file is not TOML.
    #[error("{}:{line}: {what}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
        /// Message of the parser.
        what: String,
    },
    /// The key does not exist.
    #[error("{origin}: unknown key {key}{}", hint(*nearest))]
    Unknown {
        /// Source that named it.
        origin: ValueSource,
        /// Name that is not known.
        key: String,
        /// Known name that it resembles.
        nearest: Option<&'static str>,
    },
    /// A value that the key cannot have.
    #[error("{origin}: {key} is {value}; it must be {wanted}")]
    Value {
        /// Source that set it.
        origin: ValueSource,
        /// The key.
        key: String,
        /// Value that it was set to, shortened.
        value: String,
        /// Values that it may have.
        wanted: String,
    },
    /// A key that must be given is not.
    #[error("{origin}: {key} is missing; it must be {wanted}")]
    Missing {
        /// Source in which it is missing.
        origin: ValueSource,
        /// The key.
        key: String,
        /// Values that it may have.
        wanted: String,
    },
    /// A port that other machines can reach, although clients are not authenticated or keys not encrypted.
    #[error(
        "{origin}: {key} is \"{address}\", which other machines can reach, {}. Or accept the risk with \
         --insecure",
        if *is_open {
            "and anybody could use it. Set access.mode = \"required\""
        } else {
            "and API keys would cross the network in plain text. Set tls.cert_file and tls.key_file, or end TLS \
             at a proxy and list it in http.trusted_proxies"
        }
    )]
    Insecure {
        /// Source that set it.
        origin: ValueSource,
        /// The key.
        key: &'static str,
        /// The address.
        address: SocketAddr,
        /// Clients need no credential.
        is_open: bool,
    },
}

fn hint(nearest: Option<&str>) -> String {
    nearest.map(|nearest| format!("; the nearest known key is {nearest}")).unwrap_or_default()
}

/// Everything that is wrong with a configuration, one line each.
#[derive(Debug)]
pub struct ConfigError {
    /// At least one.
    pub errors: Vec<Problem>,
}

impl ConfigError {
    /// Whether the only thing wrong is that a client port is open to others.
    #[must_use]
    pub fn is_insecure_bind(&self) -> bool {
        self.errors.iter().all(|error| matches!(error, Problem::Insecure { .. }))
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, error) in self.errors.iter().enumerate() {
            write!(f, "{}{error}", if i == 0 { "" } else { "\n" })?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}
