//! The documents point to things that exist: links, their anchors, and paths of the project. The index has
//! every page, and the manifest every folder.
#![allow(clippy::unwrap_used, reason = "a test that cannot read its files has failed")]

use std::collections::BTreeSet;
use std::path::Path;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

#[path = "common/files.rs"]
mod files;

use files::{project_files, read, root};

/// Code in a document that begins like this is a path of the project.
const FOLDERS: [&str; 7] = ["config/", "docs/", "raft/", "scripts/", "src/", "storage/", "tests/"];

/// What a Markdown page refers to, and the anchors of its headings.
#[derive(Default)]
struct Page {
    links: Vec<String>,
    code: Vec<String>,
    anchors: Vec<String>,
}

impl Page {
    fn parse(text: &str) -> Page {
        let (mut page, mut heading) = (Page::default(), String::new());
        for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => heading.clear(),
                Event::Text(text) => heading += &text,
                Event::Code(code) => {
                    heading += &code;
                    page.code.push(code.into_string());
                }
                // As GitHub makes them.
                Event::End(TagEnd::Heading(_)) => {
                    heading.retain(|c| c.is_alphanumeric() || " -_".contains(c));
                    page.anchors.push(heading.to_lowercase().replace(' ', "-"));
                }
                _ => {}
            }
        }
        page
    }
}

/// The links and paths in `text`, the page at `path`, that lead nowhere.
fn broken(path: &str, text: &str) -> Vec<String> {
    let page = Page::parse(text);
    let leads_somewhere = |link: &str| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = root().join(path).with_file_name(file);
        let has_anchor = |page: &Page| page.anchors.iter().any(|known| known == anchor);
        match (file, anchor) {
            ("", _) => has_anchor(&page),
            (_, "") => target.exists(),
            _ => std::fs::read_to_string(target).is_ok_and(|text| has_anchor(&Page::parse(&text))),
        }
    };
    let links = page.links.iter().map(String::as_str).filter(|link| !link.contains("://"));
    let words = page.code.iter().flat_map(|code| code.split(' '));
    let paths = words.filter(|word| FOLDERS.iter().any(|top| word.starts_with(top)));
    // Patterns and placeholders name no single file.
    let paths = paths.filter(|word| !word.contains(['*', '{']) && !word.ends_with("FILE"));
    let broken =
        links.filter(|link| !leads_somewhere(link)).chain(paths.filter(|it| !root().join(it).exists()));
    broken.map(|target| format!("{path}: {target}")).collect()
}

fn pages() -> impl Iterator<Item = String> {
    project_files().into_iter().filter(|path| path.ends_with(".md"))
}

#[test]
fn a_broken_link_anchor_or_path_is_found() {
    let text = "# A `b`!\n[1](#a-b) [2](../README.md#try-it) `src/lib.rs` `scripts/test.sh --check`\n\n\
                [3](none.md) [4](#c) [5](../README.md#none) `src/none.rs`";
    let wanted = ["none.md", "#c", "../README.md#none", "src/none.rs"].map(|it| format!("docs/a.md: {it}"));
    assert_eq!(broken("docs/a.md", text), wanted);
}

#[test]
fn every_link_and_path_in_the_documents_exists() {
    let all: Vec<String> = pages().flat_map(|path| broken(&path, &read(&path))).collect();
    assert!(all.is_empty(), "{all:#?}");
}

#[test]
fn every_document_that_code_or_configuration_names_exists() {
    let is_text =
        |path: &String| [".rs", ".sh", ".py", ".toml", ".yml"].iter().any(|end| path.ends_with(end));
    let mut all = Vec::new();
    for path in project_files().into_iter().filter(is_text).filter(|path| path != file!()) {
        let text = read(&path);
        let words = text.split(|c: char| !c.is_alphanumeric() && !"/.-_".contains(c));
        let named = words.map(|word| word.trim_end_matches('.')).filter(|word| word.starts_with("docs/"));
        all.extend(named.filter(|word| !root().join(word).exists()).map(|word| format!("{path}: {word}")));
    }
    assert!(all.is_empty(), "{all:#?}");
}

#[test]
fn the_index_has_every_page() {
    let index = Page::parse(&read("docs/README.md"));
    let is_listed = |page: &str| index.links.iter().any(|link| Path::new(page).starts_with(link));
    let is_missing = |page: &str| page != "README.md" && !is_listed(page);
    let missing: Vec<String> =
        pages().filter(|path| path.strip_prefix("docs/").is_some_and(is_missing)).collect();
    assert!(missing.is_empty(), "add them to docs/README.md: {missing:#?}");
}

#[test]
fn the_manifest_has_every_folder() {
    let manifest = Page::parse(&read("docs/internals/manifest.md"));
    let folder = |path: String| Some(format!("{}/", path.rsplit_once('/')?.0));
    let folders: BTreeSet<String> = project_files().into_iter().filter_map(folder).collect();
    // The line of a crate or a test suite covers its sources and tests.
    let is_covered = |folder: &str| {
        folder.ends_with("/src/")
            || folder.contains("/tests/")
            || folder.starts_with("tests/") && folder.matches('/').count() > 2
    };
    let missing: Vec<_> =
        folders.iter().filter(|it| !is_covered(it) && !manifest.code.contains(it)).collect();
    assert!(missing.is_empty(), "add them to docs/internals/manifest.md: {missing:#?}");
}
