//! Rules for the source code that clippy does not have: layers, confined crates, and mutants that still
//! apply.
//!
//! Each rule is a function from text to violations, and has a sample that breaks it.

#![allow(clippy::unwrap_used, reason = "a test that cannot read its files has failed")]

use std::fs;

mod circles;
#[path = "../common/files.rs"]
mod files;
mod imports;
mod layers;
mod mask;

use files::{project_files, read, root};
use mask::{mask, words};

/// A dependency and the only places that may name it. `in_tests_too`: whether test code is bound as well.
const CONFINED: &[(&str, &[&str], bool)] = &[
    ("sled", &["storage/"], true),
    ("openraft", &["raft/src/", "raft/tests/"], true),
    ("governor", &["src/admission/rate.rs", "src/telemetry/spans.rs"], true),
    ("opentelemetry", &["src/telemetry/"], true),
    ("opentelemetry_sdk", &["src/telemetry/"], true),
    ("opentelemetry_otlp", &["src/telemetry/"], true),
    ("opentelemetry_proto", &["src/telemetry/"], true),
    ("axum", &["src/transport", "src/admin", "raft/peer/src/server.rs"], false),
];

const HTTP: &[&str] = &["axum", "http", "hyper"];

/// Crates that a folder must not name.
const KEPT_OUT: &[(&str, &[&str])] = &[("src/pipeline", HTTP), ("src/net", HTTP)];

/// Crates, and the folder in each whose files must not form an import circle.
const ACYCLIC_FILES: &[(&str, &str)] =
    &[("raft/src/", "lib"), ("raft/peer/src/", "lib"), ("src/", "admin"), ("src/", "router")];

/// Crates of ours and whom each may import.
const CRATES: &[(&str, &[&str])] = &[
    ("raft/ledger/", &[]),
    ("raft/quota/", &["erlmcp_ledger"]),
    ("raft/peer/", &["erlmcp_ledger"]),
    ("storage/", &[]),
    ("raft/", &["erlmcp_storage", "erlmcp_ledger", "erlmcp_peer", "erlmcp_quota"]),
];

/// One source file split into what ships and what only tests.
struct Source<'a> {
    path: &'a str,
    text: &'a str,
    /// Code without comments and literals, test block blanked out.
    shipped: String,
    /// Code without comments and literals, whole file.
    all: String,
    is_test: bool,
}

impl<'a> Source<'a> {
    fn new(path: &'a str, text: &'a str) -> Self {
        let all = mask(text);
        let is_test = path.starts_with("tests/")
            || path.contains("/tests/")
            || path.ends_with("/tests.rs")
            || path.ends_with("_tests.rs");
        let shipped = if is_test { String::new() } else { all[..tests_start(&all)].to_string() };
        Source { path, text, shipped, all, is_test }
    }

    fn at(&self, offset: usize, what: &str) -> String {
        let line = self.all[..offset].matches('\n').count() + 1;
        format!("{}:{line}: {what}", self.path)
    }
}

/// Offset at which the trailing `#[cfg(test)] mod name {` begins; the end of the text when there is none.
fn tests_start(masked: &str) -> usize {
    for (at, _) in masked.match_indices("#[cfg(test)]") {
        let rest = masked[at + "#[cfg(test)]".len()..].trim_start();
        let is_block = rest.starts_with("mod ") && rest.find('{') < rest.find(';').or(Some(usize::MAX));
        if is_block && (at == 0 || masked.as_bytes()[at - 1] == b'\n') {
            return at;
        }
    }
    masked.len()
}

fn confined_crates(s: &Source<'_>, violations: &mut Vec<String>) {
    for (name, allowed, in_tests_too) in CONFINED {
        let code = if *in_tests_too { &s.all } else { &s.shipped };
        if allowed.iter().any(|a| s.path.starts_with(a)) {
            continue;
        }
        for at in words(code, name) {
            let rest = code[at + name.len()..].trim_start();
            let before = code[..at].trim_end();
            if rest.starts_with("::") && !before.ends_with("::") || before.ends_with("use") {
                violations.push(s.at(at, &format!("{name} may be named only in {}", allowed.join(", "))));
            }
        }
    }
    for (folder, names) in KEPT_OUT.iter().filter(|(folder, _)| s.path.starts_with(folder)) {
        for (name, at) in names.iter().flat_map(|name| words(&s.shipped, name).map(move |at| (name, at))) {
            if s.shipped[at + name.len()..].starts_with("::") {
                violations.push(s.at(at, &format!("{folder} must not name {name}")));
            }
        }
    }
    // Messages are read in `pipeline`, for every transport.
    if s.path.starts_with("src/transport") {
        let before = |at: usize| {
            s.shipped[..at].trim_end().ends_with(['{', ',']) || s.shipped[..at].ends_with("mcp::")
        };
        for at in words(&s.shipped, "parse").filter(|at| before(*at)) {
            violations.push(s.at(at, "a transport must not parse messages"));
        }
    }
    if let Some((_, may)) = CRATES.iter().find(|(folder, _)| s.path.starts_with(folder)) {
        for name in
            ["erlmcp_raft", "erlmcp_peer", "erlmcp_storage", "erlmcp_ledger", "erlmcp_quota", "erlmcp"]
        {
            let own = s.is_test || s.path.contains("/bin/");
            if !may.contains(&name) && !own && words(&s.shipped, name).next().is_some() {
                violations.push(format!("{}: this crate must not import {name}", s.path));
            }
        }
    }
}

