//! `status`, `members` and `healthcheck`: the cluster as a node sees it, for people or programs.
//!
//! A page shows the view of one node and names that node. Drawing is a pure function of the response.

mod draw;
mod wait;

use std::io::IsTerminal as _;
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::api::{Members, Status};

pub(super) use self::draw::tone_of_state;
pub(super) use self::wait::until_empty;
use super::args::{ClientArgs, HealthcheckArgs, StatusArgs};
use super::client::{self, Candidate};
use super::error::CliError;
use super::http::{CallError, HttpResponse};
use super::paint::{Paint, print, printable};

const PATH: &str = "/cluster/status";

/// Time between two drawings of `--watch`.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Moves the cursor home and clears the screen below, so that redrawing does not flicker.
const REDRAW: &str = "\x1b[H\x1b[J";

/// Clears the screen once before the first drawing.
const CLEAR: &str = "\x1b[2J";

pub(super) async fn status(args: &StatusArgs) -> Result<String, CliError> {
    let candidates = client::for_view(&args.client)?;
    if args.watch {
        return watch(&candidates, args.client.json).await;
    }
    let response = match args.wait {
        // A node may be created during the wait.
        Some(seconds) => {
            let get = || async { client::get(&client::for_view(&args.client)?, PATH).await };
            wait::until_healthy(get, seconds).await?
        }
        None => client::get(&candidates, PATH).await?,
    };
    status_page(response, args.client.json)
}

fn status_page(response: (String, HttpResponse), json: bool) -> Result<String, CliError> {
    page(response, json, |url, status: Status| draw::status(&status, url, Paint::for_stdout()))
}

/// Draws the report that the node at the URL sent; with `json` it is printed as it came.
pub(super) fn page<T: DeserializeOwned>(
    (url, response): (String, HttpResponse),
    json: bool,
    draw: impl FnOnce(&str, T) -> String,
) -> Result<String, CliError> {
    let value = client::accepted(&url, &response)?;
    if json {
        // Its order is the node's. It was checked to be JSON.
        return Ok(format!("{}\n", String::from_utf8_lossy(&response.body).trim_end()));
    }
    let report = T::deserialize(value).map_err(|error| not_a_node(&url, &error))?;
    Ok(draw(&url, report))
}

/// Draws until Ctrl-C. If the node stops responding, that is shown and the node is asked again.
async fn watch(candidates: &[Candidate], json: bool) -> Result<String, CliError> {
    let redraws = std::io::stdout().is_terminal() && !json;

    if redraws {
        print(CLEAR)?;
    }
    let mut ticks = tokio::time::interval(WATCH_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => return Ok(String::new()),
            _ = ticks.tick() => {}
        }
        let frame = match client::get(candidates, PATH).await.and_then(|response| status_page(response, json))
        {
            Ok(frame) => frame,
            Err(error @ (CliError::NoNode { .. } | CliError::Call(_))) if redraws => format!("{error}\n"),
            Err(error) => return Err(error),
        };
        // In a file or pipe, an empty line separates pages, and JSON is one object a line.
        let gap = if json { "" } else { "\n" };
        print(&if redraws { format!("{REDRAW}{frame}") } else { frame + gap })?;
    }
}

pub(super) async fn members(args: &ClientArgs) -> Result<String, CliError> {
    let candidates = client::for_view(args)?;
    let draw = |_: &str, Members { members }| draw::members(&members, Paint::for_stdout());
    page(client::get(&candidates, "/cluster/members").await?, args.json, draw)
}

/// Fails with the node's reasons unless it is ready.
pub(super) async fn healthcheck(args: &HealthcheckArgs) -> Result<String, CliError> {
    let candidates = client::views(args.url.as_deref(), Some(args.id), &args.config)?;
    let (url, response) = client::get(&candidates, "/readyz").await?;
    if response.status.as_u16() == 200 {
        return Ok(String::new());
    }
    let reasons = reasons(&String::from_utf8_lossy(&response.body));
    Err(CliError::Found(format!("{url} is not ready ({}): {reasons}", response.status.as_u16())))
}

/// The reasons of `/readyz`, one a line after "- "; anything else as it is.
fn reasons(said: &str) -> String {
    let listed: Vec<&str> = said.lines().filter_map(|line| line.strip_prefix("- ")).collect();
    printable(&if listed.is_empty() { said.trim().to_string() } else { listed.join(", ") })
}

pub(super) fn not_a_node(url: &str, error: &serde_json::Error) -> CliError {
    CliError::Call(CallError::Broken {
        url: url.to_string(),
        reason: format!("cannot read its status: {error}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_not_to_be_ready_are_printed_on_one_line() {
        assert_eq!(reasons("not ready\n- no leader\n- draining\n"), "no leader, draining");
        assert_eq!(reasons("Bad Gateway\n"), "Bad Gateway");
    }
}
