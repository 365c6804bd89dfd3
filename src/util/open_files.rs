//! Open files: the limit of this process, raised at the start as far as the system allows.
//!
//! Each client uses one file descriptor, so this limit rather than memory bounds most nodes.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Files for which the kernel's table is sized at the start. Each takes 8 bytes of its memory.
const TABLE_FILES_MAX: u64 = 65_536;

/// The limit on open files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFiles {
    /// Limit that holds now.
    pub soft: u64,
    /// Limit to which it may be raised.
    pub hard: u64,
}

impl OpenFiles {
    /// Reads the limit; "unlimited" reads as the largest number.
    #[must_use]
    pub fn read() -> Self {
        let limit = getrlimit(Resource::Nofile);
        OpenFiles { soft: limit.current.unwrap_or(u64::MAX), hard: limit.maximum.unwrap_or(u64::MAX) }
    }

    /// The limit that [`OpenFiles::raise`] would reach with `wanted`; 0 means as many as allowed. Never
    /// lowers the current limit.
    #[must_use]
    pub fn reachable(&self, wanted: u64) -> u64 {
        let aim = if wanted == 0 { self.hard } else { wanted.min(self.hard) };
        aim.max(self.soft)
    }

    /// Clients that fit beside `reserve` files of our own.
    #[must_use]
    pub fn connections(&self, wanted: u64, reserve: u64) -> u64 {
        self.reachable(wanted).saturating_sub(reserve)
    }

    /// Raises the soft limit as far as `wanted` and the system allow, and returns the result.
    ///
    /// # Errors
    /// Error of the system when it refuses; the old limit holds on.
    pub fn raise(wanted: u64) -> std::io::Result<Self> {
        let found = Self::read();
        let aim = found.reachable(wanted);
        if aim > found.soft {
            let maximum = getrlimit(Resource::Nofile).maximum;
            setrlimit(Resource::Nofile, Rlimit { current: Some(aim), maximum })?;
        }
        let raised = Self::read();
        grow_table(raised.soft.min(TABLE_FILES_MAX));
        Ok(raised)
    }
}

/// Sizes the kernel's table of open files for `files`. Linux doubles it on demand (`expand_fdtable`), and
/// each time all threads that open a file wait about 10 ms.
fn grow_table(files: u64) {
    if let Ok(last) = i32::try_from(files.saturating_sub(1)) {
        // If this fails, the table still grows on demand.
        drop(rustix::io::fcntl_dupfd_cloexec(std::io::stderr(), last));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: OpenFiles = OpenFiles { soft: 1024, hard: 20_000 };

    #[test]
    fn zero_reaches_for_all_and_a_number_no_further_than_allowed() {
        assert_eq!(FILES.reachable(0), 20_000);
        assert_eq!(FILES.reachable(4096), 4096);
        assert_eq!(FILES.reachable(1_000_000), 20_000);
        assert_eq!(FILES.reachable(10), 1024, "what holds is never lowered");
    }

    #[test]
    fn connections_are_what_the_reserve_leaves() {
        assert_eq!(FILES.connections(0, 512), 19_488);
        assert_eq!(OpenFiles { soft: 64, hard: 64 }.connections(0, 512), 0);
    }

    #[test]
    fn raising_leaves_at_least_what_was_there() {
        let before = OpenFiles::read();
        let after = OpenFiles::raise(before.soft).unwrap();
        assert_eq!(after.soft, before.soft);
    }

    #[test]
    fn the_table_of_files_need_not_grow_while_clients_arrive() {
        let limit = OpenFiles::raise(1).unwrap().soft;
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).unwrap();
        assert!(size.trim().parse::<u64>().unwrap() >= limit.min(TABLE_FILES_MAX), "{size} of {limit}");
    }
}
