//! Small files beside the store, written so that a crash never leaves half of one.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::random;

/// Replaces the file `name` in `dir`. When this returns, the new content is on the disk.
///
/// # Errors
/// Those of the file system. The file then has its old content or the new one.
pub fn replace_file(dir: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    erlmcp_storage::write_durably(&dir.join(name), &dir.join(format!("{name}.new")), &[content])
        .map_err(io::Error::other)
}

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
