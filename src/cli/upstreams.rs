//! `upstream list`, `upstream test` and `tools list`, and notes on the configured upstreams for `config
//! check`.

use std::fmt::Write as _;

use serde_json::json;

use super::args::{AdminArgs, TestUpstreamArgs};
use super::client;
use super::error::CliError;
use super::paint::{Grid, Paint, Tone, print, printable};
use super::settings;
use super::status::page;
use crate::api::{self, HealthState};
use crate::config::Upstream;
use crate::upstream::{
    CheckStep, UpstreamOptions, check_upstream, missing_program, own_program, protected_paths,
};
use crate::util::clock;

/// Longest prefix that leaves room for a name within the 64 characters that the APIs of models accept.
const PREFIX_CHARS_MAX: usize = 32;

pub(super) async fn list(args: &AdminArgs) -> Result<String, CliError> {
    let candidates = client::for_action(args, None)?;
    let response = client::operate(&candidates, "/cluster/upstreams", None).await?;
    page(response, args.json, |_, all: Vec<api::Upstream>| {
        if all.is_empty() {
            return "no upstream is configured\n".to_string();
        }
        draw(&all, clock::unix_ms(), Paint::for_stdout())
    })
}

fn draw(all: &[api::Upstream], now_unix_ms: u64, paint: Paint) -> String {
    let head: Vec<&str> = api::Upstream::default().row(0).into_iter().map(|(column, _)| column).collect();
    let mut grid = Grid::head(&head);
    for one in all {
        let tone = |column| match (column, one.state) {
            ("STATE", HealthState::Ready) => Tone::Good,
            ("STATE" | "CAUSE", _) if one.is_broken() => Tone::Bad,
            _ => Tone::Plain,
        };
        grid.row(one.row(now_unix_ms).into_iter().map(|(column, text)| (text, tone(column))).collect());
    }
    let mut page = grid.draw(paint);
    for one in all {
        if !one.limits.is_empty() {
            let limits: Vec<String> = one.limits.iter().map(ToString::to_string).collect();
            let _ =
                writeln!(page, "{}", printable(&format!("limits of {}: {}", one.name, limits.join(", "))));
        }
        for warning in &one.warnings {
            let _ = writeln!(page, "{}", printable(&format!("warning: upstream {}: {warning}", one.name)));
        }
        for (era, features) in &one.missing {
            let note = format!("{era} clients cannot use the {} of {}", features.join(" and "), one.name);
            let _ = writeln!(page, "{}", printable(&note));
        }
    }
    page
}

/// `tools list`.
pub(super) async fn tools(args: &AdminArgs) -> Result<String, CliError> {
    let candidates = client::for_action(args, None)?;
    let response = client::operate(&candidates, "/cluster/tools", None).await?;
    page(response, args.json, |_, all: Vec<api::Tool>| {
        if all.is_empty() {
            return "no upstream has listed a tool; see: erlmcp-node upstream list\n".to_string();
        }
        let mut grid = Grid::head(&["TOOL", "UPSTREAM", "UPSTREAM NAME", "STATE", "REASON"]);
        for api::Tool { name, upstream, upstream_name, hidden_because } in all {
            let state = if hidden_because.is_some() { "hidden" } else { "listed" };
            let reason = hidden_because.unwrap_or_else(|| "-".to_owned());
            let cells = [name, upstream, upstream_name, state.to_owned(), reason];
            grid.row(cells.into_iter().map(|text| (text, Tone::Plain)).collect());
        }
        grid.draw(Paint::for_stdout())
    })
}

