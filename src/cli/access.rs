//! `key add`, `list` and `remove`, and `access apply`, `show` and `explain`: who may use the cluster, and what.

use std::time::{Duration, UNIX_EPOCH};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::admin::act;
use super::args::{AccessCommand, AdminArgs, KeyCommand};
use super::client;
use super::error::CliError;
use super::paint::{self, Grid, Paint, Tone, printable, printable_lines};
use super::status::page;
use crate::access::{KEY_PREFIX, hash_of_key, new_key};
use crate::api::{AddKey, AppliedRoles, ApplyRoles, Explain, Explanation, KeyList, RemoveKey, RolesReport};

const KEYS: &str = "/cluster/keys";
const ACCESS: &str = "/cluster/access";

pub(super) async fn key(command: &KeyCommand) -> Result<String, CliError> {
    // People may write the name as roles have it.
    let bare = |name: &str| name.strip_prefix(KEY_PREFIX).unwrap_or(name).to_owned();
    match command {
        KeyCommand::Add { name, expires, operate } => {
            let (name, key) = (bare(name), new_key());
            let body =
                json!(AddKey { name: name.clone(), sha256: hash_of_key(&key), expires_in_s: *expires });
            post(operate, KEYS, &body, |_: Value| String::new()).await?;
            if operate.json {
                return Ok(format!("{:#}\n", json!({ "name": name, "key": key })));
            }
            paint::print_error(&format!(
                "added {KEY_PREFIX}{name}. The key is shown only now. Clients send it as \"Authorization: Bearer KEY\"."
            ));
            Ok(format!("{key}\n"))
        }
        KeyCommand::List(operate) => get(operate, KEYS, draw_keys).await,
        KeyCommand::Remove { name, operate } => {
            let done =
                |_: Value| format!("removed {KEY_PREFIX}{}; its sessions and streams end\n", bare(name));
            post(operate, &format!("{KEYS}/remove"), &json!(RemoveKey { name: bare(name) }), done).await
        }
    }
}

fn draw_keys(list: KeyList) -> String {
    if list.keys.is_empty() {
        return "there is no key; to add one: erlmcp-node key add NAME\n".to_owned();
    }
    // The last second that a date with four digits has.
    let date =
        |unix_s: u64| httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(unix_s.min(253_402_300_799)));
    let mut grid = Grid::head(&["NAME", "CREATED", "EXPIRES"]);
    for key in list.keys {
        let expires = match key.expires_at_unix_s {
            Some(unix_s) if key.expired => (format!("{} (expired)", date(unix_s)), Tone::Warn),
            expires => (expires.map_or_else(|| "never".to_owned(), date), Tone::Plain),
        };
        grid.row(vec![
            (printable(&key.name), Tone::Plain),
            (date(key.created_at_unix_s), Tone::Plain),
            expires,
        ]);
    }
    grid.draw(Paint::for_stdout())
}

pub(super) async fn access(command: &AccessCommand) -> Result<String, CliError> {
    match command {
        AccessCommand::Apply { file, dry_run, operate } => {
            let text = std::fs::read_to_string(file);
            let text = text.map_err(|source| CliError::File { what: "read", path: file.clone(), source })?;
            let body = json!(ApplyRoles { file: file.display().to_string(), text, dry_run: *dry_run });
            post(operate, ACCESS, &body, |applied: AppliedRoles| printable_lines(&applied.to_string())).await
        }
        AccessCommand::Show(operate) => {
            let draw = |roles: RolesReport| {
                match roles.revision {
                0 => "# There is no roles file, so every client may use everything. See: erlmcp-node access apply -h\n".to_owned(),
                // Unchanged, so that its lines are those that `explain` names, and it can be applied again.
                _ => roles.text,
            }
            };
            get(operate, ACCESS, draw).await
        }
        AccessCommand::Explain { principal, name, endpoint, operate } => {
            let body = json!(Explain {
                principal: principal.clone(),
                name: name.clone(),
                endpoint: endpoint.clone()
            });
            let draw = |explained: Explanation| printable(&explained.reason) + "\n";
            post(operate, &format!("{ACCESS}/explain"), &body, draw).await
        }
    }
}

async fn get<T: DeserializeOwned>(
    args: &AdminArgs,
    path: &str,
    draw: impl FnOnce(T) -> String,
) -> Result<String, CliError> {
    let response = client::operate(&client::for_action(args, None)?, path, None).await?;
    page(response, args.json, |_, report| draw(report))
}

async fn post<T: DeserializeOwned>(
    args: &AdminArgs,
    path: &str,
    body: &Value,
    draw: impl FnOnce(T) -> String,
) -> Result<String, CliError> {
    act(args, &client::for_action(args, None)?, path, body, |_, report| draw(report)).await
}
