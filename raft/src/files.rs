//! Small files beside the store, written so that a crash never leaves half of one.

use std::io;
use std::path::Path;

/// Replaces the file `name` in `dir`. When this returns, the new content is on the disk.
///
/// # Errors
/// Those of the file system. The file then has its old content or the new one.
pub fn replace_file(dir: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    erlmcp_storage::write_durably(&dir.join(name), &dir.join(format!("{name}.new")), &[content])
        .map_err(io::Error::other)
}
