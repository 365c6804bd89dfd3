//! `config check` and `config show`: every key with its value, source and meaning.
//!
//! Secrets are in files and never in keys, so that everything may be shown.

use serde_json::{Value as Json, json};

use crate::config::{self, Config, Key, LISTS, LimitInEffect, ValueSource, keys};
use crate::{node, telemetry};

use super::args::{ConfigArgs, ShowArgs};
use super::error::CliError;
use super::paint::{Grid, Paint, Tone};
use super::{settings, upstreams};

pub(super) fn check(args: &ShowArgs, from: &ConfigArgs) -> Result<String, CliError> {
    let sources = settings::sources(from, &[]);
    let config = Config::load(args.id, &sources)?;
    telemetry::check(&config.sections.telemetry.log)?;
    let warnings = upstreams::warnings(&config.sections.upstream);
    let files: Vec<String> = sources.files.iter().map(|file| file.display().to_string()).collect();
    if args.json {
        return Ok(format!("{:#}\n", json!({"ok": true, "files": files, "warnings": warnings})));
    }
    let files = if files.is_empty() { "defaults, no file".to_string() } else { files.join(", ") };
    let warnings: String = warnings.iter().map(|warning| format!("note: {warning}\n")).collect();
    Ok(format!("the configuration of node {} is valid ({files})\n{warnings}", args.id))
}

pub(super) fn show(args: &ShowArgs, from: &ConfigArgs) -> Result<String, CliError> {
    if args.defaults {
        return Ok(config::render());
    }
    let config = settings::load(args.id, from)?;
    let wanted = |path: &str| args.prefix.as_ref().is_none_or(|prefix| path.starts_with(prefix.as_str()));
    let shown: Vec<Row> = rows(&config).into_iter().filter(|row| wanted(&row.path)).collect();
    if let (Some(prefix), true) = (&args.prefix, shown.is_empty()) {
        return Err(CliError::Found(format!(
            "no key begins with \"{prefix}\"; see: erlmcp-node config show"
        )));
    }
    let as_text = || as_table(&shown, Paint::for_stdout()) + &lowered_notice(&shown) + &otel_notice(&shown);
    Ok(if args.json { as_json(&shown) } else { as_text() })
}

/// One line for each limit that a node would lower. A service may have other limits than this shell.
fn lowered_notice(shown: &[Row]) -> String {
    let lowered = shown.iter().filter_map(|row| row.lowered.as_ref());
    lowered.map(|limit| format!("in effect for a node started from this shell: {limit}\n")).collect()
}

/// The line about OpenTelemetry variables that are no keys, or "". Their values can be secrets.
fn otel_notice(shown: &[Row]) -> String {
    let is_key = |name: &str| shown.iter().any(|row| row.origin == ValueSource::Environment(name.to_owned()));
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let mut others: Vec<String> = names.filter(|name| name.starts_with("OTEL_") && !is_key(name)).collect();
    others.sort();
    let is_asked = shown.iter().any(|row| row.path == "telemetry.otlp_endpoint");
    match others.is_empty() || !is_asked {
        true => String::new(),
        false => format!("also set, see docs/guides/telemetry.md: {}\n", others.join(", ")),
    }
}

/// One key as shown.
struct Row {
    path: String,
    value: toml::Value,
    origin: ValueSource,
    key: &'static Key,
    lowered: Option<LimitInEffect>,
}

fn rows(config: &Config) -> Vec<Row> {
    let mut rows = Vec::new();
    let all_lowered = node::lowered_limits(config);
    let mut done: Vec<&str> = Vec::new();
    for key in keys() {
        if !config::is_listed(key) {
            if let Some((value, origin)) = config.settings.value(key.path) {
                let (path, value, origin) = (key.path.to_string(), value.clone(), origin.clone());
                let lowered = all_lowered.iter().find(|limit| limit.key == path).cloned();
                rows.push(Row { path, value, origin, key, lowered });
            }
        } else if let Some(list) = LISTS.iter().find(|list| **list == key.section() && !done.contains(*list))
        {
            done.push(list);
            rows.extend(list_rows(config, list));
        }
    }
    rows
}

