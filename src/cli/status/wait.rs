//! `status --wait` and `drain --wait`: poll one node until the reports of the nodes say what is wanted.
//!
//! Each node sends its view of the cluster with its metrics, so the command needs to reach only one of them.
//! A report counts if it arrived after the wait began: an older one may be of a process that has ended since.

use std::time::Duration;

use serde::Deserialize as _;

use super::{PATH, not_a_node};
use crate::api::{Health, Member, MemberReport, State, Status};
use crate::cli::client::{self, Candidate};
use crate::cli::error::CliError;
use crate::cli::http::{CallError, HttpResponse};
use crate::cli::paint::{print_error, printable};
use crate::util::clock;

/// Time between two requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time between two progress lines, in milliseconds. A usual start needs none.
const PROGRESS_INTERVAL_MS: u64 = 5_000;

/// The first response of `get` that shows a healthy cluster, with its URL.
///
/// # Errors
/// What is still missing after `seconds`; at once, an error that waiting cannot end, such as a refused host.
pub(super) async fn until_healthy<F: Future<Output = Result<(String, HttpResponse), CliError>>>(
    get: impl Fn() -> F,
    seconds: u32,
) -> Result<(String, HttpResponse), CliError> {
    until(get, seconds, "the cluster is not healthy", obstacles).await
}

/// Waits until the drained `node` has no sessions and no calls, and other nodes have all its changes.
///
/// # Errors
/// As [`until_healthy`].
pub(in crate::cli) async fn until_empty(
    candidates: &[Candidate],
    node: u64,
    seconds: u32,
) -> Result<(), CliError> {
    let failure = format!("node {node} is drained, but not empty");
    let left = |status: &Status, age_ms_max| left_on(status, node, age_ms_max).into_iter().collect();
    until(|| client::get(candidates, PATH), seconds, &failure, left).await.map(drop)
}