/// Names of methods as literals, where their table is not.
fn methods(s: &Source<'_>, violations: &mut Vec<String>) {
    if s.is_test || !s.path.starts_with("src/") || s.path == "src/mcp/method.rs" {
        return;
    }
    for family in ["tools", "prompts", "resources", "tasks", "notifications", "elicitation", "sampling"] {
        for (at, _) in s.text[..s.shipped.len()].match_indices(&format!("\"{family}/")) {
            violations
                .push(s.at(at, "a method is named by `mcp::Method`, whose table has all that holds of it"));
        }
    }
}

/// Every violation of one Rust file at `path` (relative to the workspace, with `/`).
fn violations_in(path: &str, text: &str) -> Vec<String> {
    let mut violations = Vec::new();
    let source = Source::new(path, text);
    if !text.starts_with("//!") {
        violations.push(format!("{path}: a file opens with //! (what it is, and what it must never do)"));
    }
    confined_crates(&source, &mut violations);
    methods(&source, &mut violations);
    if !source.is_test {
        violations.extend(
            layers::violations(path, &source.shipped).into_iter().map(|(at, what)| source.at(at, &what)),
        );
    }
    violations
}

/// The shipped modules of the crate in the folder `source`.
fn modules(source: &str) -> circles::Modules {
    let module = |path: String| {
        let module = imports::module_of(path.strip_prefix(source).filter(|file| file.ends_with(".rs"))?);
        let found = imports::imports(&module, &Source::new(&path, &read(&path)).shipped);
        Some((module, found.into_iter().map(|(_, path)| path).collect()))
    };
    let modules: circles::Modules = project_files().into_iter().filter_map(module).collect();
    assert!(modules.len() > 10, "only {} modules in {source}", modules.len());
    modules
}

#[test]
fn imports_form_no_circle() {
    let mut circles = Vec::new();
    for source in ["raft/src/", "src/"] {
        circles.extend(circles::between_folders(&modules(source)));
    }
    for (source, folder) in ACYCLIC_FILES {
        circles.extend(circles::between_files(&modules(source), &imports::module_of(folder)));
    }
    assert!(circles.is_empty(), "{circles:#?}");
}