fn list_rows(config: &Config, list: &str) -> Vec<Row> {
    let (elements, origin) = config.settings.list(list);
    let mut rows = Vec::new();
    for (index, element) in elements.iter().enumerate() {
        for key in keys().filter(|key| key.section() == list) {
            if let Some(value) = element.get(key.name()) {
                let path = format!("{list}[{index}].{}", key.name());
                let (value, origin) = (hide(key, value), origin.clone());
                rows.push(Row { path, value, origin, key, lowered: None });
            }
        }
    }
    rows
}

/// Environment and headers often carry credentials, and so does the query of a URL: names are shown, values
/// are not.
fn hide(key: &Key, value: &toml::Value) -> toml::Value {
    match value {
        toml::Value::Table(map) if matches!(key.path, "upstream.env" | "upstream.headers") => {
            let hidden = map.keys().map(|name| (name.clone(), toml::Value::String("(hidden)".to_string())));
            toml::Value::Table(hidden.collect())
        }
        toml::Value::String(url) if key.path == "upstream.url" => {
            toml::Value::String(config::public_url(url))
        }
        other => other.clone(),
    }
}

fn as_table(rows: &[Row], paint: Paint) -> String {
    let mut grid = Grid::head(&["KEY", "VALUE", "UNIT", "FROM"]);
    for row in rows {
        let is_default = row.origin == ValueSource::Default;
        grid.row(vec![
            (row.path.clone(), Tone::Plain),
            (row.value.to_string(), if is_default { Tone::Plain } else { Tone::Strong }),
            (row.key.unit.to_string(), Tone::Dim),
            (row.origin.to_string(), if is_default { Tone::Dim } else { Tone::Good }),
        ]);
    }
    grid.draw(paint)
}

fn as_json(rows: &[Row]) -> String {
    let list: Vec<Json> = rows
        .iter()
        .map(|row| {
            let value = serde_json::to_value(&row.value).unwrap_or(Json::Null);
            json!({
                "key": row.path,
                "value": value,
                "in_effect": row.lowered.as_ref().map_or_else(|| value.clone(), |limit| limit.value.into()),
                "lowered_because": row.lowered.as_ref().map(|limit| &limit.lowered_because),
                "unit": row.key.unit,
                "from": row.origin.to_string(),
                "variable": (!config::is_listed(row.key)).then(|| row.key.variable()),
                "about": config::explanation(row.key),
            })
        })
        .collect();
    format!("{:#}\n", Json::Array(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(text: &str) -> Config {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("c.toml");
        std::fs::write(&path, text).unwrap();
        Config::load(1, &config::Sources { files: vec![path], ..config::Sources::default() }).unwrap()
    }

    #[test]
    fn every_key_is_shown_with_its_origin() {
        let shown = rows(&config("[raft]\nheartbeat_ms = 50\n"));
        assert_eq!(shown.len(), keys().filter(|key| !config::is_listed(key)).count());
        let changed = shown.iter().find(|row| row.path == "raft.heartbeat_ms").unwrap();
        assert!(matches!(changed.origin, ValueSource::File(_)));
    }

    #[test]
    fn credentials_of_upstreams_are_not_shown() {
        let text = "[[upstream]]\nname = \"a\"\ncommand = \"b\"\nenv = { TOKEN = \"s3cret\" }\n\
            [[upstream]]\nname = \"c\"\nurl = \"https://h/mcp?key=s3cret\"\n\
            headers = { Authorization = \"s3cret\" }\n";
        let shown = rows(&config(text));
        let table = as_table(&shown, Paint::off()) + &as_json(&shown);
        assert!(
            table.contains("TOKEN") && table.contains("Authorization") && table.contains("h/mcp?key=***"),
            "{table}"
        );
        assert!(!table.contains("s3cret"));
    }
}
