//! `/cluster/budget`: the budgets of the cluster, and the admin request that sets one.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use erlmcp_ledger::{Budget, BudgetName, CLUSTER_BUDGET, Command, Ledger, WHOLE};

use super::request;
use super::request::{AdminRefusal, AdminReply, AdminRequest};
use crate::access::KEY_PREFIX;
use crate::admin::context::Admin;
use crate::api::{BudgetEntry, BudgetNode, BudgetReport, Rate, SetBudget, UPSTREAM_BUDGET, WithNodes};
use crate::telemetry::metrics::Group;

/// `GET /cluster/budget`.
pub(crate) async fn show(State(admin): State<Arc<Admin>>) -> Json<WithNodes<BudgetReport>> {
    let ledger = admin.source.replica.view().ledger.clone();
    admin.source.nodes().beside(report(&admin, &ledger), &[Group::Messages])
}

fn report(admin: &Admin, ledger: &Ledger) -> BudgetReport {
    let upstreams = admin.source.upstreams.health();
    let is_configured = |name: &BudgetName| {
        name.as_str() == CLUSTER_BUDGET
            || name.as_str().strip_prefix(KEY_PREFIX).is_some_and(|key| ledger.keys().contains_key(key))
            || upstreams.iter().any(|upstream| of_upstream(name) == Some(&upstream.name))
    };
    let entry = |(name, budget): (BudgetName, Budget)| {
        let budget_shares = ledger.shares().iter();
        let budget_shares =
            budget_shares.filter_map(|(node, share)| Some((*node, share.budgets.get(&name)?)));
        let nodes: Vec<_> = budget_shares
            .map(|(node, budget_share)| BudgetNode {
                node,
                percent: budget_share.held.rate / (WHOLE / 100),
                used_10s: budget_share.used,
            })
            .collect();
        BudgetEntry {
            name: name.to_string(),
            rate: Rate { count: budget.messages_per_second, per_s: budget.per_s },
            burst: budget.burst,
            configured: is_configured(&name),
            used_10s: nodes.iter().map(|node| u64::from(node.used_10s)).sum(),
            nodes,
        }
    };
    BudgetReport { budgets: ledger.budgets().into_iter().map(entry).collect() }
}

/// The upstream that a budget is of.
fn of_upstream(name: &BudgetName) -> Option<&str> {
    name.as_str().strip_prefix(UPSTREAM_BUDGET).filter(|upstream| !upstream.is_empty())
}

fn is_of_key(name: &BudgetName) -> bool {
    name.as_str().strip_prefix(KEY_PREFIX).is_some_and(|key| !key.is_empty())
}

/// `POST /cluster/budget {"name":"upstream:NAME","rate":"5000/h","burst":N}`; without `rate` it is removed.
/// The name `cluster` is of all messages of clients.
pub(crate) async fn set(
    State(admin): State<Arc<Admin>>,
    AdminRequest(request, from): AdminRequest<SetBudget>,
) -> AdminReply<BudgetReport> {
    let budget = request.rate.map(|rate| {
        let usual = Budget::new(rate.count, rate.per_s);
        Budget { burst: request.burst.unwrap_or(usual.burst), ..usual }
    });
    let command = match request.name.parse::<BudgetName>() {
        Ok(name) if name.as_str() == CLUSTER_BUDGET => {
            Command::SetBudget { budget_name: None, budget: Some(budget.unwrap_or_default()) }
        }
        Ok(name) if of_upstream(&name).is_some() || is_of_key(&name) => {
            Command::SetBudget { budget_name: Some(name), budget }
        }
        _ => {
            let reason = format!(
                "{:?} is not a budget; it is \"cluster\", \"upstream:NAME\" or \"key:NAME\"",
                request.name
            );
            return Err(AdminRefusal(StatusCode::BAD_REQUEST, reason));
        }
    };
    let replica = &admin.source.replica;
    let done = request::put(replica, command).await;
    let action = match request.rate {
        Some(rate) => format!("set the budget {} to {rate}", request.name),
        None => format!("remove the budget {}", request.name),
    };
    let index = from.log(&action, done.map_err(|error| request::refusal(&admin.source, &error)))?;
    let ledger = request::wait_applied(&admin.source, index, "budget show").await?;
    Ok(Json(report(&admin, &ledger)))
}
