//! Finds the memory limit of the sidecar's container, and derives its budget.

use std::fs;

/// A container sees its own cgroup at the root of the hierarchy, in version 2 and in version 1.
const FILES: [&str; 2] = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];
/// Without a limit, version 2 says `max`, and version 1 a number above this one.
const UNLIMITED: u64 = 1 << 62;
/// What the process takes without any client.
const PROCESS_BYTES: u64 = 4 << 20;

/// The limit in bytes.
pub(super) fn read() -> Option<usize> {
    FILES.iter().find_map(|file| parse(&fs::read_to_string(file).ok()?))
}

fn parse(text: &str) -> Option<usize> {
    let bytes: u64 = text.trim().parse().ok()?;
    if bytes < UNLIMITED { bytes.try_into().ok() } else { None }
}

/// The budget in a container with this limit. A sixteenth is left for what the allocator wastes.
pub(super) fn budget_in(memory_limit: usize) -> u64 {
    let limit = memory_limit as u64;
    (limit - limit / 16).saturating_sub(PROCESS_BYTES).max(limit / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_have_a_way_to_say_that_there_is_no_limit() {
        assert_eq!(["134217728\n", "max\n", "9223372036854771712\n"].map(parse), [Some(128 << 20), None, None]);
    }

    #[test]
    fn the_budget_leaves_room_for_the_process() {
        assert_eq!([4, 32, 128, 1_024].map(|mib| budget_in(mib << 20) >> 20), [2, 26, 116, 956]);
    }
}
