//! The files of the project, for tests that read the source code or the documents.

use std::fs;
use std::path::Path;

/// The top folder of the project.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The text of the file at `path`, which is relative to [`root`].
pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Paths of all files relative to [`root`], without build output, run-time state and hidden files.
pub(crate) fn project_files() -> Vec<String> {
    let (mut files, mut folders) = (Vec::new(), vec![String::new()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root().join(&folder)).unwrap().map(Result::unwrap) {
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = format!("{folder}{name}");
            let is_output = ["target", "node_modules", "__pycache__", "venv"].contains(&name.as_str())
                || ["data", "logs"].contains(&path.as_str())
                || name.ends_with("proptest-regressions");
            match entry.file_type().unwrap().is_dir() {
                _ if is_output || name.starts_with('.') => {}
                true => folders.push(format!("{path}/")),
                false => files.push(path),
            }
        }
    }
    assert!(files.len() > 100, "only {} files under {}", files.len(), root().display());
    files
}
