//! The operator's socket: a file in the node's data directory. Clients cannot use up its connections. It
//! needs the admin token, because the programs of upstreams run as the same user.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tokio::net::UnixListener;

/// Its file in the data directory of the node.
const FILE: &str = "admin.sock";
/// The longest path that the system takes for a socket.
const PATH_BYTES_MAX: usize = 107;

/// The socket's path in `node_dir`. A long one leads through the directory, which must stay open until the
/// path was used.
///
/// # Errors
/// The directory cannot be opened.
pub fn socket_path(node_dir: &Path) -> io::Result<(PathBuf, Option<File>)> {
    let path = node_dir.join(FILE);
    if path.as_os_str().len() <= PATH_BYTES_MAX {
        return Ok((path, None));
    }
    let dir = File::open(node_dir)?;
    Ok((format!("/proc/self/fd/{}/{FILE}", dir.as_raw_fd()).into(), Some(dir)))
}

/// Opens the socket in `node_dir`. It replaces a file that a killed node has left, so this process must hold
/// the lock of the directory.
///
/// # Errors
/// The file system does not allow it.
pub fn open_socket(node_dir: &Path) -> io::Result<UnixListener> {
    let path = node_dir.join(FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let (short, _dir) = socket_path(node_dir)?;
    let listener = UnixListener::bind(short)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}
