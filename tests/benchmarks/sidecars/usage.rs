//! What processes use and what the machine has left, as proc(5) tells it.

use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_tests::process::{cpu_time, proc_field};
use rustix::process::{Resource, getrlimit};

/// What a sidecar process is expected to take, with its page tables, sockets and session.
const PROCESS_KIB: u64 = 2 * 1_024;
/// The same for a session of the client library.
const CLIENT_KIB: u64 = 128;
/// Memory that is left to the daemons and the rest of the machine.
const SPARE_KIB: u64 = 1_024 * 1_024;
/// Descriptors that this process needs besides those of subscribers.
const SPARE_DESCRIPTORS: u64 = 256;

/// CPU time of each kind of program, and how often sidecars were woken.
pub(super) struct Activity {
    pub(super) sidecars: Duration,
    pub(super) daemons: Duration,
    pub(super) generator: Duration,
    pub(super) sidecar_wakeups: u64,
}

impl Activity {
    /// Sums since the start of the processes.
    pub(super) fn of(fleet: &crate::fleet::Fleet) -> Result<Self> {
        let sidecars = &fleet.sidecar_ids();
        let daemons = fleet.daemon_ids();
        let cpu = |processes: &[u32]| processes.iter().copied().map(cpu_time).sum::<Result<Duration>>();
        Ok(Self {
            generator: cpu_time(std::process::id())?,
            daemons: cpu(daemons)?,
            sidecars: cpu(sidecars)?,
            // Of the main thread, which is a sidecar's only one.
            sidecar_wakeups: sum(sidecars, "status", "voluntary_ctxt_switches:")?,
        })
    }

    pub(super) fn since(&self, before: &Self) -> Self {
        Self {
            sidecars: self.sidecars.saturating_sub(before.sidecars),
            daemons: self.daemons.saturating_sub(before.daemons),
            generator: self.generator.saturating_sub(before.generator),
            sidecar_wakeups: self.sidecar_wakeups.saturating_sub(before.sidecar_wakeups),
        }
    }
}

/// Sums in KiB. Private memory is the anonymous part of the resident set: the pages of the program's file are shared.
pub(super) struct Memory {
    pub(super) sidecars_private: u64,
    pub(super) sidecars_proportional: u64,
    pub(super) sidecars_resident: u64,
    /// Only root may read the proportional set size of a daemon.
    pub(super) daemons_private: u64,
}

impl Memory {
    pub(super) fn of(sidecars: &[u32], daemons: &[u32]) -> Result<Self> {
        Ok(Self {
            daemons_private: sum(daemons, "status", "RssAnon:")?,
            sidecars_private: sum(sidecars, "status", "RssAnon:")?,
            sidecars_resident: sum(sidecars, "status", "VmRSS:")?,
            sidecars_proportional: sum(sidecars, "smaps_rollup", "Pss:")?,
        })
    }
}

/// Fails unless the machine has memory for so many more sidecar processes and sessions of the client library.
pub(super) fn ensure_memory_for(processes: usize, clients: usize) -> Result<()> {
    let needed = processes as u64 * PROCESS_KIB + clients as u64 * CLIENT_KIB + SPARE_KIB;
    let available = proc_field("/proc/meminfo", "MemAvailable:")?;
    ensure!(
        needed <= available,
        "{processes} more processes and {clients} sessions need {} MiB, and {} MiB are available: lower --processes or --sidecars",
        needed / 1_024,
        available / 1_024
    );
    Ok(())
}

/// Fails unless this process may open a connection for each subscriber.
pub(super) fn ensure_descriptors_for(subscribers: usize) -> Result<()> {
    let needed = subscribers as u64 + SPARE_DESCRIPTORS;
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    ensure!(needed <= limit, "{subscribers} subscribers need {needed} open files, and `ulimit -Hn` allows {limit}");
    Ok(())
}

fn sum(processes: &[u32], file: &str, name: &str) -> Result<u64> {
    processes.iter().map(|process| proc_field(&format!("/proc/{process}/{file}"), name)).sum()
}
