//! `/cluster/quota`: the report on the connection limit, and the admin request that sets it.
//!
//! Any node takes the request and puts it to the ledger; its response is read from the ledger in which the
//! request is applied. Never touches a connection: nodes follow the ledger by themselves.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use erlmcp_ledger::{Command, Ledger, Limits};

use super::request;
use super::request::{AdminRefusal, AdminReply, AdminRequest};
use crate::admin::context::Admin;
use crate::admin::quota_report;
use crate::admin::state::NodeState;
use crate::api::{self, QuotaChange, QuotaReport, SetQuota, WithNodes};
use crate::telemetry::metrics::Group;

/// `GET /cluster/quota`.
pub(crate) async fn show(State(admin): State<Arc<Admin>>) -> Json<WithNodes<QuotaReport>> {
    let replica = &admin.source.replica;
    let view = replica.view();
    let (mut here, nodes) =
        (quota_report::report(&view.ledger, &replica.renewed_ago_ms()), admin.source.nodes());
    let members = nodes.members();
    for share in &mut here.nodes {
        let member = members.iter().find(|member| member.id == share.node);
        share.state = member.map_or(api::State::Removed, |member| member.state.clone());
    }
    // The report has its own list of nodes.
    Json(WithNodes { here, cluster: nodes.sums(&[Group::Connections]), nodes: None })
}

/// `POST /cluster/quota {"connections":N,"lease_ms":MS,"guaranteed_percent":P}`, at least one of them.
pub(crate) async fn set(
    State(admin): State<Arc<Admin>>,
    AdminRequest(request, from): AdminRequest<SetQuota>,
) -> AdminReply<QuotaChange> {
    let replica = &admin.source.replica;
    let before = replica.view().ledger.limits().clone();
    let wanted = wanted(&before, &request).map_err(|reason| AdminRefusal(StatusCode::BAD_REQUEST, reason))?;
    let done = carry_out(&admin.source, &request, &wanted).await;
    let action = format!("set the connection limit to {}", serde_json::json!(request));
    from.log(&action, done).map(|ledger| Json(change(&before, &ledger)))
}

/// The new limits, or the error in the request with the value and its range.
fn wanted(known: &Limits, request: &SetQuota) -> Result<Limits, String> {
    if *request == SetQuota::default() {
        return Err("nothing to set: give connections, lease_ms or guaranteed_percent".to_owned());
    }
    // A number beyond 32 bits is as much out of range as the largest of them.
    let mut limits = known.clone();
    let mut change = |value: Option<u64>, set: fn(&mut Limits, u32)| {
        let Some(value) = value else { return Ok(()) };
        set(&mut limits, u32::try_from(value).unwrap_or(u32::MAX));
        limits.problem().map_or(Ok(()), |problem| Err(format!("{problem}; {value} is not")))
    };
    change(request.connections, |limits, connections| limits.connections = connections)?;
    change(request.lease_ms, |limits, ms| limits.lease_ms = Some(ms))?;
    change(request.guaranteed_percent, |limits, percent| limits.guaranteed_percent = percent)?;
    Ok(limits)
}

/// Proposes the request to the ledger, and returns the ledger once this node has applied it.
async fn carry_out(
    source: &NodeState,
    request: &SetQuota,
    wanted: &Limits,
) -> Result<Arc<Ledger>, AdminRefusal> {
    let limit = Command::SetLimit { budget_name: None, connections: Some(wanted.connections) };
    let lease = Command::SetLease {
        lease_ms: wanted.lease_ms,
        drift_ppm: wanted.drift_ppm,
        margin_ms: wanted.margin_ms,
    };
    let guaranteed = Command::SetGuaranteed { percent: wanted.guaranteed_percent };
    let commands = [
        request.connections.map(|_| limit),
        request.lease_ms.map(|_| lease),
        request.guaranteed_percent.map(|_| guaranteed),
    ];
    let mut index = 0;
    for command in commands.into_iter().flatten() {
        let name = command.name();
        index = match request::put(&source.replica, command).await {
            Ok(written) => written,
            Err(error) if index == 0 => return Err(request::refusal(source, &error)),
            Err(error) => {
                let reason = format!("only a part was changed, and {name} failed: {error}");
                return Err(request::unavailable(source, &reason));
            }
        };
    }
    request::wait_applied(source, index, "quota show").await
}

/// The resulting change, with notices about its effects.
fn change(before: &Limits, ledger: &Ledger) -> QuotaChange {
    let (now, granted, in_use) = (ledger.limits(), ledger.granted(), quota_report::in_use(ledger));
    let mut notices = Vec::new();
    if ledger.is_over() || in_use > now.connections.into() {
        notices.push(format!(
            "{in_use} connections are open and {granted} are reserved by nodes, more than the new limit of \
             {}. None is closed; the limit takes effect as connections end",
            now.connections
        ));
    }
    QuotaChange {
        connections_before: Some(before.connections.into()),
        connections: Some(now.connections.into()),
        lease_ms_before: Some(before.lease_ms.into()),
        lease_ms: Some(now.lease_ms.into()),
        guaranteed_percent_before: Some(before.guaranteed_percent.into()),
        guaranteed_percent: Some(now.guaranteed_percent.into()),
        granted: Some(granted),
        in_use: Some(in_use),
        notices,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(request: &str) -> String {
        wanted(&Limits::default(), &serde_json::from_str(request).unwrap()).unwrap_err()
    }

    #[test]
    fn an_admin_request_changes_what_it_names_and_keeps_the_rest() {
        let known = Limits { drift_ppm: 7, margin_ms: 8, ..Limits::default() };
        let of = |request: &str| wanted(&known, &serde_json::from_str(request).unwrap()).unwrap();
        assert_eq!(of(r#"{"connections":5}"#), Limits { connections: 5, ..known.clone() });
        assert_eq!(of(r#"{"lease_ms":3000}"#), Limits { lease_ms: Some(3000), ..known.clone() });
        assert_eq!(of(r#"{"guaranteed_percent":0}"#), Limits { guaranteed_percent: 0, ..known.clone() });
        for edge in [1, 1_000_000_000] {
            assert_eq!(of(&format!(r#"{{"connections":{edge}}}"#)).connections, edge);
        }
    }

    #[test]
    fn a_value_out_of_range_is_named_with_the_range() {
        for value in [0, 1_000_000_001, u64::MAX] {
            let wanted = format!("connections must be between 1 and 1000000000; {value} is not");
            assert_eq!(problem(&format!(r#"{{"connections":{value}}}"#)), wanted);
        }
        let lease = problem(r#"{"connections":5,"lease_ms":2999}"#);
        assert_eq!(lease, "lease_ms must be between 3000 and 3600000; 2999 is not");
        let percent = problem(r#"{"guaranteed_percent":6401}"#);
        assert_eq!(percent, "guaranteed_percent must be between 0 and 6400; 6401 is not");
        assert!(problem("{}").contains("nothing to set"));
    }
}
