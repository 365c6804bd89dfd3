//! Logs, metrics and traces.
//!
//! Logs always go to standard error, so that standard output is free for responses. The default is quiet: our
//! own crates log at the requested level, others only warnings, and the two noisiest only errors. It takes
//! plain values and does not depend on the configuration, so that it works before the configuration is read.

mod collector;
mod contact;
pub mod metrics;
mod otlp_metrics;
mod signal;
mod spans;

use std::io::IsTerminal as _;
use std::sync::OnceLock;

pub use collector::{Collector, CollectorError, CollectorOptions};
pub use spans::{OpenSpan, TraceHeaders, Traces};
use tracing_subscriber::{EnvFilter, reload};

/// Our crates, as they appear in log targets.
const OURS: &[&str] =
    &["erlmcp", "erlmcp_node", "erlmcp_peer", "erlmcp_raft", "erlmcp_storage", "erlmcp_ledger"];

/// Levels that can be given as a single word.
const LEVELS: &[&str] = &["off", "error", "warn", "info", "debug", "trace"];

/// Levels of other crates by default. `raft_inner` logs an error for each message that comes while a node
/// stops.
const OTHERS: &str = "warn,openraft=error,openraft::raft::raft_inner=off,sled=error";

/// The form of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lines {
    /// For people; coloured on a terminal.
    Text,
    /// One JSON object each.
    Json,
}

/// Why logging could not start.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// Neither a level nor a list of directives.
    #[error(
        "\"{level}\" is not a log level: {reason}; write info, debug, or target=level, separated by commas"
    )]
    Level {
        /// Text that was given.
        level: String,
        /// Reason.
        reason: String,
    },
    /// Logging was already set up.
    #[error("logging is set up already")]
    Twice,
}

/// Sets up logging for this process, once.
///
/// # Errors
/// [`TelemetryError`] when the level cannot be read or logging is there already.
pub fn start(level: &str, lines: Lines) -> Result<(), TelemetryError> {
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter(level)?)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none());
    match lines {
        Lines::Text => {
            let builder = builder.with_target(false).with_filter_reloading();
            keep(builder.reload_handle());
            builder.try_init()
        }
        Lines::Json => {
            // The innermost span is the request that a line is about, with the identifier of its trace.
            let builder = builder.json().flatten_event(true).with_span_list(false).with_filter_reloading();
            keep(builder.reload_handle());
            builder.try_init()
        }
    }
    .map_err(|_| TelemetryError::Twice)
}

/// Replaces the filter of the logs of this process.
static SET_FILTER: OnceLock<Box<dyn Fn(EnvFilter) + Send + Sync>> = OnceLock::new();

fn keep<S: 'static>(handle: reload::Handle<EnvFilter, S>) {
    // It fails only when the process ends.
    SET_FILTER.get_or_init(|| Box::new(move |filter| drop(handle.reload(filter))));
}

/// Logs at `level` from now on.
///
/// # Errors
/// [`TelemetryError::Level`] when it cannot be used; the old level stays then.
pub fn set_level(level: &str) -> Result<(), TelemetryError> {
    let filter = filter(level)?;
    if let Some(set) = SET_FILTER.get() {
        set(filter);
    }
    Ok(())
}

/// Whether `level` can be used, without starting anything.
///
/// # Errors
/// [`TelemetryError::Level`] when it cannot.
pub fn check(level: &str) -> Result<(), TelemetryError> {
    filter(level).map(|_| ())
}

fn filter(level: &str) -> Result<EnvFilter, TelemetryError> {
    let fail = |reason: String| TelemetryError::Level { level: level.to_string(), reason };
    // A misspelt level would count as the name of a target, so a single word must be a level.
    let is_list = level.contains(['=', ',']);
    if !is_list && !LEVELS.iter().any(|known| known.eq_ignore_ascii_case(level)) {
        return Err(fail(format!("it must be one of {}", LEVELS.join(", "))));
    }
    EnvFilter::try_new(directives(level)).map_err(|error| fail(error.to_string()))
}

/// A single level is for our crates; a list of directives is taken as it is, over the quiet default.
fn directives(level: &str) -> String {
    let mut all = OTHERS.to_string();
    if level.contains(['=', ',']) {
        all.push(',');
        all.push_str(level);
    } else {
        for target in OURS {
            all.push_str(&format!(",{target}={level}"));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_for_our_crates_and_others_stay_quiet() {
        let all = directives("debug");
        assert!(all.starts_with("warn,openraft=error,openraft::raft::raft_inner=off,sled=error,"));
        assert!(all.contains("erlmcp_raft=debug"));
    }

    #[test]
    fn directives_override_the_default() {
        assert_eq!(
            directives("openraft=debug"),
            "warn,openraft=error,openraft::raft::raft_inner=off,sled=error,openraft=debug"
        );
    }

    #[test]
    fn an_invalid_level_is_refused_by_name() {
        for level in ["info", "TRACE", "off", "info,erlmcp_raft=debug"] {
            assert!(check(level).is_ok(), "{level}");
        }
        for level in ["loud", "erlmcp=loud", ""] {
            let error = check(level).unwrap_err().to_string();
            assert!(error.starts_with(&format!("\"{level}\" is not a log level")), "{error}");
        }
    }
}
