//! `docs/manifest.md`: each file of the project with its purpose, from the first sentence of the file itself.

use std::collections::BTreeMap;

/// Files that cannot contain their purpose, or whose title does not tell it.
const SILENT: &[(&str, &str)] = &[
    (".gitignore", "Files that do not belong to the project"),
    ("CHANGELOG.md", "What changed between versions"),
    ("CONTRIBUTING.md", "How to check a change, and what a new key or figure needs"),
    ("Cargo.lock", "Exact versions of all dependencies"),
    ("LICENSE", "Apache-2.0"),
    ("README.md", "Start here"),
    ("data/README.md", "What the nodes keep in this folder"),
    ("docs/benchmark/2026-12-24.csv", "Its figures as a table"),
    ("docs/benchmark/2026-12-24.html", "Result of a full benchmark, with up to 100,000 clients"),
    ("load/src/benchmark/head.html", "Title and style of the page of a benchmark"),
    ("raft/tests/fixtures/format1.txt", "A data store of the first format, for tests"),
    ("rustfmt.toml", "Format of Rust code"),
    ("tests/conformance/package.json", "Versions of the official conformance suite"),
];

const HEAD: &str = "# Manifest
Each file of the project with its purpose. A Rust file beside a folder of the same name describes that folder.

<!-- Written by `ERLMCP_REWRITE=1 cargo test --test tidy` from the first sentence of each file. -->
";

/// The page for all `files`, which are pairs of path and text.
///
/// # Errors
/// Paths of the files without a purpose.
pub(super) fn page(files: &BTreeMap<String, String>) -> Result<String, Vec<&str>> {
    let mut folders: BTreeMap<&str, String> = BTreeMap::new();
    let mut without = Vec::new();
    for (path, text) in files {
        let Some(purpose) = purpose(path, text) else {
            without.push(path.as_str());
            continue;
        };
        let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
        *folders.entry(folder).or_default() += &format!("- `{name}`: {purpose}\n");
    }
    if !without.is_empty() {
        return Err(without);
    }
    let mut page = HEAD.to_owned();
    for (folder, rows) in folders {
        let name = if folder.is_empty() { "Top level".to_owned() } else { format!("`{folder}/`") };
        page += &format!("\n## {name}\n{rows}");
    }
    Ok(page)
}

/// First sentence of the opening comment, title or description of a file, without its full stop.
fn purpose(path: &str, text: &str) -> Option<String> {
    if let Some((_, purpose)) = SILENT.iter().find(|(silent, _)| *silent == path) {
        return Some((*purpose).to_owned());
    }
    let mut lines = text.lines().skip_while(|line| line.starts_with("#!") || line.contains("shellcheck"));
    if path.ends_with("Cargo.toml") {
        let description = lines.find_map(|line| line.strip_prefix("description = \""))?;
        return Some(description.trim_end_matches('"').to_owned());
    }
    if path.ends_with(".md") {
        return lines.next()?.strip_prefix("# ").map(str::to_owned);
    }
    let is_python = path.ends_with(".py");
    let marker = if path.ends_with(".rs") { "//!" } else { "#" };
    let mut sentence = String::new();
    for (number, line) in lines.enumerate() {
        let line = match (is_python, number) {
            (true, 0) => line.strip_prefix("\"\"\"")?,
            (true, _) => line,
            (false, _) => line.strip_prefix(marker).unwrap_or_default(),
        };
        let line = line.trim();
        let ends = [". ", "\"\"\""].iter().filter_map(|end| line.find(end)).min();
        sentence += &line[..ends.unwrap_or(line.len())];
        if ends.is_some() || line.is_empty() || line.ends_with(['.', ':']) {
            break;
        }
        sentence.push(' ');
    }
    let sentence = sentence.trim().trim_end_matches(['.', ':']);
    (!sentence.is_empty()).then(|| sentence.to_owned())
}
