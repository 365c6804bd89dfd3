//! `limits show` and `limits unblock`: addresses that one node has refused or blocked for their rates.

use serde_json::json;

use super::admin::act;
use super::args::{ClientArgs, UnblockArgs};
use super::ask;
use super::error::CliError;
use super::paint::printable_lines;
use super::status::page;
use crate::api::{LimitsReport, Unblock};

/// Path of the report and of the order.
const PATH: &str = "/cluster/limits";

pub(super) async fn show(args: &ClientArgs) -> Result<String, CliError> {
    let candidates = ask::for_view(args)?;
    let draw = |url: &str, report: LimitsReport| format!("{url}\n{}", printable_lines(&report.to_string()));
    page(ask::get(&candidates, PATH).await?, args.json, draw)
}

pub(super) async fn unblock(args: &UnblockArgs) -> Result<String, CliError> {
    let candidates = ask::for_action(&args.operate, None)?;
    let order = json!(Unblock { unblock: args.address.to_string() });
    let draw = |url: &str, _: Unblock| format!("{url} serves {} again\n", args.address);
    act(&args.operate, &candidates, PATH, &order, draw).await
}
