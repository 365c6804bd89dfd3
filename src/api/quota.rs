//! The connection limit: how it is shared out by node, and the request that sets it.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::metrics::Quota;
use super::since::since;
use super::states::State;

/// Response to `GET /cluster/quota`: the limits, and how the connections are shared out, as the responding
/// node has read it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuotaReport {
    /// The limits of the ledger.
    #[serde(flatten)]
    pub limits: Quota,
    /// The lease with which shares are granted.
    pub lease_ms: Option<Lease>,
    /// Percentage of its even share of the limit that a node keeps without contact to the cluster, in
    /// percent.
    pub guaranteed_percent: Option<u64>,
    /// Connections granted to all nodes together.
    pub granted: Option<u64>,
    /// Connections that are not granted to any node.
    pub free: Option<u64>,
    /// Connections in use, as of each node's last renewal.
    pub in_use: Option<u64>,
    /// Whether more is granted than the limit, as after it was lowered.
    pub is_over: Option<bool>,
    /// Every member and every share, by node.
    pub nodes: Vec<NodeShare>,
}

/// Share of one node. Numbers are connections; without a share `granted`, `in_use` and `wanted` are 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeShare {
    /// Its number.
    pub node: u64,
    /// Its name, if it has one.
    pub name: Option<String>,
    /// Granted until the lease ends.
    pub granted: Option<u64>,
    /// Connections of `granted` that it keeps without contact to the cluster.
    pub guaranteed: Option<u64>,
    /// In use when it last renewed.
    pub in_use: Option<u64>,
    /// Wanted in all when it last renewed.
    pub wanted: Option<u64>,
    /// The most connections that the node can serve.
    pub ceiling: Option<u64>,
    /// Number of connections to which the node must reduce its share.
    pub target: Option<u64>,
    /// The lease of its share.
    pub lease_ms: Option<Lease>,
    /// Milliseconds since the responding node applied its last renewal; `None` if that is not known.
    pub renewed_ago_ms: Option<u64>,
    /// Milliseconds until the leader may end the share, if it is not renewed; `None` is never, or not known.
    pub expires_in_ms: Option<u64>,
    /// State of the node, as in the status.
    pub state: State,
    /// State of its share: `live`, `away` (not renewed in time), `draining`, `orphan` (its member was
    /// removed), `none`.
    pub share_state: String,
    /// The reason why it does not get what it requests; `None` if it needs nothing.
    pub reason: Option<String>,
}

/// Body of `POST /cluster/quota`; omitted values stay unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetQuota {
    /// The new limit of connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<u64>,
    /// The new lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// The new guaranteed share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guaranteed_percent: Option<u64>,
}

/// Response to [`SetQuota`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuotaChange {
    /// The limit before, as the responding node knew it.
    pub connections_before: Option<u64>,
    /// The limit now.
    pub connections: Option<u64>,
    /// The lease before.
    pub lease_ms_before: Option<Lease>,
    /// The lease now.
    pub lease_ms: Option<Lease>,
    /// The guaranteed share before, in percent.
    pub guaranteed_percent_before: Option<u64>,
    /// The guaranteed share now.
    pub guaranteed_percent: Option<u64>,
    /// Connections granted now.
    pub granted: Option<u64>,
    /// Connections in use, as last reported by the nodes.
    pub in_use: Option<u64>,
    /// Consequences that are not plain from the numbers, a sentence each.
    pub notices: Vec<String>,
}

/// Length of the lease of a share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "lease_ms must be a whole number of milliseconds, or \"never\"")]
pub enum Lease {
    /// Milliseconds since it was requested.
    Ms(u64),
    /// For ever.
    Word(Never),
}

/// The word `never`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Never {
    /// Without end.
    Never,
}

impl From<Option<u32>> for Lease {
    /// The lease as the ledger has it: `None` is for ever.
    fn from(ms: Option<u32>) -> Lease {
        ms.map_or(Lease::Word(Never::Never), |ms| Lease::Ms(ms.into()))
    }
}

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Lease::Word(Never::Never) => f.write_str("never"),
            Lease::Ms(ms) if ms % 1000 == 0 => f.write_str(&since(*ms)),
            Lease::Ms(ms) => write!(f, "{ms} ms"),
        }
    }
}

impl fmt::Display for QuotaReport {
    /// The whole in one line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "limit {}", dash(self.limits.connections))?;
        if self.nodes.iter().any(|node| node.ceiling.is_some()) {
            let (granted, in_use) = (dash(self.granted), dash(self.in_use));
            write!(f, ": {granted} granted, {in_use} in use, {} free", dash(self.free))?;
        } else {
            f.write_str(", not divided among nodes yet")?;
        }
        write!(f, "; lease {}", dash(self.lease_ms))?;
        self.guaranteed_percent.map_or(Ok(()), |percent| write!(f, ", {percent} % guaranteed"))
    }
}

impl NodeShare {
    /// Number of the first columns of [`NodeShare::row`] that matter to every operator.
    pub const MAIN_COLUMNS: usize = 4;

