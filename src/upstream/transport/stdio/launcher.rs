//! The hidden sub-command that starts an upstream's process: it ties its end to that of the node, confines
//! it, then executes the command.
//!
//! `erlmcp-node upstream-exec PARENT [PROTECTED...] -- program args`: the kernel kills this process when the
//! thread that started it ends, also by kill -9 of the node, and exec preserves that. A thread that lives as
//! long as the node must start it. Without protected paths the program is not confined.

use std::ffi::OsString;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use rustix::process::{Signal, getppid, set_parent_process_death_signal};

use super::confinement::confine;

/// The first argument that makes the node's program a launcher.
pub const LAUNCHER_COMMAND: &str = "upstream-exec";
/// The program of the process that opens it.
const RUNNING_PROGRAM: &str = "/proc/self/exe";

/// A path to the running program, which stays valid after its file was replaced.
///
/// # Errors
/// The system does not know the path.
pub fn own_program() -> io::Result<OsString> {
    let (path, inode) = (std::env::current_exe(), |path: &Path| path.metadata().ok().map(|file| file.ino()));
    let named = path.as_deref().ok().and_then(inode);
    // Under valgrind the running program is valgrind itself.
    if inode(Path::new(RUNNING_PROGRAM)).is_some_and(|running| named.is_none_or(|named| named == running)) {
        return Ok(RUNNING_PROGRAM.into());
    }
    path.map(PathBuf::into_os_string)
}

/// Becomes the command; `args` are those after [`LAUNCHER_COMMAND`]. Returns only if that failed, with one
/// line for stderr.
///
/// Call it first thing in `main`, before any thread is started.
#[must_use]
pub fn launcher_main(args: impl Iterator<Item = OsString>) -> String {
    match become_command(args) {
        Ok(never) => match never {},
        Err(reason) => format!("{LAUNCHER_COMMAND}: {reason}"),
    }
}

fn become_command(mut args: impl Iterator<Item = OsString>) -> Result<std::convert::Infallible, String> {
    let parent = args.next().and_then(|arg| arg.to_str()?.parse::<i32>().ok());
    let protected: Vec<PathBuf> = args.by_ref().take_while(|arg| arg != "--").map(PathBuf::from).collect();
    let (Some(parent), Some(program)) = (parent, args.next()) else {
        return Err("usage: PARENT [PROTECTED...] -- program args".to_owned());
    };
    if !protected.is_empty() {
        confine(&protected).map_err(|reason| format!("cannot confine the program: {reason}"))?;
    }
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(|error| tie_failed(error.into()))?;
    // The node may have ended before the line above; then the kernel would never kill this process.
    if getppid().map(|pid| pid.as_raw_nonzero().get()) != Some(parent) {
        return Err("the node has ended".to_owned());
    }
    let error = std::process::Command::new(&program).args(args).exec();
    Err(format!("cannot start {}: {error}", program.display()))
}

fn tie_failed(error: io::Error) -> String {
    format!("cannot tie the process to the node: {error}")
}
