//! The global allocator: jemalloc(3), for Rust and for C. glibc's malloc keeps an arena per thread:
//! after a burst of 10,000 connections, it held five times the memory that the daemon used before.
//!
//! `build.rs` sets after how many seconds free memory returns to the system. Memory locked
//! by `confine` (amnesia on a machine with swap) never returns, because the kernel does not reclaim
//! single locked pages.
//!
//! Without the feature `jemalloc`, the daemon uses the system's allocator. That saves a first build a tenth of its time.
//! The ThreadSanitizer needs it too, since it does not see jemalloc's locks and would report reused memory as a race.

use overlay_process::budget::Allocator;

/// The allocator that `main.rs` chooses, for the sidecar's budget.
#[cfg(feature = "jemalloc")]
pub const OF_PROGRAM: Allocator = Allocator::Returning { start: || start_background_thread().is_ok(), allocated };
/// The allocator that `main.rs` chooses, for the sidecar's budget.
#[cfg(not(feature = "jemalloc"))]
pub const OF_PROGRAM: Allocator = Allocator::Keeping;

#[cfg(feature = "jemalloc")]
fn allocated() -> Option<u64> {
    // jemalloc updates its statistics only for a new epoch.
    tikv_jemalloc_ctl::epoch::advance().ok()?;
    Some(tikv_jemalloc_ctl::stats::allocated::read().ok()? as u64)
}

/// Starts jemalloc's background thread, which returns free memory even while the daemon allocates
/// nothing. Call this after `confine::apply`: threads that exist before it are not confined.
///
/// # Errors
/// The system cannot start a thread.
pub fn start_background_thread() -> Result<(), String> {
    #[cfg(feature = "jemalloc")]
    tikv_jemalloc_ctl::background_thread::write(true).map_err(|error| error.to_string())?;
    Ok(())
}

/// Keeps the kernel from giving this process transparent huge pages. Call it before any thread starts.
///
/// Many distributions use them wherever 2 MiB fit. Each thread's stack and each sparse part of the heap then take that much,
/// and a sidecar of 32Mi loses a third of its memory. Child processes would inherit this, so it is for commands without any.
///
/// jemalloc maps its metadata before `main`, and its setting `thp:never` leaves that out. Only a new start gives those huge
/// pages back. So a process that has some executes its program again, which keeps the refusal (`PR_SET_THP_DISABLE`(2const)).
pub fn refuse_huge_pages() {
    #[cfg(target_os = "linux")]
    {
        use std::env;
        use std::os::unix::process::CommandExt;

        use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

        // Sandboxes such as gVisor may lack the call.
        let was_allowed = transparent_huge_pages_are_disabled() == Ok(false);
        let is_refused = disable_transparent_huge_pages(true).is_ok();
        if was_allowed
            && is_refused
            && has_huge_pages()
            && let Ok(program) = env::current_exe()
        {
            let mut arguments = env::args_os();
            let name = arguments.next().unwrap_or_default();
            // If that fails, the process goes on with its huge pages.
            let _error = std::process::Command::new(program).arg0(name).args(arguments).exec();
        }
    }
}

#[cfg(target_os = "linux")]
fn has_huge_pages() -> bool {
    let memory = std::fs::read_to_string("/proc/self/smaps_rollup").unwrap_or_default();
    memory.lines().filter_map(|line| line.strip_prefix("AnonHugePages:")).any(|size| size.trim() != "0 kB")
}
