//! Budgets: how many messages the clients of the whole cluster may send in a time, in all or to an upstream.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Beginning of the name of an upstream's budget; the name of the upstream follows.
pub const UPSTREAM_BUDGET: &str = "upstream:";

/// Units of time: the letter, and its seconds.
pub const TIME_UNITS: [(&str, u32); 4] = [("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400)];

/// A number of requests in a time, written as `5000/h`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Rate {
    /// Requests.
    pub count: u32,
    /// Length of the time, in seconds.
    pub per_s: u32,
}

/// One budget.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetEntry {
    /// `cluster`, `upstream:NAME` or `key:NAME`.
    pub name: String,
    /// Requests in the long run.
    pub rate: Rate,
    /// Requests at once after a pause.
    pub burst: u32,
    /// Whether the responding node has this upstream or key.
    pub configured: bool,
    /// Requests of the last 10 s that were let through, by all nodes together.
    pub used_10s: u64,
    /// The shares of the nodes.
    pub nodes: Vec<BudgetNode>,
}

/// The share that a node has of a budget. Shares follow the demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetNode {
    /// The node.
    pub node: u64,
    /// Share of the rate, in percent.
    pub percent: u32,
    /// Requests of the last 10 s that it let through.
    pub used_10s: u32,
}

/// Response to `GET /cluster/budget`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BudgetReport {
    /// Every budget, by name.
    pub budgets: Vec<BudgetEntry>,
}

/// Body of `POST /cluster/budget`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetBudget {
    /// `cluster`, `upstream:NAME` or `key:NAME`.
    pub name: String,
    /// The new rate; without one the budget is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<Rate>,
    /// The new burst; without one it is a tenth of the rate's requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst: Option<u32>,
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Rate, String> {
        let rate = text.split_once('/').and_then(|(count, unit)| {
            let per_s = TIME_UNITS.iter().find(|(letter, _)| *letter == unit).map(|(_, seconds)| *seconds)?;
            Some(Rate { count: count.parse().ok().filter(|count| *count > 0)?, per_s })
        });
        rate.ok_or_else(|| format!("{text:?} is not a rate such as 10/s, 60/m, 5000/h or 100000/d"))
    }
}

impl TryFrom<String> for Rate {
    type Error = String;

    fn try_from(text: String) -> Result<Rate, String> {
        text.parse()
    }
}

impl From<Rate> for String {
    fn from(rate: Rate) -> String {
        rate.to_string()
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match TIME_UNITS.iter().find(|(_, seconds)| *seconds == self.per_s) {
            Some((letter, _)) => write!(f, "{}/{letter}", self.count),
            None => write!(f, "{} in {} s", self.count, self.per_s),
        }
    }
}

impl fmt::Display for BudgetReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.budgets.is_empty() {
            return writeln!(
                f,
                "there is no budget; to set one for an upstream: erlmcp-node budget set NAME --rate 5000/h"
            );
        }
        for BudgetEntry { name, rate, burst, configured, used_10s, nodes } in &self.budgets {
            let missing = match configured {
                true => "",
                false if name.starts_with(UPSTREAM_BUDGET) => "; this node has no such upstream",
                false => "; there is no such key",
            };
            writeln!(
                f,
                "{name}: {rate}, at most {burst} at once; {used_10s} used in the last 10 s{missing}"
            )?;
            for BudgetNode { node, percent, used_10s } in nodes {
                writeln!(f, "  node {node} may use {percent} % now, and used {used_10s}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_a_number_in_a_unit_of_time() {
        for text in ["10/s", "60/m", "5000/h", "100000/d"] {
            assert_eq!(text.parse::<Rate>().unwrap().to_string(), text);
        }
        for text in ["5000", "0/h", "5/w", "-1/s", "5 /h", "/h"] {
            assert!(text.parse::<Rate>().unwrap_err().contains("5000/h"), "{text}");
        }
    }
}
