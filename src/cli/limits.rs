//! `limits show` and `limits unblock`: addresses that one node has refused or blocked for their rates.

use serde_json::json;

use super::admin::act;
use super::args::{AdminArgs, ClientArgs, UnblockArgs};
use super::client;
use super::error::CliError;
use super::paint::printable_lines;
use super::status::page;
use crate::api::{LimitsReport, Unblock};

/// Path of the report and of the request.
const PATH: &str = "/cluster/limits";

pub(super) async fn show(args: &ClientArgs) -> Result<String, CliError> {
    // It needs the admin token, so the URL of a node of this machine stands for its socket, as for an action.
    let (url, token_file, config) = (args.url.clone(), args.token_file.clone(), args.config.clone());
    let candidates = match url {
        Some(_) => client::for_action(&AdminArgs { url, token_file, json: args.json, config }, None)?,
        None => client::for_view(args)?,
    };
    let draw = |url: &str, report: LimitsReport| format!("{url}\n{}", printable_lines(&report.to_string()));
    page(client::get(&candidates, PATH).await?, args.json, draw)
}

pub(super) async fn unblock(args: &UnblockArgs) -> Result<String, CliError> {
    let candidates = client::for_action(&args.operate, None)?;
    let request = json!(Unblock { unblock: args.address.to_string() });
    let draw = |url: &str, _: Unblock| format!("{url} serves {} again\n", args.address);
    act(&args.operate, &candidates, PATH, &request, draw).await
}