    /// The share as a row for people: every column with its text.
    #[must_use]
    pub fn row(&self) -> Vec<(&'static str, String)> {
        let name = self.name.as_ref().map(|name| format!(" {name}")).unwrap_or_default();
        vec![
            ("NODE", format!("{}{name}", self.node)),
            ("STATE", self.state.to_string()),
            ("LIMIT", dash(self.granted)),
            ("IN USE", dash(self.in_use)),
            ("GUARANTEED", dash(self.guaranteed)),
            ("WANTED", dash(self.wanted)),
            ("CEILING", dash(self.ceiling)),
            ("TARGET", dash(self.target)),
            ("LEASE", dash(self.lease_ms)),
            ("RENEWED", dash(self.renewed_ago_ms.map(|ms| format!("{} ago", since(ms))))),
            ("ENDS IN", dash(self.expires_in_ms.map(since))),
            ("REASON", dash(self.reason.as_ref())),
        ]
    }

    /// Connections that a node keeps which is away, and the way to free them; `None` for any other node.
    #[must_use]
    pub fn away(&self) -> Option<String> {
        let guaranteed =
            self.guaranteed.filter(|guaranteed| self.share_state == "away" && *guaranteed > 0)?;
        let time = self.renewed_ago_ms.map(|ms| format!(" for {}", since(ms))).unwrap_or_default();
        Some(format!(
            "node {0} has been away{time} and keeps {guaranteed} connections; if it is lost for good: \
             erlmcp-node remove --id {0} --dead --now",
            self.node
        ))
    }
}

impl fmt::Display for QuotaChange {
    /// One line with the new values, then one for each notice.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (granted, in_use) = (dash(self.granted), dash(self.in_use));
        write!(f, "limit {}", dash(self.connections))?;
        if self.connections != self.connections_before {
            write!(f, " (was {})", dash(self.connections_before))?;
        }
        write!(f, ", lease {}", dash(self.lease_ms))?;
        if self.lease_ms != self.lease_ms_before {
            write!(f, " (was {})", dash(self.lease_ms_before))?;
        }
        if self.guaranteed_percent != self.guaranteed_percent_before {
            let (now, before) = (dash(self.guaranteed_percent), dash(self.guaranteed_percent_before));
            write!(f, ", {now} % guaranteed (was {before} %)")?;
        }
        writeln!(f, "; {granted} granted and {in_use} in use now")?;
        self.notices.iter().try_for_each(|notice| writeln!(f, "{notice}"))
    }
}

/// The text, or a dash if there is no value.
fn dash<T: fmt::Display>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_a_number_or_never_and_nothing_else() {
        for (json, lease) in [("30000", Lease::Ms(30_000)), ("\"never\"", Lease::from(None))] {
            assert_eq!(serde_json::from_str::<Lease>(json).unwrap(), lease);
            assert_eq!(serde_json::to_string(&lease).unwrap(), json);
        }
        for json in ["\"ever\"", "-1", "1.5", "true"] {
            let error = serde_json::from_str::<Lease>(json).unwrap_err().to_string();
            assert!(error.contains("whole number of milliseconds, or \"never\""), "{json}: {error}");
        }

        let said = [Lease::Ms(30_000), Lease::Ms(3_500), Lease::from(None)].map(|lease| lease.to_string());
        assert_eq!(said, ["30 s", "3500 ms", "never"]);
    }

    #[test]
    fn a_report_keeps_the_keys_that_it_had_and_every_key_of_a_node() {
        let text = concat!(
            r#"{"connections":1000,"lease_ms":"never","#,
            r#""guaranteed_percent":100,"granted":250,"free":750,"in_use":10,"is_over":false,"#,
            r#""nodes":[{"node":1,"name":null,"granted":250,"guaranteed":200,"in_use":10,"wanted":60,"#,
            r#""ceiling":4000,"target":null,"lease_ms":30000,"renewed_ago_ms":1200,"#,
            r#""expires_in_ms":29907,"state":"leader","share_state":"live","reason":null}]}"#
        );
        let report: QuotaReport = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&report).unwrap(), text);
        assert_eq!(
            report.to_string(),
            "limit 1000: 250 granted, 10 in use, 750 free; lease never, 100 % guaranteed"
        );
        let empty: QuotaReport = serde_json::from_str("{}").unwrap();
        assert_eq!(empty, QuotaReport::default());
        assert_eq!(empty.to_string(), "limit -, not divided among nodes yet; lease -");
    }

    #[test]
    fn an_admin_request_is_parsed_strictly_and_contains_only_its_changes() {
        let request = SetQuota { connections: Some(5), ..SetQuota::default() };
        assert_eq!(serde_json::to_string(&request).unwrap(), r#"{"connections":5}"#);
        assert!(serde_json::from_str::<SetQuota>(r#"{"conections":5}"#).is_err());
    }

    #[test]
    fn a_change_shows_the_old_and_the_new_values() {
        let change = QuotaChange {
            connections_before: Some(1000),
            connections: Some(10),
            lease_ms_before: Some(Lease::Ms(30_000)),
            lease_ms: Some(Lease::Ms(30_000)),
            guaranteed_percent_before: Some(100),
            guaranteed_percent: Some(50),
            granted: Some(250),
            in_use: Some(20),
            notices: vec!["no connection is closed".to_owned()],
        };
        let wanted = "limit 10 (was 1000), lease 30 s, 50 % guaranteed (was 100 %); 250 granted and 20 in \
             use now\nno connection is closed\n";
        assert_eq!(change.to_string(), wanted);
    }
}
