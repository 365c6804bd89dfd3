//! CPU time and memory of a server on this machine, from /proc.

use anyhow::{Context as _, Result};

/// Clock ticks of /proc in a second; fixed on Linux.
const TICKS_PER_S: f64 = 100.0;

/// Resources that some processes have used.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Used {
    pub(crate) cpu_s: f64,
    pub(crate) memory_kb: u64,
}

/// Reads both for all `pids` together.
///
/// # Errors
/// One of them does not run.
pub(crate) fn used(pids: &[u32]) -> Result<Used> {
    let mut all = Used::default();
    for pid in pids {
        let read = |file: &str| {
            std::fs::read_to_string(format!("/proc/{pid}/{file}"))
                .with_context(|| format!("process {pid} does not run"))
        };
        let stat = read("stat")?;
        // The name in brackets may contain anything.
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let ticks = fields.iter().skip(11).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>();
        all.cpu_s += ticks / TICKS_PER_S;
        let status = read("status")?;
        let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        all.memory_kb += memory.and_then(|kb| kb.trim_end_matches("kB").trim().parse().ok()).unwrap_or(0);
    }
    Ok(all)
}

/// Memory of the kernel for its own objects, among them sockets.
pub(crate) fn kernel_memory_kb() -> u64 {
    let all = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let slab = all.lines().find_map(|line| line.strip_prefix("Slab:"));
    slab.and_then(|kb| kb.trim_end_matches("kB").trim().parse().ok()).unwrap_or(0)
}
