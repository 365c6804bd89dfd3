//! Files for secrets: only their owner can read them, and they are never replaced.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::random;

/// Creates a file with `line` that only its owner can read. Returns false and changes nothing if the file
/// exists: of several processes that try at once, exactly one succeeds.
///
/// # Errors
/// Those of the file system.
pub fn create_private_file(path: &Path, line: &str) -> io::Result<bool> {
    let draft = path.with_added_extension(random::hex::<4>());
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
    let written = writeln!(file, "{line}").and_then(|()| file.sync_all());
    // Unlike a rename, a link never replaces a file.
    let linked = written.and_then(|()| fs::hard_link(&draft, path));
    fs::remove_file(&draft)?;
    match linked {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        linked => linked.map(|()| true),
    }
}
