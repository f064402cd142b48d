//! Finds the memory limit of the sidecar's container.

use std::fs;

/// A container sees its own cgroup at the root of the hierarchy, in version 2 and in version 1.
const FILES: [&str; 2] = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];

/// The limit in bytes. Without one, version 2 says `max`, and version 1 a number far beyond any memory.
pub(super) fn read() -> Option<usize> {
    FILES.iter().find_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok())
}
