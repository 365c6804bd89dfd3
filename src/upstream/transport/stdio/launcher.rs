//! The hidden sub-command that starts an upstream's process: it ties its end to that of the node, then
//! executes the command.
//!
//! `erlmcp-node upstream-exec PARENT -- program args`: the kernel kills this process when the thread that
//! started it ends, also by kill -9 of the node, and exec preserves that. A thread that lives as long as the
//! node must start it.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;

use rustix::process::{Signal, getppid, set_parent_process_death_signal};

/// The first argument that makes the node's program a launcher.
pub const LAUNCHER_COMMAND: &str = "upstream-exec";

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
    let (Some(parent), Some(dashes), Some(program)) = (parent, args.next(), args.next()) else {
        return Err("usage: PARENT -- program args".to_owned());
    };
    if dashes != "--" {
        return Err("usage: PARENT -- program args".to_owned());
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
