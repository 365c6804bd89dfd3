//! The limit of open files. `cargo test` runs many tests in one process, and the usual 1024 are too few.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// More than all tests of one program need together.
const OPEN_FILES: u64 = 16_384;

/// Raises the soft limit, as far as the hard one allows.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = OPEN_FILES.min(maximum.unwrap_or(u64::MAX));
    if current.is_some_and(|current| current < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).unwrap();
    }
}
