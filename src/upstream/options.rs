//! Options of an upstream: its section of the configuration, and values without a key.
//!
//! There is no `Debug`, because arguments, environment and headers contain secrets.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::credentials::{headers, resolve};
use super::transport::http::private_cas;
use crate::admission::SharedBudget;
use crate::config;
use crate::telemetry::metrics::Registry;

/// Longest time for the handshake with a URL, for a list, and for a call to wait for a start.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without failure after which the pause before a restart is back at its first value.
pub(super) const HEALTHY_AFTER: Duration = Duration::from_secs(60);
/// Backoff before the first restart of an upstream that failed, in milliseconds; it doubles each time.
const RESTART_MIN_MS: u64 = 200;
/// The longest such backoff, in milliseconds.
const RESTART_MAX_MS: u64 = 30_000;

/// One upstream MCP server.
#[derive(Clone)]
pub struct UpstreamOptions {
    /// Its section.
    pub upstream: config::Upstream,
    /// The section of all upstreams.
    pub gateway: config::Gateway,
    /// The limits in `gateway` that apply to it, for operators.
    pub limits: Vec<config::LimitInEffect>,
    /// Prefix of its names for clients; `None`: they are as it calls them.
    pub prefix: Option<String>,
    /// The first and the longest backoff before a restart, in milliseconds.
    pub restart_ms: (u64, u64),
    /// Longest a request may run in all, in milliseconds.
    pub call_max_ms: u64,
    /// Longest time of each step of an orderly end (stdin closed, SIGTERM, SIGKILL), in milliseconds.
    pub stop_step_ms: u64,
    /// Time for which a cancelled request still counts as running, in milliseconds, unless the upstream
    /// answers it earlier.
    pub abandoned_permit_ms: u64,
    /// Interval at which the lists of an upstream by URL are read again, in milliseconds: they may change
    /// without notice.
    pub refresh_ms: u64,
    /// Calls in a row without a response after which the upstream gets a ping.
    pub late_calls_max: u32,
    /// The cluster's budget of requests to it.
    pub budget: SharedBudget,
    /// Metrics of the node.
    pub metrics: Arc<Registry>,
    /// Absolute paths that no confined program of the node may read or change.
    pub protected: Vec<PathBuf>,
}

impl UpstreamOptions {
    /// The section of the upstream, and values that only tests change.
    #[must_use]
    pub fn new(upstream: config::Upstream, gateway: config::Gateway) -> UpstreamOptions {
        UpstreamOptions {
            prefix: upstream.prefix.clone().filter(|prefix| !prefix.is_empty()),
            upstream,
            gateway,
            limits: Vec::new(),
            restart_ms: (RESTART_MIN_MS, RESTART_MAX_MS),
            call_max_ms: 600_000,
            stop_step_ms: 2_000,
            abandoned_permit_ms: 10_000,
            refresh_ms: 60_000,
            late_calls_max: 3,
            budget: SharedBudget::default(),
            metrics: Arc::default(),
            protected: Vec::new(),
        }
    }

    /// Time for `initialize`, which is the first request that every server serves: a program may load much
    /// before, or be downloaded.
    pub(super) fn start_timeout(&self) -> Duration {
        match &self.upstream.command {
            Some(_) => Duration::from_secs(self.upstream.start_timeout_s),
            None => START_TIMEOUT,
        }
    }

    /// Checks what the configuration does not, with the variables and files that it names.
    ///
    /// # Errors
    /// One line with the upstream, the key and its allowed values.
    pub fn check(&self) -> Result<(), String> {
        let failure = |reason: String| Err(format!("upstream {:?}: {reason}", self.upstream.name));
        for (name, text) in &self.upstream.env {
            if let Err(reason) = resolve(text) {
                return failure(format!("env.{name}: {reason}"));
            }
        }
        let url = match (&self.upstream.command, &self.upstream.url) {
            (Some(_), None) => return Ok(()),
            (None, Some(url)) => url,
            _ => return failure("set either command or url, and not both".to_owned()),
        };
        let uri: http::Uri = match url.parse() {
            Ok(uri) => uri,
            Err(error) => return failure(format!("url: {error}")),
        };
        if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.host().is_none() {
            return failure("url must be http://host... or https://host...".to_owned());
        }
        headers(&self.upstream.headers).map(drop).or_else(failure)?;
        private_cas(self.upstream.ca_file.as_deref()).map(drop).or_else(failure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upstream() -> UpstreamOptions {
        UpstreamOptions::new(config::Upstream::new("up"), config::Gateway::default())
    }

    #[test]
    fn a_wrong_option_is_named() {
        let with = |url: Option<&str>, command: Option<&str>, header: &str| {
            let mut options = upstream();
            options.upstream.url = url.map(str::to_owned);
            options.upstream.command = command.map(str::to_owned);
            options.upstream.headers.insert(header.to_owned(), "hunter2".to_owned());
            options.check()
        };
        let url = Some("http://localhost:1/mcp");
        assert_eq!((with(url, None, "x-key"), with(None, Some("server"), "x-key")), (Ok(()), Ok(())));
        assert!(with(None, None, "x-key").unwrap_err().contains("either command or url"));
        assert!(with(url, Some("server"), "x-key").unwrap_err().contains("either command or url"));
        assert!(with(Some("ftp://host/x"), None, "x-key").unwrap_err().contains("http://"));
        assert!(with(Some("http://"), None, "x-key").unwrap_err().contains("url"));
        let header = with(url, None, "x key").unwrap_err();
        assert!(header.contains("headers.x key") && !header.contains("hunter2"), "{header}");
    }
}
