//! The modules of its own crate that a file imports, as absolute paths.

use crate::mask::words;

/// A module as its path from the root of its crate.
pub(crate) type Module = Vec<String>;

/// The module in `file`, which is relative to the crate's `src/`.
pub(crate) fn module_of(file: &str) -> Module {
    let names = file.trim_end_matches(".rs").split('/');
    names.filter(|name| !["mod", "lib"].contains(name)).map(str::to_owned).collect()
}

/// Each path in the masked code of `module` that begins with `crate::` or `super::`, with its offset.
pub(crate) fn imports(module: &[String], masked: &str) -> Vec<(usize, Module)> {
    let starts = words(masked, "crate").chain(words(masked, "super"));
    let starts = starts.filter(|at| !masked[..*at].ends_with("::") && masked[at + 5..].starts_with("::"));
    let mut found = Vec::new();
    for at in starts {
        let mut paths = Vec::new();
        read_tree(&masked[at..], module.to_vec(), &mut paths);
        found.extend(paths.into_iter().map(|path| (at, path)));
    }
    found
}

/// Adds the paths of `a::b` or `a::{b, c::d}` below `path` to `paths`, and returns the text after the tree.
fn read_tree<'a>(text: &'a str, mut path: Module, paths: &mut Vec<Module>) -> &'a str {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        while !rest.trim_start().starts_with('}') {
            rest = read_tree(rest, path.clone(), paths);
            // Skips `as name`.
            rest = &rest[rest.find([',', '}']).unwrap()..];
            rest = rest.strip_prefix(',').unwrap_or(rest);
        }
        return &rest.trim_start()[1..];
    }
    let (name, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap());
    match name {
        "crate" => path.clear(),
        "super" => drop(path.pop()),
        "self" | "" => {}
        name => path.push(name.to_owned()),
    }
    match rest.strip_prefix("::") {
        Some(rest) => read_tree(rest, path, paths),
        None => {
            paths.push(path);
            rest
        }
    }
}

#[test]
fn groups_aliases_and_super_become_absolute_paths() {
    let code = "use crate::{a::{self, B as _}, c};\nfn f() { super::super::d::e(); }\npub(crate) struct G;";
    let found = imports(&module_of("x/y/z/mod.rs"), code);
    let found: Vec<String> = found.into_iter().map(|(_, path)| path.join("::")).collect();
    assert_eq!(found, ["a", "a::B", "c", "x::d::e"]);
}
