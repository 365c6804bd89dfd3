//! Failures of an upstream, by kind: no decision depends on the text of a message.
//!
//! The text of a failure may reach any client, so it never contains a command's arguments, its environment,
//! headers, its output on stderr, or the body of a response that refuses the credentials.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;

use super::credentials::resolve;
use crate::config::Upstream;
use crate::mcp::{Disconnected, RpcError};

/// An HTTP status other than success.
#[derive(Clone, Debug)]
pub(super) struct HttpRefusal {
    pub(super) status: StatusCode,
    /// Head of the body, without secrets.
    pub(super) body: Bytes,
    /// Time after which the upstream wants to be asked again, in milliseconds.
    pub(super) retry_after_ms: Option<u64>,
}

/// Longest part of an upstream's own text in an error, in characters.
const REFUSAL_CHARS_MAX: usize = 300;

impl HttpRefusal {
    /// Whether the node's credentials were refused. The body is for operators only then.
    pub(super) fn is_about_credentials(&self) -> bool {
        matches!(self.status.as_u16(), 401 | 403 | 407)
    }

    /// The start of the body on one line, after a colon; empty without a body.
    fn quoted(&self) -> String {
        let text = String::from_utf8_lossy(&self.body);
        let text: String = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let colon = if text.is_empty() { "" } else { ": " };
        colon.chars().chain(text.chars().take(REFUSAL_CHARS_MAX)).collect()
    }
}

impl fmt::Display for HttpRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HTTP {}", self.status)?;
        if !self.is_about_credentials() {
            f.write_str(&self.quoted())?;
        }
        match self.retry_after_ms {
            Some(ms) => write!(f, "; try again in {} s", ms.div_ceil(1000)),
            None => Ok(()),
        }
    }
}

/// Why an upstream gave no result.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Failure {
    /// Its program was not started: for example, the program or its working directory is missing.
    #[error("{0}")]
    NotStarted(Box<str>),
    /// Its process ended.
    #[error("{reason} ({status})")]
    Exited {
        /// First sign of the end: its output closed, it was asked to end, ...
        reason: Arc<str>,
        /// Exit status or signal.
        status: Box<str>,
        /// Last lines that it wrote on stderr, for the log only.
        stderr: Box<str>,
    },
    /// The connection to it is over, for this reason.
    #[error("{0}")]
    Closed(Arc<str>),
    /// It cannot be reached, or the connection broke.
    #[error("{reason}")]
    Unreachable {
        /// The innermost reason: "connection refused", ...
        reason: Box<str>,
        /// Whether it may have seen the request.
        was_sent: bool,
    },
    /// It did not respond in this time.
    #[error("no response within {} ms", .0.as_millis())]
    Late(Duration),
    /// It responded with an HTTP status other than 200 and no JSON-RPC error.
    #[error("{0}")]
    Status(HttpRefusal),
    /// The session no longer exists there, and the request was not processed.
    #[error("the upstream has lost the session")]
    SessionForgotten,
    /// Its response breaks the protocol.
    #[error("{0}")]
    Invalid(Box<str>),
    /// It responded with a JSON-RPC error.
    #[error("{}", .0.message)]
    Refused(RpcError),
    /// The requesting client has disconnected.
    #[error("the client has disconnected")]
    ClientGone,
}

/// Why the program of `upstream` cannot be started, as far as that is known before.
pub fn missing_program(upstream: &Upstream) -> Option<String> {
    if let Some(cwd) = upstream.cwd.as_ref().filter(|cwd| !Path::new(cwd).is_dir()) {
        return Some(format!("working directory not found: {cwd}"));
    }
    let command = upstream.command.as_ref()?;
    let found = if command.contains('/') {
        Some(Path::new(upstream.cwd.as_deref().unwrap_or(".")).join(command)).filter(|path| path.is_file())
    } else {
        let own = upstream.env.get("PATH").and_then(|path| resolve(path).ok()).map(OsString::from);
        let path = own.or_else(|| std::env::var_os("PATH")).unwrap_or_default();
        std::env::split_paths(&path).map(|folder| folder.join(command)).find(|path| path.is_file())
    };
    let Some(found) = found else {
        let hint = if command.contains(' ') { "; its arguments belong in args" } else { "" };
        return Some(format!("program not found: {command}{hint}"));
    };
    let is_executable = found.metadata().is_ok_and(|file| file.permissions().mode() & 0o111 != 0);
    (!is_executable).then(|| format!("program not executable: {}", found.display()))
}

