//! The table of keys as commented TOML: the output of `erlmcp-node config show --defaults`.

use std::fmt::Write as _;

use toml::Value;

use super::key::{Fallback, Key, Kind};
use super::sections;

/// Columns of a comment line.
const COLUMNS: usize = 100;

const HEAD: &str = "Configuration of a node. Every key has its default value here, so you need to keep only \
    the keys that you change. Environment variables (ERLMCP_<SECTION>_<KEY>) override this file, and command \
    line flags override both. `erlmcp-node config show` prints the values in use. The same keys as a table: \
    docs/reference/configuration.md";

/// A configuration file with every key, its default and its explanation.
#[must_use]
pub fn render() -> String {
    let mut out = String::new();
    comment(&mut out, HEAD);
    let mut section = "";
    for key in sections::all() {
        let is_listed = sections::is_listed(key);
        if key.section() != section {
            section = key.section();
            out.push('\n');
            if is_listed {
                comment(&mut out, &format!("{} The form:", list_head(section)));
                let _ = writeln!(out, "# [[{section}]]");
            } else {
                let _ = writeln!(out, "[{section}]");
            }
        }
        if !is_listed && !out.ends_with(&format!("[{section}]\n")) {
            out.push('\n');
        }
        comment(&mut out, &explanation(key));
        let value = key.default_value().map_or_else(|| example(key), |value| value.to_string());
        let mark = if is_listed { "# " } else { "" };
        let _ = writeln!(out, "{mark}{} = {value}", key.name());
    }
    out
}

/// Effect of a key, its range and unit.
#[must_use]
pub fn explanation(key: &Key) -> String {
    let mut text = key.about.to_string();
    match (key.kind, key.unit) {
        (Kind::Int { min, max }, "") => _ = write!(text, " From {min} to {max}."),
        (Kind::Int { min, max }, unit) => _ = write!(text, " {min} to {max} {unit}."),
        (Kind::Texts | Kind::TextMap | Kind::Bool | Kind::Text { .. }, _) => {}
        (kind, _) => _ = write!(text, " {}.", capitalised(&kind.to_string())),
    }
    match key.fallback {
        Fallback::Required => text.push_str(" Required."),
        Fallback::Absent => text.push_str(" Optional."),
        _ => {}
    }
    text
}

/// Purpose of an element of this list.
pub(super) fn list_head(section: &str) -> &'static str {
    match section {
        "cluster.nodes" => {
            "The nodes of the cluster, one table for each. Needed if they run on several machines; without \
             it the nodes 1 to nodes_expected run on this machine. Also ERLMCP_CLUSTER_NODES, for example \
             \"1=10.0.0.1:9200,2=10.0.0.2:9200\"."
        }
        _ => "MCP servers behind the node, one table for each.",
    }
}

/// Text instead of the value of a key without a default.
fn example(key: &Key) -> String {
    let text = match key.path {
        "cluster.nodes.id" => return "1".to_string(),
        "cluster.nodes.peer" => "127.0.0.1:9201",
        "cluster.nodes.http" => "127.0.0.1:8080",
        "upstream.name" => "files",
        "upstream.command" => "npx",
        "upstream.cwd" => "/srv/files",
        "upstream.ca_file" => "/etc/ssl/company.pem",
        "upstream.url" => "http://127.0.0.1:3000/mcp",
        _ => "",
    };
    Value::String(text.to_string()).to_string()
}

fn capitalised(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or_else(String::new, |first| first.to_uppercase().chain(chars).collect())
}

fn comment(out: &mut String, text: &str) {
    let mut line = String::from("#");
    for word in text.split_whitespace() {
        if line.chars().count() + 1 + word.chars().count() > COLUMNS {
            let _ = writeln!(out, "{line}");
            line = String::from("#");
        }
        line.push(' ');
        line.push_str(word);
    }
    let _ = writeln!(out, "{line}");
}
