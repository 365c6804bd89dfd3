//! The status of a cluster as a page of text: members as a table, the metrics below.
//!
//! Pure: a response in, text out. Missing values are omitted or shown as "-". The parts of the response
//! format themselves; this file arranges and colours them.

use std::fmt::Write as _;

use super::super::paint::{Grid, Paint, Tone, printable};
use crate::api::nodes::{self, COLUMNS};
use crate::api::{Health, Member, MetricValues, State, Status, Sums};

/// Width of the labels of the lines below the table.
const LABEL: usize = 12;

pub(super) fn status(status: &Status, url: &str, paint: Paint) -> String {
    let mut out = String::new();
    let cluster = &status.cluster;
    let health = paint.tone(tone_of_health(&cluster.health), &printable(&cluster.health.to_string()));
    let name = paint.tone(Tone::Strong, &printable(&cluster.name));
    let _ = writeln!(out, "{name}  {}  {health}", printable(&cluster.formation));
    let id = if cluster.id.is_empty() { "-".to_string() } else { printable(&cluster.id) };
    let _ = writeln!(out, "{}", paint.tone(Tone::Dim, &format!("cluster {id}")));
    out.push('\n');
    out.push_str(&nodes(status, paint));
    out.push('\n');
    let seen_by = ("reported by", format!("node {} at {url}: {}", status.node.id, status.node));
    for (label, text) in status.lines().into_iter().chain([seen_by]) {
        let text = printable(&text);
        let _ = writeln!(out, "{}{text}", paint.tone(Tone::Dim, &format!("{label:<LABEL$}")));
    }
    for reason in &status.node.not_ready_because {
        let line = format!("not ready: {}", printable(reason));
        let _ = writeln!(out, "{:<LABEL$}{}", "", paint.tone(Tone::Warn, &line));
    }
    out
}

/// Each node with its metrics of the last minute, then all together.
fn nodes(status: &Status, paint: Paint) -> String {
    let of_member = ["NODE", "STATE", "LAG", "LAST CONTACT", "HTTP"];
    let head = [&of_member[..2], &COLUMNS, &of_member[2..]].concat();
    let mut grid = Grid::head(&head);
    for member in &status.members {
        let is_own = status.node.id == member.id;
        let row = member.row(is_own);
        let cell = |name| row.iter().find(|(column, _)| *column == name).map(|(_, text)| text.clone());
        let metrics = status.nodes.iter().find(|node| node.node == member.id).map(|node| &node.metrics);
        let metrics = nodes::row(metrics.unwrap_or(&MetricValues::new()));
        let mut cells: Vec<_> = of_member.iter().filter_map(|name| cell(*name)).map(plain).collect();
        cells[0].1 = if is_own { Tone::Strong } else { Tone::Plain };
        cells[1].1 = tone_of_member(member);
        cells.splice(2..2, metrics.map(plain));
        grid.row(cells);
    }
    if status.members.len() > 1 {
        let Sums { missing_nodes, metrics } = &status.cluster.sums;
        let missing: Vec<String> = missing_nodes.iter().map(ToString::to_string).collect();
        let without =
            if missing.is_empty() { String::new() } else { format!("without {}", missing.join(", ")) };
        let sums = nodes::row(metrics);
        grid.row(
            [("all".to_owned(), Tone::Strong), (without, Tone::Warn)]
                .into_iter()
                .chain(sums.map(plain))
                .collect(),
        );
    }
    grid.draw(paint)
}

fn plain(text: String) -> (String, Tone) {
    (text, Tone::Plain)
}

/// The members as a table.
pub(super) fn members(members: &[Member], paint: Paint) -> String {
    let head: Vec<&str> = Member::default().row(false).into_iter().map(|(column, _)| column).collect();
    let mut grid = Grid::head(&head);
    for member in members {
        let tone = |column| if column == "STATE" { tone_of_member(member) } else { Tone::Plain };
        grid.row(member.row(false).into_iter().map(|(column, text)| (text, tone(column))).collect());
    }
    grid.draw(paint)
}

