//! `budget show`, `set` and `remove`: how many messages the clients of the whole cluster may send, in all or
//! to one upstream.

use erlmcp_ledger::CLUSTER_BUDGET;
use serde_json::json;

use super::admin::act;
use super::args::{ClientArgs, RemoveBudgetArgs, SetBudgetArgs};
use super::client;
use super::error::CliError;
use super::paint::printable_lines;
use super::status::page;
use crate::access::KEY_PREFIX;
use crate::api::{BudgetReport, SetBudget, UPSTREAM_BUDGET};

/// Path of the report and of the request.
const PATH: &str = "/cluster/budget";

pub(super) async fn show(args: &ClientArgs) -> Result<String, CliError> {
    let candidates = client::for_view(args)?;
    page(client::get(&candidates, PATH).await?, args.json, draw)
}

pub(super) async fn set(args: &SetBudgetArgs) -> Result<String, CliError> {
    let request = SetBudget { name: name(&args.name), rate: Some(args.rate), burst: args.burst };
    put(request, &args.operate).await
}

pub(super) async fn remove(args: &RemoveBudgetArgs) -> Result<String, CliError> {
    put(SetBudget { name: name(&args.name), rate: None, burst: None }, &args.operate).await
}

/// The name in the ledger; people may write it too.
fn name(budget: &str) -> String {
    if budget == CLUSTER_BUDGET || budget.starts_with(UPSTREAM_BUDGET) || budget.starts_with(KEY_PREFIX) {
        return budget.to_owned();
    }
    format!("{UPSTREAM_BUDGET}{budget}")
}

async fn put(request: SetBudget, args: &super::args::AdminArgs) -> Result<String, CliError> {
    act(args, &client::for_action(args, None)?, PATH, &json!(request), draw).await
}

fn draw(_url: &str, report: BudgetReport) -> String {
    printable_lines(&report.to_string())
}
