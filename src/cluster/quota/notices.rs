//! Lines of the log about a node's share: that there is one, that clients are refused and for how long, that
//! the configuration and the ledger differ.
//!
//! Pure; a line at a move that matters, never one for each connection.

use erlmcp_ledger::Limits;

use crate::admission::Use;

/// Time without a refusal after which clients are admitted again, in milliseconds.
const QUIET_MS: u64 = 10_000;

/// A line of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Notice {
    /// There is a share where there was none.
    Granted {
        /// Its connections.
        connections: u32,
    },
    /// Since the start there is no contact with the cluster yet.
    Begun {
        /// Connections that the node kept from before.
        guaranteed: u32,
    },
    /// The lease has ended without a renewal.
    Alone {
        /// Connections that the node keeps.
        guaranteed: u32,
        /// Connections that are being closed.
        closed: u32,
    },
    /// Another process with a copy of the data directory has taken the share.
    Replaced,
    /// Clients are refused since now.
    Refusing {
        /// Connections of the share.
        connections: u32,
        /// Connections that are open.
        open: u32,
    },
    /// None has been for a while.
    RefusedNone {
        /// Refused since [`Notice::Refusing`].
        refused: u64,
    },
}

/// Remembers which notices were logged.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    /// There is a lease; `None` before the first look.
    has_lease: Option<bool>,
    is_replaced: bool,
    refused: u64,
    /// The refusals so far when clients began to be refused.
    refusing_since: Option<u64>,
    refused_ms: u64,
}

impl Notices {
    /// The news since the last look.
    pub(crate) fn look(&mut self, gate: Use, now_ms: u64) -> Vec<Notice> {
        let mut news = Vec::new();
        let has_lease = gate.ends_in_ms.is_some();
        if gate.is_replaced && !self.is_replaced {
            news.push(Notice::Replaced);
        }
        self.is_replaced = gate.is_replaced;
        match self.has_lease {
            None if !has_lease && gate.guaranteed > 0 => {
                news.push(Notice::Begun { guaranteed: gate.guaranteed })
            }
            Some(true) if !has_lease && !gate.is_replaced => {
                let closed = gate.in_use.saturating_sub(gate.guaranteed);
                news.push(Notice::Alone { guaranteed: gate.guaranteed, closed });
            }
            // The first grant comes after the lease.
            None | Some(false) if has_lease && gate.share > 0 => {
                news.push(Notice::Granted { connections: gate.share });
            }
            _ => {}
        }
        if !has_lease || gate.share > 0 {
            self.has_lease = Some(has_lease);
        }
        if gate.refused > self.refused {
            // Without a share the node logs that elsewhere, and it is not ready.
            if self.refusing_since.is_none() && gate.share > 0 {
                self.refusing_since = Some(self.refused);
                news.push(Notice::Refusing { connections: gate.share, open: gate.in_use });
            }
            self.refused_ms = now_ms;
        } else if let Some(before) = self.refusing_since.filter(|_| now_ms >= self.refused_ms + QUIET_MS) {
            self.refusing_since = None;
            news.push(Notice::RefusedNone { refused: gate.refused - before });
        }
        self.refused = gate.refused;
        news
    }
}

impl Notice {
    /// Writes it.
    pub(crate) fn say(self) {
        match self {
            Notice::Granted { connections } => {
                tracing::info!(connections, "ready to admit clients");
            }
            Notice::Begun { guaranteed } => {
                tracing::info!("accepting up to {guaranteed} connections until the other nodes respond");
            }
            Notice::Alone { guaranteed: 0, closed } => {
                tracing::warn!(
                    closed,
                    "no contact with the cluster: closed all client connections; refusing clients until a \
                     leader responds"
                );
            }
            Notice::Alone { guaranteed, closed } => {
                tracing::warn!(
                    guaranteed,
                    closed,
                    "no contact with the cluster: serving at most the guaranteed share until \
                     a leader responds"
                );
            }
            Notice::Replaced => tracing::error!(
                "another process runs as this node, with a copy of its data directory, and has taken its \
                 share: closing all client connections. Stop one of the two"
            ),
            Notice::Refusing { connections, open } => {
                tracing::warn!(
                    connections,
                    open,
                    "connection limit reached on this node: refusing clients; for the reason run \
                     `erlmcp-node quota show`"
                );
            }
            Notice::RefusedNone { refused } => {
                tracing::info!(refused, "admitting clients again: none was refused for 10 s");
            }
        }
    }
}

