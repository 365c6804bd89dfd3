//! Import circles: folders or files that need each other, so that none can be read, moved or tested alone.

use std::collections::{BTreeMap, BTreeSet};

use crate::imports::Module;

/// The modules of a crate, each with the paths that it imports.
pub(crate) type Modules = BTreeMap<Module, Vec<Module>>;

type Edges = BTreeSet<(String, String)>;

/// Circles between folders that have the same parent.
pub(crate) fn between_folders(modules: &Modules) -> Vec<String> {
    let is_folder = |path: &[String]| modules.keys().any(|m| m.len() > path.len() && m.starts_with(path));
    let mut edges = Edges::new();
    for (from, to) in pairs(modules) {
        let depth = from.iter().zip(to).take_while(|(a, b)| a == b).count() + 1;
        if let (Some(from), Some(to)) = (from.get(..depth), to.get(..depth))
            && is_folder(from)
            && is_folder(to)
        {
            edges.insert((from.join("/"), to.join("/")));
        }
    }
    in_circles(&edges)
}

/// Circles between the files below `folder`.
pub(crate) fn between_files(modules: &Modules, folder: &[String]) -> Vec<String> {
    let mut edges = Edges::new();
    for (from, to) in pairs(modules) {
        let to = (0..=to.len()).rev().map(|len| &to[..len]).find(|path| modules.contains_key(*path));
        if let Some(to) = to.filter(|to| to != from && to.starts_with(folder) && from.starts_with(folder)) {
            edges.insert((from.join("/"), to.join("/")));
        }
    }
    in_circles(&edges)
}

fn pairs(modules: &Modules) -> impl Iterator<Item = (&Module, &Module)> {
    modules.iter().flat_map(|(from, paths)| paths.iter().map(move |to| (from, to)))
}

fn in_circles(edges: &Edges) -> Vec<String> {
    let reaches = |start: &String, goal: &String| {
        let (mut seen, mut open) = (BTreeSet::new(), vec![start]);
        while let Some(node) = open.pop() {
            if seen.insert(node) {
                open.extend(edges.iter().filter(|(from, _)| from == node).map(|(_, to)| to));
            }
        }
        seen.contains(goal)
    };
    let closed = edges.iter().filter(|(from, to)| reaches(to, from));
    closed.map(|(from, to)| format!("{from} imports {to}, which needs it: move what both need")).collect()
}

#[test]
fn a_circle_of_folders_is_found_even_if_no_files_form_one() {
    let module = crate::imports::module_of;
    let imports = [("a/x", "b/x/T"), ("b/x", "c/T"), ("b/y", "a/y/T"), ("a/y", "c/T"), ("c", "d/T")];
    let mut modules: Modules = imports.iter().map(|(from, to)| (module(from), vec![module(to)])).collect();
    assert_eq!((between_folders(&modules).len(), between_files(&modules, &[]).len()), (2, 0));
    modules.insert(module("c"), vec![module("a/x/T")]);
    assert_eq!(between_files(&modules, &[]).len(), 3);
}
