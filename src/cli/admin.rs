//! Actions of an operator: drain, undrain, remove, transfer-leader; `quota set` is in `quota`.
//!
//! Each command is one authenticated request to one node, which gets the decision of the cluster. Nothing is
//! repeated here: an action that timed out may have happened, and the message tells how to find out.

use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::api::{Drain, Reload, Reloaded, Remove, Transfer};

use super::args::{AdminArgs, DrainArgs, ReloadArgs, RemoveArgs, TargetArgs, TransferArgs};
use super::client::{self, Candidate};
use super::error::CliError;
use super::paint::printable;
use super::status::{not_a_node, page, until_empty};

pub(super) async fn drain(DrainArgs { target, wait }: &DrainArgs) -> Result<String, CliError> {
    let id = target.id;
    let now = match wait {
        Some(_) => "is drained and empty: it has no sessions and no calls".to_owned(),
        None => format!(
            "is draining: its sessions move to other nodes, and it refuses new clients. To wait until it is \
             empty: erlmcp-node drain --id {id} --wait"
        ),
    };
    let done =
        set_draining(target, true, format!("node {id} {now}. To undo: erlmcp-node undrain --id {id}\n"))
            .await?;
    if let Some(seconds) = wait {
        until_empty(&client::for_action(&target.operate, Some(id))?, id, *seconds).await?;
    }
    Ok(done)
}

pub(super) async fn undrain(args: &TargetArgs) -> Result<String, CliError> {
    set_draining(args, false, format!("node {} is back in service\n", args.id)).await
}

async fn set_draining(args: &TargetArgs, draining: bool, done: String) -> Result<String, CliError> {
    let body = json!(Drain { node: args.id, draining });
    let candidates = client::for_action(&args.operate, Some(args.id))?;
    act(&args.operate, &candidates, "/cluster/drain", &body, |_, _: Value| done).await
}

pub(super) async fn remove(args: &RemoveArgs) -> Result<String, CliError> {
    let body = json!(Remove { node: args.id, dead: args.dead, now: args.now });
    let done = format!(
        "node {} was removed from the cluster. To add it again: erlmcp-node init --id {}, then start it\n",
        args.id, args.id
    );
    let mut candidates = client::for_action(&args.operate, None)?;
    // A node must not be asked to confirm its own loss.
    candidates.retain(|candidate| candidate.id != Some(args.id));
    if candidates.is_empty() {
        return Err(CliError::Found(format!(
            "another node must remove node {}: run this on the machine of another node, or name one with \
             --url. If this is the only node, stop it and delete its data directory",
            args.id
        )));
    }
    act(&args.operate, &candidates, "/cluster/remove", &body, |_, _: Value| done).await
}

pub(super) async fn transfer(args: &TransferArgs) -> Result<String, CliError> {
    let body = json!(Transfer { to: args.to });
    let done = match args.to {
        Some(id) => format!("node {id} becomes the leader\n"),
        None => "another node becomes the leader\n".to_string(),
    };
    let candidates = client::for_action(&args.operate, None)?;
    act(&args.operate, &candidates, "/cluster/transfer", &body, |_, _: Value| done).await
}

/// Reloads each node of this machine. Fails if one of them refuses.
pub(super) async fn reload(args: &ReloadArgs) -> Result<String, CliError> {
    let ReloadArgs { dry_run, operate: args } = args;
    let candidates = client::for_action(args, None)?;
    let body = json!(Reload { dry_run: *dry_run });
    let (mut said, mut responses, mut silent) = (String::new(), Vec::new(), None);
    for candidate in &candidates {
        let candidate = std::slice::from_ref(candidate);
        let response = client::operate(candidate, "/cluster/reload", Some(&body)).await;
        let (url, response) = match response {
            Err(error @ CliError::NoNode { .. }) => {
                silent = Some(error);
                continue;
            }
            response => response?,
        };
        let value = client::accepted(&url, &response)?;
        let changes = Reloaded::deserialize(&value).map_err(|error| not_a_node(&url, &error))?;
        said += &printable(&format!("{url}: {changes}"));
        said.push('\n');
        responses.push(json!({ "url": url, "changes": value }));
    }
    match silent {
        Some(error) if responses.is_empty() => Err(error),
        _ if responses.is_empty() => Err(CliError::Found("no node of this machine runs".to_string())),
        _ => Ok(if args.json { format!("{:#}\n", Value::Array(responses)) } else { said }),
    }
}

/// Sends an admin request to the first of `candidates` that responds. Returns the response as JSON, or as
/// `draw` writes it from the node's URL and the response.
pub(super) async fn act<T: DeserializeOwned>(
    args: &AdminArgs,
    candidates: &[Candidate],
    path: &str,
    body: &Value,
    draw: impl FnOnce(&str, T) -> String,
) -> Result<String, CliError> {
    let (url, response) = client::operate(candidates, path, Some(body)).await?;
    if args.json {
        return Ok(format!("{:#}\n", client::accepted(&url, &response)?));
    }
    page((url, response), false, draw)
}
