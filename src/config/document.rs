//! The table of keys as a page to read: `docs/reference/configuration.md`.
//!
//! A test compares the page with this output, so it always matches the program.

use std::fmt::Write as _;

use super::key::{Fallback, Key, Kind};
use super::render::list_head;
use super::sections;

const HEAD: &str = "# Configuration

A node reads `config/cluster.toml` and `config/runtime.toml`, or the files and directories that you name with
`--config`. Later files override earlier ones, environment variables override files, and command line flags
override everything. Set any key except those of lists with `--set section.key=value`. An unknown key is an
error.

`erlmcp-node config show` prints every value with its source. `erlmcp-node config check` lists all errors.
The shipped files contain the most common keys; `erlmcp-node config show --defaults` prints a file with all.
";

/// The text of `docs/reference/configuration.md`.
#[must_use]
pub fn document() -> String {
    let mut out = HEAD.to_string();
    let mut section = "";
    for key in sections::all() {
        if key.section() != section {
            section = key.section();
            open_section(&mut out, section, sections::is_listed(key));
        }
        let variable = if sections::is_listed(key) { String::new() } else { format!("`{}`", key.variable()) };
        let (name, default, range, about) = (key.name(), default(key), range(key), plain(key.about));
        let _ = writeln!(out, "| `{name}` | {default} | {range} | {} | {about} | {variable} |", key.unit);
    }
    out
}

fn open_section(out: &mut String, section: &str, is_list: bool) {
    if is_list {
        let _ = write!(out, "\n## `[[{section}]]`\n\n{}\n", plain(list_head(section)));
    } else {
        let _ = write!(out, "\n## `[{section}]`\n");
    }
    out.push_str("\n| key | default | range | unit | meaning | variable |\n|---|---|---|---|---|---|\n");
}

fn default(key: &Key) -> String {
    match (key.fallback, key.default_value()) {
        (Fallback::Required, _) => "required".to_string(),
        (_, None) => "none".to_string(),
        (_, Some(value)) => format!("`{value}`"),
    }
}

fn range(key: &Key) -> String {
    match key.kind {
        Kind::Int { min, max } => format!("{min} to {max}"),
        kind => plain(&kind.to_string()),
    }
}

/// The text as it is to be seen: nothing in it is markup.
fn plain(text: &str) -> String {
    let mut out = text.replace("__", "\\_\\_");
    for mark in ["|", "<", "*", "["] {
        out = out.replace(mark, &format!("\\{mark}"));
    }
    out
}
