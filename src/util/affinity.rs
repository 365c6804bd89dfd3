//! CPU affinity: pins each worker thread of a runtime to one CPU (`runtime.cpu_binding`).
//!
//! Threads and processes inherit the affinity of the thread that starts them. So code on a worker that starts
//! one, or that counts CPUs, must run in [`unpinned`]. The main thread is never pinned.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::runtime::Builder;

thread_local! {
    /// Set on pinned workers only.
    static PINNED: Cell<Option<Pinned>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct Pinned {
    own: CpuSet,
    /// All CPUs of the process.
    allowed: CpuSet,
}

/// Pins the workers of this runtime round robin to the CPUs that the calling thread may use. Its blocking
/// threads may use all of them.
///
/// # Errors
/// The kernel does not report the allowed CPUs.
pub(crate) fn pin_workers(runtime: &mut Builder) -> io::Result<()> {
    let allowed = sched_getaffinity(None)?;
    let cpus: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect();
    let workers = AtomicUsize::new(0);
    // This also runs for blocking threads, which a pinned worker may have started.
    runtime.on_thread_start(move || run_on(&allowed));
    // Only workers park, and each does so at its start, because there is no work yet.
    runtime.on_thread_park(move || {
        if PINNED.get().is_none() {
            let mut own = CpuSet::new();
            own.set(cpus[workers.fetch_add(1, Ordering::Relaxed) % cpus.len()]);
            run_on(&own);
            PINNED.set(Some(Pinned { own, allowed }));
        }
    });
    Ok(())
}

/// Runs `work` with all CPUs of the process allowed, even on a pinned worker.
pub(crate) fn unpinned<T>(work: impl FnOnce() -> T) -> T {
    let Some(Pinned { own, allowed }) = PINNED.get() else { return work() };
    run_on(&allowed);
    let result = work();
    run_on(&own);
    result
}

fn run_on(cpus: &CpuSet) {
    if let Err(error) = sched_setaffinity(None, cpus) {
        tracing::warn!(%error, ?cpus, "cannot set the CPU affinity of a thread (runtime.cpu_binding)");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cpus() -> u32 {
        sched_getaffinity(None).unwrap().count()
    }

    #[test]
    fn a_worker_has_one_cpu_but_blocking_threads_and_unpinned_work_have_all() {
        let mut builder = Builder::new_multi_thread();
        pin_workers(builder.worker_threads(1)).unwrap();
        let runtime = builder.build().unwrap();
        let seen = runtime.spawn(async {
            // The task may have arrived before the worker parked for the first time.
            while PINNED.get().is_none() {
                tokio::task::spawn_blocking(|| ()).await.unwrap();
            }
            (unpinned(cpus), cpus(), tokio::task::spawn_blocking(cpus).await.unwrap())
        });
        assert_eq!(runtime.block_on(seen).unwrap(), (cpus(), 1, cpus()));
    }
}
