//! The list of files and directories that programs of upstreams can neither read nor change.
//!
//! Every key of the configuration that names a secret file has a line in [`protected_paths`].

use std::path::PathBuf;

use crate::config::{Config, Sources};
use crate::upstream::credentials::named_files;

/// The protected paths of a node, absolute. They need not exist.
#[must_use]
pub fn protected_paths(config: &Config, sources: &Sources) -> Vec<PathBuf> {
    let sections = &config.sections;
    let mut paths = vec![
        PathBuf::from(&sections.cluster.data_dir),
        config.secret_file.clone(),
        config.admin_token_file.clone(),
    ];
    paths.extend(sections.tls.is_on().then(|| PathBuf::from(&sections.tls.key_file)));
    paths.extend(sources.files.iter().cloned());
    for upstream in &sections.upstream {
        paths.extend(
            upstream.env.values().chain(upstream.headers.values()).flat_map(|text| named_files(text)),
        );
    }
    // A device or a pipe stores nothing, and programs need `/dev/null`.
    paths.retain(|path| !path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()));
    paths.iter().filter_map(|path| std::path::absolute(path).ok()).collect()
}