/// Tests upstreams one after the other, and prints each step when it is done.
pub(super) async fn test(args: &TestUpstreamArgs) -> Result<String, CliError> {
    let config = settings::load(1, &args.config)?;
    let protected = protected_paths(&config, &settings::sources(&args.config, &[]));
    let launcher =
        own_program().map_err(|source| CliError::System { what: "find the path of this program", source })?;
    let all = &config.sections.upstream;
    let chosen: Vec<&Upstream> =
        all.iter().filter(|upstream| args.all || Some(&upstream.name) == args.name.as_ref()).collect();
    if chosen.is_empty() {
        let names: Vec<&str> = all.iter().map(|upstream| upstream.name.as_str()).collect();
        let known = if names.is_empty() { "there are none".to_string() } else { names.join(", ") };
        return Err(CliError::Found(match &args.name {
            Some(name) => format!("no upstream is named {name:?}; configured: {known}"),
            None => "no upstream is configured".to_string(),
        }));
    }
    let width = chosen.iter().map(|upstream| upstream.name.len()).max().unwrap_or_default();
    let (mut broken, mut results) = (Vec::new(), Vec::new());
    for upstream in chosen {
        let name = upstream.name.as_str();
        let mut steps = Vec::new();
        let mut report = |step: CheckStep| {
            if !args.json {
                let mark = match step.is_ok {
                    true if step.name == CheckStep::WARNING => "      ",
                    true => "ok    ",
                    false => "FAILED",
                };
                // A closed pipe is noticed at the end.
                let _ = print(&format!(
                    "{name:<width$}  {mark}  {:<9} {:>5} ms  {}\n",
                    step.name, step.took_ms, step.text
                ));
            }
            let CheckStep { name, took_ms, text, is_ok } = step;
            steps.push(json!({ "step": name, "ok": is_ok, "took_ms": took_ms, "text": text }));
        };
        let options = UpstreamOptions::new(upstream.clone(), config.sections.gateway.clone());
        let options = UpstreamOptions { protected: protected.clone(), ..options };
        let is_ok = check_upstream(options, Some(vec![launcher.clone()]), &mut report).await;
        if !is_ok {
            broken.push(name);
        }
        results.push(json!({ "upstream": name, "ok": is_ok, "steps": steps }));
    }
    if args.json {
        print(&format!("{:#}\n", json!(results)))?;
    }
    match broken.as_slice() {
        [] => Ok(String::new()),
        names => Err(CliError::Found(format!("not usable: {}", names.join(", ")))),
    }
}

/// One line for each thing that will surprise, and one about names where there are several upstreams.
pub(super) fn warnings(upstreams: &[Upstream]) -> Vec<String> {
    let mut warnings: Vec<String> = upstreams.iter().flat_map(of_one).collect();
    if upstreams.len() > 1 {
        let prefixes = upstreams.iter().map(|upstream| prefix_of(upstream, true)).filter(|p| !p.is_empty());
        let shown: Vec<String> = prefixes.map(|prefix| format!("{prefix}__<name>")).collect();
        warnings.push(format!(
            "there are {} upstreams, so clients see their tools as {} (upstream.prefix)",
            upstreams.len(),
            shown.join(", ")
        ));
    }
    warnings
}

fn prefix_of(upstream: &Upstream, are_several: bool) -> &str {
    let usual = if are_several { upstream.name.as_str() } else { "" };
    upstream.prefix.as_deref().unwrap_or(usual)
}

fn of_one(upstream: &Upstream) -> Vec<String> {
    let name = &upstream.name;
    let mut warnings = Vec::new();
    warnings.extend(missing_program(upstream).map(|reason| format!("upstream \"{name}\": {reason}")));
    let prefix = prefix_of(upstream, true);
    let is_plain = prefix.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b));
    if !is_plain || prefix.len() > PREFIX_CHARS_MAX {
        warnings.push(format!(
            "upstream \"{name}\": with the prefix {prefix:?} tool names are unusable for many models: at \
             most 64 letters, digits, _ and -. Set upstream.prefix"
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_and_missing_programs_are_reported_and_plain_upstreams_are_not() {
        let plain = Upstream { command: Some("sh".into()), ..Upstream::new("time") };
        assert_eq!(warnings(std::slice::from_ref(&plain)), Vec::<String>::new());
        let broken = Upstream {
            command: Some("npx -y server".into()),
            prefix: Some("a.b".into()),
            ..Upstream::new("docs")
        };
        let all = warnings(&[plain, broken]).join("\n");
        for part in ["belong in args", "prefix \"a.b\"", "time__<name>, a.b__<name>"] {
            assert!(all.contains(part), "{part}: {all}");
        }
    }
}
