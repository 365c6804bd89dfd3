//! The layer table: which folder of `src/` may import which.
//!
//! A file imports from lower rows and from its own folder, never sideways or upwards. The reasons are in
//! `docs/decisions/0001-layers.md`. A new folder gets its row here first.

use crate::imports::{imports, module_of};

/// Rows from the top down.
const ROWS: &[&[&str]] = &[
    &["main"],
    &["cli"],
    &["node"],
    &["cluster"],
    &["transport", "admin"],
    &["pipeline"],
    &["net", "router", "upstream"],
    &["access", "admission", "session", "monitor"],
    &["api", "mcp"],
    &["memory"],
    &["auth"],
    &["config", "telemetry"],
    &["util"],
];

fn row(folder: &str) -> Option<usize> {
    ROWS.iter().position(|folders| folders.contains(&folder))
}

/// Violations in the masked code of a file, each with its offset.
pub(crate) fn violations(path: &str, masked: &str) -> Vec<(usize, String)> {
    let module = path.strip_prefix("src/").map(module_of).unwrap_or_default();
    let Some(own) = module.first() else { return Vec::new() };
    let missing = |folder: &str| format!("{folder} is not in the layer table of tests/tidy/layers.rs");
    let Some(own_row) = row(own) else { return vec![(0, missing(own))] };
    let check = |(at, path): (usize, Vec<String>)| {
        let other = path.first().filter(|other| *other != own)?;
        match row(other) {
            None => Some((at, missing(other))),
            Some(row) if row < own_row => {
                Some((at, format!("{own} must not import {other}, a higher layer")))
            }
            Some(row) if row == own_row => {
                Some((at, format!("{own} must not import {other}, in the same row")))
            }
            Some(_) => None,
        }
    };
    imports(&module, masked).into_iter().filter_map(check).collect()
}
