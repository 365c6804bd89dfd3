//! `quota show` and `quota set`: the connection limit, and how it is shared out by node.
//!
//! Shows the ledger as one node has read it. Changes are decided by the cluster.

use std::fmt::Write as _;

use serde_json::json;

use super::admin::act;
use super::args::{SetQuotaArgs, ShowQuotaArgs};
use super::client;
use super::error::CliError;
use super::paint::{Grid, Paint, Tone, printable, printable_lines};
use super::status::{page, tone_of_state};
use crate::api::{NodeShare, QuotaChange, QuotaReport, SetQuota};

/// Path of the report and of the request.
const PATH: &str = "/cluster/quota";

pub(super) async fn show(
    ShowQuotaArgs { verbose, client: args }: &ShowQuotaArgs,
) -> Result<String, CliError> {
    let candidates = client::for_view(args)?;
    let draw = |_: &str, report: QuotaReport| draw(&report, *verbose, Paint::for_stdout());
    page(client::get(&candidates, PATH).await?, args.json, draw)
}

pub(super) async fn set(args: &SetQuotaArgs) -> Result<String, CliError> {
    let candidates = client::for_action(&args.operate, None)?;
    let request = json!(SetQuota {
        connections: args.connections,
        lease_ms: args.lease_ms,
        guaranteed_percent: args.guaranteed_percent,
    });
    let draw = |_: &str, change: QuotaChange| printable_lines(&change.to_string());
    act(&args.operate, &candidates, PATH, &request, draw).await
}

/// The report as a page: a line for the whole, then a table by node.
fn draw(report: &QuotaReport, is_verbose: bool, paint: Paint) -> String {
    let mut out = String::new();
    let _ = writeln!(out, "{}", paint.tone(Tone::Strong, &printable(&report.to_string())));
    if report.is_over == Some(true) {
        let line = "nodes hold more than the limit; no connection is closed, the limit takes effect as \
            connections end";
        let _ = writeln!(out, "{}", paint.tone(Tone::Warn, line));
    }
    if report.nodes.is_empty() {
        return out;
    }
    out.push('\n');
    let columns = if is_verbose { usize::MAX } else { NodeShare::MAIN_COLUMNS };
    let row = |node: &NodeShare| node.row().into_iter().take(columns);
    let head: Vec<&str> = row(&NodeShare::default()).map(|(column, _)| column).collect();
    let mut grid = Grid::head(&head);
    for node in &report.nodes {
        let tone = |column| match column {
            "STATE" => tone_of_state(&node.state),
            "REASON" => Tone::Warn,
            _ => Tone::Plain,
        };
        grid.row(row(node).map(|(column, text)| (text, tone(column))).collect());
    }
    out += &grid.draw(paint);
    let waits = |node: &NodeShare| {
        Some(format!("node {} needs more connections: {}", node.node, node.reason.as_ref()?))
    };
    let waiting = report.nodes.iter().filter(|_| !is_verbose).filter_map(waits);
    for line in waiting.chain(report.nodes.iter().filter_map(NodeShare::away)) {
        let _ = writeln!(out, "\n{}", paint.tone(Tone::Warn, &printable(&line)));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESPONSE: &str = r#"{
        "connections": 1000, "lease_ms": 30000,
        "granted": 1200, "free": 0, "in_use": 900, "is_over": true,
        "nodes": [
            {"node": 1, "name": "a", "granted": 800, "in_use": 700, "wanted": 850, "ceiling": 4000,
             "target": 666, "lease_ms": 30000, "renewed_ago_ms": 1200, "expires_in_ms": 29907,
             "state": "leader", "reason": "the limit was lowered below what is granted"},
            {"node": 2, "granted": 400, "in_use": 200, "wanted": 200, "ceiling": 4000,
             "lease_ms": "never", "state": "removed"},
            {"node": 3, "granted": 0, "in_use": 0, "wanted": 0, "state": "learner", "new": 7},
            {"node": 4, "granted": 250, "guaranteed": 250, "renewed_ago_ms": 50000,
             "state": "unreachable", "share_state": "away"}
        ]
    }"#;

    #[test]
    fn a_report_is_a_page() {
        let page = |is_verbose| draw(&serde_json::from_str(RESPONSE).unwrap(), is_verbose, Paint::off());
        let wanted = "\
limit 1000: 1200 granted, 900 in use, 0 free; lease 30 s
nodes hold more than the limit; no connection is closed, the limit takes effect as connections end

NODE  STATE        LIMIT  IN USE
1 a   leader       800    700
2     removed      400    200
3     learner      0      0
4     unreachable  250    -

node 1 needs more connections: the limit was lowered below what is granted

node 4 has been away for 50 s and keeps 250 connections; if it is lost for good: erlmcp-node remove --id \
4 --dead --now
";
        assert_eq!(page(false), wanted);
        let table = "\
NODE  STATE        LIMIT  IN USE  GUARANTEED  WANTED  CEILING  TARGET  LEASE  RENEWED   ENDS IN  REASON
1 a   leader       800    700     -           850     4000     666     30 s   1 s ago   29 s     the limit \
was lowered below what is granted
2     removed      400    200     -           200     4000     -       never  -         -        -
3     learner      0      0       -           0       -        -       -      -         -        -
4     unreachable  250    -       250         -       -        -       -      50 s ago  -        -
";
        assert!(page(true).contains(table), "{}", page(true));
    }

    #[test]
    fn missing_values_are_omitted() {
        assert_eq!(
            draw(&QuotaReport::default(), false, Paint::off()),
            "limit -, not divided among nodes yet; lease -\n"
        );
    }
}
