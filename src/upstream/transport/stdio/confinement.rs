//! Confinement of a program: Landlock closes the protected paths and all other processes to it.
//!
//! Landlock can only allow, and a rule on a directory covers everything below it. So a directory on the way
//! to a protected path gets no rule, and each of its other entries gets one. The program can therefore not
//! create, remove or rename entries in such a directory. Names stay visible everywhere, because interpreters
//! list the directory of their script.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use landlock::{
    ABI, Access as _, AccessFs, CompatLevel, Compatible as _, PathBeneath, Ruleset, RulesetAttr as _,
    RulesetCreatedAttr as _, RulesetError, Scope,
};
use rustix::fs::{FileType, Mode, OFlags, fstat, open};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

/// The oldest usable version of Landlock (Linux 5.19). The one before forbids every rename between two
/// directories, which package managers need.
const ABI_MIN: ABI = ABI::V2;
/// The version whose rights are restricted, as far as the kernel has them. It guards Unix sockets too.
const ABI_WANTED: ABI = ABI::V9;
/// Symbolic links that are followed in one path; the kernel has the same limit.
const LINKS_MAX: u32 = 40;
/// Capabilities that a program of root keeps. Others read processes or memory in spite of Landlock.
const CAPABILITIES_KEPT: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::SETUID)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::NET_BIND_SERVICE);
/// Directories in the home directory that `uvx` and `npx` create at their first run.
const HOME_DIRS: [&str; 3] = [".cache", ".local", ".npm"];

/// Whether this kernel can confine programs.
#[must_use]
pub fn has_landlock() -> bool {
    let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    required.handle_access(AccessFs::from_all(ABI_MIN)).and_then(Ruleset::create).is_ok()
}

/// Closes the memory, environment and open files of this process to the other processes of its user. It
/// needs no Landlock, and does not stop root.
pub fn hide_process() {
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        tracing::warn!(%error, "cannot hide the environment of this process from programs of upstreams");
    }
}

/// Confines this thread and everything that it executes. `protected` paths are absolute.
///
/// # Errors
/// The kernel has refused a step; the program must not run then.
pub(super) fn confine(protected: &[PathBuf]) -> Result<(), String> {
    let closed = Closed::of(protected);
    closed.prepare_home();
    restrict(&closed).map_err(|error| error.to_string())?;
    // Landlock has set `no_new_privs`, so no exec returns them.
    drop_capabilities().map_err(|error| format!("cannot drop capabilities: {error}"))
}

fn restrict(closed: &Closed) -> Result<(), RulesetError> {
    let all = AccessFs::from_all(ABI_WANTED) & !AccessFs::ReadDir;
    let mut rules = Ruleset::default().handle_access(all)?.scope(Scope::Signal)?.create()?;
    let inode = |path: &PathBuf| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    // A rule belongs to an inode: one on a hard link or a bind mount would open the original.
    let inodes: BTreeSet<_> = closed.targets.iter().chain(&closed.ancestors).filter_map(inode).collect();
    for path in closed.entries() {
        // An entry that has vanished, or that cannot be examined, stays closed.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let Ok(entry) = open(&path, flags, Mode::empty()) else { continue };
        let Ok(found) = fstat(&entry) else { continue };
        let access = match FileType::from_raw_mode(found.st_mode) {
            _ if inodes.contains(&(found.st_dev, found.st_ino)) => continue,
            // The rules of its target apply.
            FileType::Symlink => continue,
            FileType::Directory => all,
            _ => AccessFs::from_file(ABI_WANTED),
        };
        rules = rules.add_rule(PathBeneath::new(entry, access))?;
    }
    rules.restrict_self().map(drop)
}

fn drop_capabilities() -> rustix::io::Result<()> {
    let mut sets = capabilities(None)?;
    sets.effective &= CAPABILITIES_KEPT;
    sets.permitted &= CAPABILITIES_KEPT;
    sets.inheritable &= CAPABILITIES_KEPT;
    set_capabilities(None, sets)
}

/// The paths that get no rule, without symbolic links.
#[derive(Default)]
struct Closed {
    /// Protected, with everything below them.
    targets: BTreeSet<PathBuf>,
    /// Directories on the way to a target, or to a link that leads there.
    ancestors: BTreeSet<PathBuf>,
}

impl Closed {
    fn of(protected: &[PathBuf]) -> Closed {
        let mut closed = Closed::default();
        // The directory of a node may be a link from the data directory to another disk.
        let links = protected.iter().flat_map(|path| entries_of(path)).filter(|entry| entry.is_symlink());
        for path in protected.iter().cloned().chain(links) {
            let mut links_left = LINKS_MAX;
            let target = closed.follow(PathBuf::from("/"), &path, &mut links_left);
            closed.targets.insert(target);
        }
        closed
    }

    /// Resolves `path` from the directory `at` as the kernel does, and notes each directory on the way.
    fn follow(&mut self, mut at: PathBuf, path: &Path, links_left: &mut u32) -> PathBuf {
        for component in path.components() {
            match component {
                Component::RootDir => at = PathBuf::from("/"),
                Component::ParentDir => drop(at.pop()),
                Component::Normal(name) => {
                    self.ancestors.insert(at.clone());
                    at = match at.join(name).read_link() {
                        Ok(link) if *links_left > 0 => {
                            *links_left -= 1;
                            self.follow(at, &link, links_left)
                        }
                        _ => at.join(name),
                    };
                }
                Component::CurDir | Component::Prefix(_) => {}
            }
        }
        at
    }

    fn is_protected(&self, path: &Path) -> bool {
        self.targets.iter().any(|target| path.starts_with(target))
    }

    /// The siblings along each protected path; `/` if nothing is protected.
    fn entries(&self) -> impl Iterator<Item = PathBuf> {
        let all = self.ancestors.iter().flat_map(|dir| entries_of(dir)).chain([PathBuf::from("/")]);
        all.filter(|entry| !self.ancestors.contains(entry) && !self.is_protected(entry))
    }

    /// Creates [`HOME_DIRS`] if the program will not be able to.
    fn prepare_home(&self) {
        let home = std::env::var_os("HOME").and_then(|home| Path::new(&home).canonicalize().ok());
        if let Some(home) = home.filter(|home| self.ancestors.contains(home) && !self.is_protected(home)) {
            for name in HOME_DIRS {
                // It exists, or the program reports that it is missing.
                let _ = rustix::fs::mkdir(home.join(name), Mode::RWXU);
            }
        }
    }
}

fn entries_of(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}