/// The limits in which this node's configuration differs from the ledger, in words; empty if there are none.
pub(crate) fn difference(configured: &Limits, known: &Limits) -> String {
    let of = |key: &str, value: fn(&Limits) -> String| {
        let (here, there) = (value(configured), value(known));
        (here != there).then(|| format!("{key} is {here} in the configuration and {there} in the cluster"))
    };
    let all = [
        of("connections.global", |limits| limits.connections.to_string()),
        of("quota.lease_ms", |limits| limits.lease_ms.map_or("never".to_owned(), |ms| ms.to_string())),
        of("quota.guaranteed_percent", |limits| limits.guaranteed_percent.to_string()),
    ];
    all.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gate(share: u32, refused: u64) -> Use {
        Use {
            share,
            in_use: share,
            ceiling: 100,
            guaranteed: 0,
            ends_in_ms: Some(3_000),
            is_replaced: false,
            refused,
        }
    }

    #[test]
    fn refusals_are_logged_once_when_they_begin_and_once_when_they_end() {
        let mut notices = Notices::default();
        assert_eq!(notices.look(gate(0, 5), 0), [], "the node has no share: that is said elsewhere");
        assert_eq!(notices.look(gate(10, 5), 100), [Notice::Granted { connections: 10 }]);
        assert_eq!(notices.look(gate(10, 6), 200), [Notice::Refusing { connections: 10, open: 10 }]);
        assert_eq!(notices.look(gate(10, 900), 9_000), []);
        assert_eq!(notices.look(gate(10, 900), 18_999), []);
        assert_eq!(notices.look(gate(10, 900), 19_000), [Notice::RefusedNone { refused: 895 }]);
        assert_eq!(notices.look(gate(10, 900), 90_000), []);
        assert_eq!(notices.look(gate(10, 901), 90_001), [Notice::Refusing { connections: 10, open: 10 }]);
    }

    #[test]
    fn a_share_is_logged_again_only_after_its_end() {
        let mut notices = Notices::default();
        assert_eq!(notices.look(gate(10, 0), 0).len(), 1);
        // Given back, and grown again: the same share.
        assert_eq!(notices.look(gate(0, 0), 1), []);
        assert_eq!(notices.look(gate(10, 0), 2), []);
        let ended = Use { ends_in_ms: None, in_use: 7, ..gate(0, 0) };
        assert_eq!(notices.look(ended, 3), [Notice::Alone { guaranteed: 0, closed: 7 }]);
        assert_eq!(notices.look(ended, 3), []);
        assert_eq!(notices.look(gate(10, 0), 4).len(), 1);
        let alone = Use { ends_in_ms: None, in_use: 7, guaranteed: 5, ..gate(5, 0) };
        assert_eq!(notices.look(alone, 5), [Notice::Alone { guaranteed: 5, closed: 2 }]);
        assert_eq!(notices.look(gate(0, 0), 6), [], "the first grant comes later");
        assert_eq!(notices.look(gate(10, 0), 7), [Notice::Granted { connections: 10 }]);
        assert_eq!(Notices::default().look(alone, 0), [Notice::Begun { guaranteed: 5 }]);
    }

    #[test]
    fn a_configuration_that_the_ledger_has_left_behind_is_named_key_by_key() {
        let configured = Limits { connections: 100, ..Limits::default() };
        let said = |known: &Limits| difference(&configured, known);
        assert_eq!(said(&configured), "");
        let known = Limits { connections: 20, lease_ms: None, ..configured };
        assert_eq!(
            said(&known),
            "connections.global is 100 in the configuration and 20 in the cluster; \
             quota.lease_ms is 30000 in the configuration and never in the cluster"
        );
    }
}