#[test]
fn every_file_keeps_the_rules() {
    let mut violations = Vec::new();
    for path in project_files() {
        if path.ends_with(".rs") {
            violations.extend(violations_in(&path, &read(&path)));
        }
        let forbids_unsafe = ["[lints]\nworkspace = true", "unsafe_code = \"forbid\""];
        if path.ends_with("Cargo.toml") && !forbids_unsafe.iter().any(|line| read(&path).contains(line)) {
            violations.push(format!("{path}: [lints] workspace = true is missing (it forbids unsafe code)"));
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// A mutant whose text has moved breaks nothing and proves nothing.
#[test]
fn every_mutant_has_its_text_once_and_a_test() {
    let (mut mutants, mut violations) = (0, Vec::new());
    let files = project_files();
    let sources: String = files.iter().filter(|file| file.ends_with(".rs")).map(|file| read(file)).collect();
    let functions: Vec<&str> = sources.split("fn ").filter_map(|rest| rest.split('(').next()).collect();
    let modules: Vec<&str> = files.iter().flat_map(|file| file.split(['/', '.'])).collect();
    let is_there = |test: &str| {
        let name = test.rsplit([' ', ':']).next().unwrap();
        functions.iter().chain(&modules).any(|known| known.contains(name))
    };
    for list in fs::read_dir(root().join("tests/mutants")).unwrap() {
        let list: toml::Table = fs::read_to_string(list.unwrap().path()).unwrap().parse().unwrap();
        for mutant in list["mutant"].as_array().unwrap() {
            let word = |key: &str| mutant[key].as_str().unwrap();
            let text = read(word("file"));
            let count = text.matches(word("old")).count();
            mutants += 1;
            if count != 1 {
                violations.push(format!(
                    "{}: its text stands {count} times in {}",
                    word("name"),
                    word("file")
                ));
            }
            if let Some(test) =
                mutant.get("test").and_then(toml::Value::as_str).filter(|test| !is_there(test))
            {
                violations.push(format!("{}: no test matches {test}", word("name")));
            }
        }
    }
    assert!(mutants > 100, "only {mutants} mutants");
    assert!(violations.is_empty(), "{violations:#?}");
}

mod samples {
    use super::violations_in;

    #[track_caller]
    fn caught(path: &str, text: &str, needle: &str) {
        let violations = violations_in(path, text);
        assert!(
            violations.iter().any(|f| f.contains(needle)),
            "nothing said {needle:?} about {path}; said: {violations:?}"
        );
    }

    #[track_caller]
    fn fine(path: &str, text: &str) {
        let violations = violations_in(path, text);
        assert!(violations.is_empty(), "{path} has no violation, yet: {violations:?}");
    }

    #[test]
    fn a_file_without_a_module_doc_is_caught() {
        caught("src/util/clock.rs", "use std::fmt;\n", "opens with //!");
    }

    #[test]
    fn a_method_named_by_a_literal_is_caught() {
        let text = "//! X.\nfn a(b: &str) -> bool { b == \"tools/call\" }\n";
        caught("src/node/mod.rs", text, "`mcp::Method`");
        fine("src/mcp/method.rs", text);
        fine("tests/edge/wire.rs", text);
    }

    #[test]
    fn confined_dependencies_are_caught_elsewhere() {
        caught("src/node/mod.rs", "//! X.\nuse sled::Db;\n", "sled may be named only in");
        caught("storage/src/log.rs", "//! X.\nfn a(b: openraft::Vote) {}\n", "openraft may be named only in");
        caught("src/router/mod.rs", "//! X.\nuse axum::Router;\n", "axum may be named only in");
        caught("src/admission/gate.rs", "//! X.\nuse governor::Quota;\n", "governor may be named only in");
        caught("src/pipeline/a.rs", "//! X.\nuse http::HeaderMap;\n", "src/pipeline must not name http");
        caught("src/transport/a.rs", "//! X.\nuse crate::mcp::{Era, parse};\n", "must not parse messages");
        fine("src/transport/a.rs", "//! X.\nfn a(b: &str) -> u8 { b.parse().unwrap_or(0) }\n");
        fine("src/admin/health.rs", "//! X.\nuse axum::Router;\n");
        fine("raft/src/types.rs", "//! X.\nuse openraft::Vote;\n");
        fine("tests/e2e/client.rs", "//! X.\nuse axum::Router;\n");
        fine("src/util/clock.rs", "//! X.\nfn a(sled: u8) { b(sled) }\n");
    }

    #[test]
    fn crates_that_import_upwards_are_caught() {
        caught(
            "raft/ledger/src/lib.rs",
            "//! X.\nuse erlmcp_storage::Db;\n",
            "must not import erlmcp_storage",
        );
        caught("storage/src/lib.rs", "//! X.\nuse erlmcp_raft::Node;\n", "must not import erlmcp_raft");
        fine("raft/src/lib.rs", "//! X.\nuse erlmcp_storage::Db;\n");
    }

    #[test]
    fn imports_against_the_layers_are_caught() {
        caught("src/mcp/parse.rs", "//! X.\nuse crate::router::Route;\n", "layer");
        caught("src/mcp/mod.rs", "//! X.\nuse super::router::Route;\n", "layer");
        caught("src/session/id.rs", "//! X.\nuse crate::{clock, pipeline::Pipeline};\n", "layer");
        caught("src/session/id.rs", "//! X.\nuse crate::admission::Gate;\n", "same row");
        caught("src/router/merge.rs", "//! X.\nfn a() { crate::transport::b(); }\n", "layer");
        caught("src/gadget.rs", "//! X.\n", "not in the layer table");
        caught("src/node/mod.rs", "//! X.\nuse crate::gadget::A;\n", "not in the layer table");
        fine("src/session/id.rs", "//! X.\nuse crate::mcp::Era;\nuse crate::session::table::Table;\n");
        fine("src/mcp/parse.rs", "//! X.\n#[cfg(test)]\nmod tests {\n    use crate::router::Route;\n}\n");
        fine("src/main.rs", "//! X.\nuse erlmcp::cli::Cli;\n");
    }
}
