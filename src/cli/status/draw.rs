//! The status of a cluster as a page of text: a summary, the members as a table, then details.
//!
//! Pure: a response in, text out. Missing values are omitted or shown as "-". The parts of the response
//! format themselves; this file arranges and colours them.

use std::fmt::Write as _;

use super::super::paint::{Grid, Paint, Tone, printable};
use crate::api::{Health, Load, Member, State, Status};

/// Width of the labels.
const LABEL: usize = 13;

pub(super) fn status(status: &Status, url: &str, paint: Paint) -> String {
    let lines = |lines: Vec<(&str, String)>| {
        let mut out = String::new();
        for (label, text) in lines {
            let tone = match label {
                "health" => tone_of_health(&status.health),
                "problem" | "warning" | "not ready" => Tone::Warn,
                _ => Tone::Plain,
            };
            let label = paint.tone(Tone::Dim, &format!("{label:<LABEL$}"));
            let _ = writeln!(out, "{label}{}", paint.tone(tone, &printable(&text)));
        }
        out
    };
    let mut summary = status.summary();
    for member in &status.members {
        let reasons = member.report.iter().flat_map(|report| &report.not_ready_because);
        summary.extend(reasons.map(|reason| ("not ready", format!("node {}: {reason}", member.id))));
    }
    let mut details = status.details();
    details.push(("reported by", format!("node {} at {url}: {}", status.node.id, status.node)));
    [lines(summary), nodes(status, paint), lines(details)].join("\n")
}

/// Each node with its load in the last minute, then all together.
fn nodes(status: &Status, paint: Paint) -> String {
    let of_member = ["NODE", "STATE", "LAG", "LAST CONTACT", "HTTP"];
    let head = [&of_member[..2], &["CONNECTIONS", "MESSAGES/S", "P99"], &of_member[2..]].concat();
    let mut grid = Grid::head(&head);
    for member in &status.members {
        let is_own = status.node.id == member.id;
        let row = member.row(is_own);
        let cell = |name| row.iter().find(|(column, _)| *column == name).map(|(_, text)| text.clone());
        let mut cells: Vec<_> = of_member.iter().filter_map(|name| cell(*name)).map(plain).collect();
        cells[0].1 = if is_own { Tone::Strong } else { Tone::Plain };
        cells[1].1 = tone_of_member(member);
        let (connections, load) = member.report.as_ref().map(|one| (one.connections, one.load)).unzip();
        cells.splice(2..2, load_cells(connections, load.unwrap_or_default()));
        grid.row(cells);
    }
    if status.members.len() > 1 {
        let missing: Vec<String> = status.cluster.missing_nodes.iter().map(ToString::to_string).collect();
        let without =
            if missing.is_empty() { String::new() } else { format!("without {}", missing.join(", ")) };
        let first = [("all".to_owned(), Tone::Strong), (without, Tone::Warn)];
        grid.row(
            first.into_iter().chain(load_cells(status.connections.in_use, status.cluster.load)).collect(),
        );
    }
    grid.draw(paint)
}

fn load_cells(connections: Option<u64>, load: Load) -> [(String, Tone); 3] {
    let rate = load.messages_per_second.map(|rate| format!("{rate:.1}"));
    let cells = [connections.map(|open| open.to_string()), rate, load.p99_ms.map(|ms| format!("{ms:.2} ms"))];
    cells.map(|text| plain(text.unwrap_or_else(|| "-".to_owned())))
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
        "health": "degraded", "leader": 2, "nodes": {"ready": 1, "total": 3},
        "connections": {"in_use": 13, "limit": 100000, "here": 12, "share_here": 19744},
        "upstreams": [{"name": "a", "state": "ready"}, {"name": "b", "state": "down", "last_error": "it ended"}],
        "warnings": ["few files"],
        "members": [
            {"id": 1, "role": "voter", "state": "follower", "peer": "127.0.0.1:9201", "draining": true,
             "http": "127.0.0.1:8080", "healthy": true, "lag": 1,
             "report": {"not_ready_because": ["draining"], "connections": 12, "messages_per_second": 3.25,
                        "p99_ms": 3.0}},
            {"id": 2, "role": "voter", "state": "leader", "healthy": true, "lag": 0, "last_contact_ms": 80,
             "report": {"connections": 1, "messages_per_second": 0.0}},
            {"id": 3, "role": "learner", "state": "unreachable", "healthy": false, "last_contact_ms": 61000}
        ],
        "cluster": {"id": "3f2a", "name": "erlmcp", "formation": "formed", "missing_nodes": [3],
                    "messages_per_second": 10.0, "p99_ms": 3.0},
        "node": {"id": 1, "role": "follower", "ready": false, "version": "0.1.0", "uptime_s": 192},
        "term": 4, "applied": 120, "committed": 121,
        "serving": {"sessions": 3, "calls": 1},
        "links": [{"node": 2, "connections": 2, "in_flight": 4, "forwarded": 120},
                  {"node": 3, "forwarded": 9, "failed": 2, "problem": "cannot reach it"}]
    }"#;

    #[test]
    fn a_status_is_a_page() {
        let response: Status = serde_json::from_str(RESPONSE).unwrap();
        let page = status(&response, "http://127.0.0.1:8080", Paint::off());
        let wanted = "\
health       degraded
leader       node 2
nodes        1 of 3 ready
connections  13 of 100000
upstreams    1 of 2 ready
             b: it ended
warning      few files
not ready    node 1: draining

NODE  STATE               CONNECTIONS  MESSAGES/S  P99      LAG  LAST CONTACT  HTTP
1 *   follower, draining  12           3.2         3.00 ms  1    -             127.0.0.1:8080
2     leader              1            0.0         -        0    80 ms         -
3     unreachable         -            -           -        -    1 min 1 s     -
all   without 3           13           10.0        3.00 ms

cluster      erlmcp, id 3f2a
raft         term 4, applied 120 of 121
this node    12 connections, share 19744
             3 sessions, 1 call in flight
forwarded    120 to node 2: 4 in flight, 0 failed; 2 connections
             9 to node 3: 0 in flight, 2 failed; cannot reach it
reported by  node 1 at http://127.0.0.1:8080: follower, not ready, up 3 min 12 s, version 0.1.0
";
        assert_eq!(page, wanted);
    }

    #[test]
    fn missing_values_are_omitted() {
        let page = status(&Status::default(), "u", Paint::off());
        assert!(page.starts_with("leader       none\n"), "{page}");
        assert!(!page.contains("connections") && !page.contains("sessions"));
    }
}