fn tone_of_member(member: &Member) -> Tone {
    if member.healthy == Some(false) { Tone::Bad } else { tone_of_state(&member.state) }
}

pub(in crate::cli) fn tone_of_state(state: &State) -> Tone {
    match state {
        State::Unreachable => Tone::Bad,
        State::Leader => Tone::Good,
        State::Draining | State::Removed => Tone::Warn,
        _ => Tone::Plain,
    }
}

fn tone_of_health(health: &Health) -> Tone {
    match health {
        Health::Ok => Tone::Good,
        Health::Degraded => Tone::Warn,
        Health::NoQuorum => Tone::Bad,
        Health::Other(_) => Tone::Plain,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESPONSE: &str = r#"{
        "cluster": {"id": "3f2a", "name": "erlmcp", "formation": "formed", "health": "degraded",
                    "missing_nodes": [3], "connections_open": {"http": 13}, "connections_limit": 50000,
                    "messages_per_second": {"1m": 10.0}, "latency": {"1m": {"count": 9, "p99_ms": 3.0}}},
        "node": {"id": 1, "role": "voter", "ready": false, "not_ready_because": ["no leader"],
                 "version": "0.1.0", "uptime_s": 192},
        "leader": 2, "term": 4, "applied": 120, "committed": 121,
        "members": [
            {"id": 1, "role": "voter", "state": "follower", "peer": "127.0.0.1:9201", "draining": true,
             "http": "127.0.0.1:8080", "healthy": true, "lag": 1},
            {"id": 2, "role": "voter", "state": "leader", "healthy": true, "lag": 0, "last_contact_ms": 80},
            {"id": 3, "role": "learner", "state": "unreachable", "healthy": false, "last_contact_ms": 61000}
        ],
        "nodes": [
            {"node": 1, "connections_open": {"http": 12, "tcp": 1}, "connections_limit": 19744,
             "messages_per_second": {"1m": 3.25}, "latency": {"1m": {"count": 9, "p99_ms": 3.0}}},
            {"node": 2, "connections_open": {}, "messages_per_second": {"1m": 0.0},
             "latency": {"1m": {"count": 0, "p99_ms": 0.0}}},
            {"node": 3, "state": "unreachable"}
        ],
        "connections": {"here": 12, "limit_here": 19744, "cluster_limit": 100000},
        "serving": {"sessions": 3, "calls": 1},
        "throughput": {"messages_total": 1204, "messages_per_second_1m": 3.25},
        "latency": {"p50_ms": 0.4, "p95_ms": 1.2, "p99_ms": 3.0}
    }"#;

    #[test]
    fn a_status_is_a_page() {
        let response: Status = serde_json::from_str(RESPONSE).unwrap();
        let page = status(&response, "http://127.0.0.1:8080", Paint::off());
        let wanted = "\
erlmcp  formed  degraded
cluster 3f2a

NODE  STATE               CONNECTIONS  MESSAGES/S  P99      LAG  LAST CONTACT  HTTP
1 *   follower, draining  13 of 19744  3.2         3.00 ms  1    -             127.0.0.1:8080
2     leader              0            0.0         -        0    80 ms         -
3     unreachable         -            -           -        -    1 min 1 s     -
all   without 3           13 of 50000  10.0        3.00 ms

leader      node 2, term 4, applied 120 of 121
connections 12 on this node with a share of 19744, cluster limit 100000
serving     3 sessions, 1 call in flight on this node
reported by node 1 at http://127.0.0.1:8080: voter, not ready, up 3 min 12 s, version 0.1.0
            not ready: no leader
";
        assert_eq!(page, wanted);
    }

    #[test]
    fn missing_values_are_omitted() {
        let page = status(&Status::default(), "u", Paint::off());
        assert!(page.contains("no leader"));
        assert!(!page.contains("latency") && !page.contains("messages"));
    }
}