/// The first response of `get` without `obstacles`, which get the highest age of a report that counts.
async fn until<F: Future<Output = Result<(String, HttpResponse), CliError>>>(
    get: impl Fn() -> F,
    seconds: u32,
    failure: &str,
    obstacles: impl Fn(&Status, u64) -> Vec<String>,
) -> Result<(String, HttpResponse), CliError> {
    let began_ms = clock::monotonic_ms();
    let mut progress_ms = PROGRESS_INTERVAL_MS;
    loop {
        let waited_ms = clock::monotonic_ms() - began_ms;
        let is_last = waited_ms >= u64::from(seconds) * 1000;
        // Without a wait no new report can arrive.
        let age_ms_max = if seconds == 0 { u64::MAX } else { waited_ms };
        let read = |(url, response): (String, HttpResponse)| {
            let status = Status::deserialize(client::accepted(&url, &response)?);
            Ok((status.map_err(|error| not_a_node(&url, &error))?, (url, response)))
        };
        let missing = match get().await.and_then(read) {
            Ok((status, response)) => match obstacles(&status, age_ms_max) {
                all if all.is_empty() => return Ok(response),
                all => printable(&all.join("; ")),
            },
            // The node, or the proxy before it, may be starting.
            Err(
                error @ (CliError::NoNode { .. }
                | CliError::Call(CallError::Broken { .. })
                | CliError::Refused { status: 429 | 500.., .. }),
            ) => error.to_string(),
            Err(error) => return Err(error),
        };
        if is_last {
            return Err(CliError::Found(format!("{failure} after {seconds} s: {missing}")));
        }
        if waited_ms >= progress_ms {
            print_error(&format!("waiting: {missing}"));
            progress_ms = waited_ms + PROGRESS_INTERVAL_MS;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What keeps `node` from being empty.
fn left_on(status: &Status, node: u64, age_ms_max: u64) -> Option<String> {
    let report =
        status.members.iter().find(|member| member.id == node).and_then(|member| member.report.as_ref());
    // A node that is still ready has not seen the drain.
    match report.filter(|report| report.age_ms <= age_ms_max && !report.not_ready_because.is_empty()) {
        None => Some(format!("node {node} has not reported yet")),
        Some(MemberReport { sessions: 0, calls: 0, copies_pending: 0, .. }) => None,
        Some(MemberReport { sessions, calls, copies_pending, .. }) => Some(format!(
            "on node {node}: sessions {sessions}, calls in flight {calls}, sessions not copied yet {copies_pending}"
        )),
    }
}

/// Why the wait goes on; empty if it ends. Reports that are older than `age_ms_max` do not count.
fn obstacles(status: &Status, age_ms_max: u64) -> Vec<String> {
    let mut all = status.problems.clone();
    if status.members.is_empty() {
        all.push("the response names no nodes".to_owned());
    }
    if !matches!(status.cluster.formation.as_str(), "formed" | "") {
        all.push(format!("the cluster is {}", status.cluster.formation));
    }
    let about = |member: &Member, what: String| format!("node {} {what}", member.id);
    let own = |member| obstacle(member, age_ms_max).map(|what| about(member, what));
    all.extend(status.members.iter().filter_map(own));
    // Otherwise all nodes would repeat the one cause.
    if all.is_empty() {
        let view = |member: &Member| {
            let health =
                member.report.as_ref().map(|report| &report.health).filter(|it| **it != Health::Ok)?;
            Some(match health.to_string().as_str() {
                "" => about(member, "reports no health; it may run another version".to_owned()),
                health => about(member, format!("reports the health \"{health}\"")),
            })
        };
        all.extend(status.members.iter().filter_map(view));
    }
    all
}

fn obstacle(member: &Member, age_ms_max: u64) -> Option<String> {
    if member.state == State::Unreachable {
        return Some("is unreachable".to_owned());
    }
    let Some(report) = member.report.as_ref().filter(|report| report.age_ms <= age_ms_max) else {
        return Some("has not reported yet".to_owned());
    };
    // A drain is one reason, and an operator wants it.
    let is_ready = report.not_ready_because.len() <= usize::from(member.draining);
    (!is_ready).then(|| format!("is not ready: {}", report.not_ready_because.join(", ")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The obstacles of a cluster whose node 1 is healthy, after 500 ms.
    fn with_second(member: &Value) -> Vec<String> {
        let members = json!([{ "id": 1, "report": { "health": "ok" } }, member]);
        let status = json!({ "health": "ok", "cluster": { "formation": "formed" }, "members": members });
        obstacles(&Status::deserialize(status).unwrap(), 500)
    }

    #[test]
    fn the_wait_goes_on_while_another_node_reports_a_degraded_cluster() {
        assert!(with_second(&json!({ "id": 2, "report": { "health": "ok" } })).is_empty());
        let degraded = json!({ "id": 2, "report": { "health": "degraded" } });
        assert_eq!(with_second(&degraded), ["node 2 reports the health \"degraded\""]);
    }

    #[test]
    fn a_report_from_before_the_wait_does_not_count() {
        let aged =
            |age_ms: u64| with_second(&json!({ "id": 2, "report": { "health": "ok", "age_ms": age_ms } }));
        assert_eq!((aged(500).len(), aged(501)), (0, vec!["node 2 has not reported yet".to_owned()]));
        assert_eq!(with_second(&json!({ "id": 2 })), aged(501));
    }

    #[test]
    fn a_drained_node_ends_the_wait_unless_it_has_another_reason_not_to_be_ready() {
        let because = |draining: bool, reasons: &[&str]| {
            let report = json!({ "health": "ok", "not_ready_because": reasons });
            with_second(&json!({ "id": 2, "draining": draining, "report": report }))
        };
        assert!(because(true, &["draining"]).is_empty());
        assert_eq!(because(true, &["stopping", "draining"]), ["node 2 is not ready: stopping, draining"]);
        assert_eq!(because(false, &["stopping"]), ["node 2 is not ready: stopping"]);
    }

    #[test]
    fn json_of_another_server_is_no_healthy_cluster() {
        assert_eq!(obstacles(&Status::default(), 0), ["the response names no nodes"]);
    }
}
