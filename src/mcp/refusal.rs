//! All refusals of clients because of load or because the node is stopping: code, text, status, and time to
//! retry.
//!
//! A refusal is expected and counted, never logged. Its codes lie outside JSON-RPC's reserved range, so that
//! no client takes it for an error of the protocol.

use std::fmt;

use super::RpcError;

/// Declares each refusal once: `Variant = code, "name", "text";`. The code begins with the HTTP status.
macro_rules! refusals {
    ($($(#[$doc:meta])* $variant:ident = $code:literal, $name:literal, $text:literal;)*) => {
        /// An expected no to a client.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Refusal {
            $($(#[$doc])* $variant,)*
        }

        impl Refusal {
            /// All of them.
            pub const ALL: &[Refusal] = &[$(Refusal::$variant,)*];

            /// The JSON-RPC code, a short name for counters, and the text for the client.
            const fn row(self) -> (u16, &'static str, &'static str) {
                match self {
                    $(Refusal::$variant => ($code, $name, $text),)*
                }
            }
        }
    };
}

refusals! {
    /// This node holds all the connections it may.
    ConnectionsFull = 50_301, "connections_full",
        "too many connections on this node (http.connections_max); try again soon";
    /// The cluster's limit is reached, or the free connections belong to other nodes.
    LimitReached = 50_306, "limit_reached",
        "the cluster's connection limit is reached; try again soon";
    /// This node has no share of the cluster's connections.
    NoShare = 50_307, "no_share",
        "this node has no contact with the cluster and admits no clients; try another node";
    /// This node holds all the sessions it may.
    SessionsFull = 50_302, "sessions_full",
        "too many sessions on this node (session.per_node_max); try again soon";
    /// The sessions of this node keep all the bytes they may.
    SessionBytesFull = 50_308, "session_bytes_full",
        "the sessions of this node use too much memory (session.bytes_max); try again soon";
    /// This principal has all the sessions on this node that it may have.
    PrincipalSessionsFull = 42_901, "principal_sessions_full",
        "too many sessions of one principal (session.per_principal_max); end some";
    /// This session has too many requests in flight.
    RequestsFull = 42_902, "requests_full",
        "too many requests in flight in this session or connection (limits.requests_in_flight); wait for \
         responses first";
    /// The requests of this client use its share of the node's memory.
    ClientMemoryFull = 42_909, "client_memory_full",
        "your requests in flight use your share of this node's memory (http.bodies_bytes_max); wait for \
         responses first";
    /// This client has its share of the subscriptions.
    SubscriptionsFull = 42_910, "subscriptions_full",
        "your subscriptions use your share of this node's memory (session.bytes_max); end some";
    /// The listening streams of this node use all their memory, and this client uses the most.
    ListenersFull = 50_303, "listeners_full",
        "too many listening streams on this node (session.listen_bytes_max); try again soon";
    /// This node is stopping.
    Stopping = 50_304, "stopping",
        "this node is stopping; try another node";
    /// An operator drains this node.
    Draining = 50_305, "draining",
        "this node is draining and accepts no new clients; try another node";
    /// Too many requests at an upstream.
    UpstreamRequestsFull = 50_309, "upstream_requests_full",
        "too many requests at an upstream; try again soon";
    /// The requests that the cluster may send to an upstream are used up.
    UpstreamBudget = 50_311, "upstream_budget",
        "the budget of requests to an upstream is used up; try again later";
    /// The messages that the clients of the whole cluster may send are used up.
    ClusterBudget = 50_312, "cluster_budget",
        "the cluster's limit on messages is reached; try again soon";
    /// The messages that one API key may send to the whole cluster are used up.
    KeyBudget = 42_911, "key_budget",
        "the budget of your API key is used up; try again later";
    /// This client sends more per second than one may.
    TooFast = 42_906, "too_fast",
        "this client sends messages too fast; try again soon";
    /// This address opens too many connections per second.
    ConnectingTooFast = 42_907, "connecting_too_fast",
        "too many new connections from your address (limits.connections_per_second_per_address)";
    /// This address holds all the connections that one may hold.
    AddressConnectionsFull = 42_920, "address_connections_full",
        "too many open connections from your address (limits.connections_percent_per_address); close some";
    /// This address was refused too often. Only counted: it gets no response.
    Blocked = 42_908, "blocked",
        "your address is blocked for a while (limits.block_after_violations)";
    /// This client's address has all the requests at an upstream that one may have.
    ClientRequestsFull = 42_903, "client_requests_full",
        "too many requests in flight from your address; wait for responses first";
    /// Too many sessions at an upstream, none of them idle.
    UpstreamSessionsFull = 50_310, "upstream_sessions_full",
        "too many sessions at an upstream; try again soon";
    /// This client's address has all the sessions at an upstream that one may have, and none is idle.
    ClientSessionsFull = 42_904, "client_sessions_full",
        "too many sessions from your address at an upstream; end some";
}

impl Refusal {
    /// The refusal with this code.
    #[must_use]
    pub fn by_code(code: i64) -> Option<Refusal> {
        Refusal::ALL.iter().copied().find(|refusal| refusal.code() == code)
    }

    /// The refusal of this node that `error` is. An upstream's own error never has its status.
    #[must_use]
    pub fn of(error: &RpcError) -> Option<Refusal> {
        Refusal::by_code(error.code).filter(|refusal| refusal.status() == error.status)
    }

    /// A short name, for counters.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.row().1
    }

    /// The JSON-RPC code.
    #[must_use]
    pub fn code(self) -> i64 {
        self.row().0.into()
    }

    /// The HTTP status: 503 for our overload, 429 for the client's own budget.
    #[must_use]
    pub fn status(self) -> u16 {
        self.row().0 / 100
    }

    /// Seconds until a retry makes sense, spread over `[1, 3]` by `jitter` so that clients do not return
    /// together.
    #[must_use]
    pub fn retry_after_s(self, jitter: u64) -> u64 {
        1 + jitter % 3
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.row().2)
    }
}

impl std::error::Error for Refusal {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documents_name_each_with_its_code_and_status() {
        let documents = include_str!("../../docs/reference/refusals.md");
        for &refusal in Refusal::ALL {
            let row = format!("| {} | {} | `{}` |", refusal.code(), refusal.status(), refusal.name());
            assert!(documents.contains(&row), "docs/reference/refusals.md has no row {row}");
        }
    }

    #[test]
    fn codes_lie_outside_the_range_of_json_rpc_and_begin_with_an_http_status() {
        for &refusal in Refusal::ALL {
            assert_eq!(Refusal::by_code(refusal.code()), Some(refusal));
            assert!(!(-32_768..=-32_000).contains(&refusal.code()), "{refusal:?}");
            assert!(matches!(refusal.status(), 429 | 503), "{refusal:?}");
            assert!((1..=3).contains(&refusal.retry_after_s(u64::MAX)), "{refusal:?}");
        }
    }
}