/// Conclusions from a failure. `docs/internals/upstreams.md`, "When an upstream fails", has them in words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meaning {
    /// The upstream cannot have begun with the request, so it may be sent once more.
    pub(super) is_before_work: bool,
    /// The connection is over, or leads nowhere: no other request can have a response there.
    pub(super) is_end: bool,
    /// The upstream cannot be reached now, as opposed to one that responds with an error.
    pub(super) is_outage: bool,
    /// The upstream itself has responded, so this shows what it supports. A proxy before it, or an outage,
    /// does not.
    pub(super) is_response: bool,
}

/// Whether an error may be about the session: "No valid session ID provided", "Server not initialized", ... It is
/// only a reason to ask the upstream.
pub(super) fn names_session(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text).to_ascii_lowercase();
    text.contains("session") || text.contains("initializ")
}

/// Reason for a message that was longer than the configuration allows.
pub(super) fn too_long(bytes_max: usize) -> String {
    format!("a message is longer than {bytes_max} bytes (gateway.message_bytes_max)")
}

impl Failure {
    /// A response that breaks the protocol.
    pub(super) fn invalid(reason: impl Into<Box<str>>) -> Failure {
        Failure::Invalid(reason.into())
    }

    /// Conclusions from this failure: the same for calls, lists and handshakes.
    pub(super) fn meaning(&self) -> Meaning {
        let status = match self {
            Failure::Status(refusal) => refusal.status.as_u16(),
            _ => 0,
        };
        #[rustfmt::skip]
        let [is_before_work, is_end, is_outage, is_response] = match self {
            //                                       not begun, over,  away,  its own response
            Failure::NotStarted(_)                => [true,     true,  true,  false],
            Failure::SessionForgotten             => [true,     true,  true,  false],
            Failure::Unreachable { was_sent, .. } => [!was_sent, true, true,  false],
            Failure::Exited { .. }                => [false,    true,  true,  false],
            Failure::Closed(_)                    => [false,    true,  true,  false],
            Failure::Late(_)                      => [false,    false, true,  false],
            Failure::Status(_) if status == 429   => [true,     false, false, false],
            Failure::Status(_) if status >= 500   => [false,    false, true,  false],
            Failure::Status(_)                    => [false,    false, false, true],
            Failure::Invalid(_)                   => [false,    false, false, true],
            Failure::Refused(_)                   => [false,    false, false, true],
            Failure::ClientGone                   => [false,    false, false, false],
        };
        Meaning { is_before_work, is_end, is_outage, is_response }
    }

    /// Whether it may be the upstream's way to say that it has lost the session.
    pub(super) fn may_be_loss_of_session(&self) -> bool {
        match self {
            // An upstream that is overloaded gets no further requests.
            Failure::Status(HttpRefusal { status, body, .. }) => {
                !matches!(status.as_u16(), 429 | 502..=504) || names_session(body)
            }
            Failure::Refused(error) => names_session(error.message.as_bytes()),
            _ => false,
        }
    }

    /// The text for the log, with what clients must not read: stderr, or why credentials were refused.
    pub(super) fn for_log(&self) -> String {
        match self {
            Failure::Exited { stderr, .. } if !stderr.is_empty() => format!("{self}; stderr: {stderr}"),
            Failure::Status(refusal) if refusal.is_about_credentials() => {
                let is_of_proxy = refusal.status == StatusCode::PROXY_AUTHENTICATION_REQUIRED;
                let what = if is_of_proxy { "password of the proxy" } else { "token in upstream.headers" };
                format!("{self}{}: check the {what}", refusal.quoted())
            }
            _ => self.to_string(),
        }
    }
}

impl From<Disconnected> for Failure {
    fn from(_: Disconnected) -> Failure {
        Failure::ClientGone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_the_upstream_cannot_have_begun_is_repeated() {
        let status = |status| {
            let status = StatusCode::from_u16(status).unwrap();
            Failure::Status(HttpRefusal { status, body: Bytes::new(), retry_after_ms: None })
        };
        let sent = |was_sent| Failure::Unreachable { reason: "reset".into(), was_sent };
        for failure in [Failure::SessionForgotten, sent(false), status(429)] {
            assert!(failure.meaning().is_before_work, "{failure}");
        }
        let late = Failure::Late(Duration::ZERO);
        for failure in [late, sent(true), status(500), status(503), status(409), Failure::invalid("x")] {
            assert!(!failure.meaning().is_before_work, "{failure}");
        }
    }

    #[test]
    fn the_stderr_of_a_program_appears_only_in_the_log() {
        let (reason, status) = (Arc::from("its process ended"), "exit status: 1".into());
        let failure = Failure::Exited { reason, status, stderr: "ModuleNotFoundError".into() };
        assert_eq!(failure.to_string(), "its process ended (exit status: 1)");
        assert_eq!(failure.for_log(), "its process ended (exit status: 1); stderr: ModuleNotFoundError");
    }
}
