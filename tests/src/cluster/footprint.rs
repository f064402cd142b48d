//! Everything that a cluster could leave on a machine: namespaces, cgroups, mounts, network devices and kernel
//! settings. It must be the same before and after. Units of systemd are not compared.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::programs;
use crate::wait::{self, Poll};

/// Settings that change all the time.
const RESTLESS: &[&str] = &[
    "/proc/sys/fs/",
    "/proc/sys/kernel/random/",
    "/proc/sys/kernel/ns_last_pid",
    "/proc/sys/kernel/pty/",
    "/proc/sys/net/netfilter/nf_conntrack_count",
];

/// The state of the machine, one line for each fact.
#[derive(Clone, Debug)]
pub struct Footprint {
    facts: BTreeSet<String>,
}

impl Footprint {
    /// Reads the current state.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn take() -> Result<Self> {
        // The kernel loads the modules of this table when it is first read, and keeps them.
        let _ = programs::command("iptables").args(["--table", "nat", "--list", "--numeric"]).output();
        // This module stays too, with its settings. If it cannot be loaded, the start of the cluster says so.
        let _ = super::kernel::filter_bridges();
        let mut facts = BTreeSet::new();
        for mount in fs::read_to_string("/proc/self/mountinfo")?.lines() {
            // Field 5: mount point.
            facts.insert(format!("mount {}", mount.split(' ').nth(4).unwrap_or(mount)));
        }
        for device in fs::read_dir("/sys/class/net")? {
            facts.insert(format!("network device {}", device?.file_name().to_string_lossy()));
        }
        for process in fs::read_dir("/proc")? {
            let path = process?.path();
            for kind in ["net", "pid"] {
                // The process may have ended, and kernel threads have no namespaces.
                if let Ok(namespace) = fs::read_link(path.join("ns").join(kind)) {
                    facts.insert(format!("namespace {}", namespace.display()));
                }
            }
        }
        walk(Path::new("/sys/fs/cgroup"), &mut |path, folder| {
            let systemds = [".slice", ".scope", ".service"].iter().any(|unit| path.to_string_lossy().contains(unit));
            // Cgroups with processes belong to others: a process of a cluster shows by its namespaces.
            if folder && !systemds && fs::read_to_string(path.join("cgroup.procs")).unwrap_or_default().is_empty() {
                facts.insert(format!("cgroup {}", path.display()));
            }
        });
        walk(Path::new("/proc/sys"), &mut |path, folder| {
            let text = path.to_string_lossy();
            if !folder && !RESTLESS.iter().any(|prefix| text.starts_with(prefix)) {
                // Some settings cannot be read.
                let value = fs::read(path).unwrap_or_default();
                facts.insert(format!("setting {text} = {}", String::from_utf8_lossy(&value).trim()));
            }
        });
        Ok(Self { facts })
    }

    /// Waits until the machine has no fact that was not there before. The kernel removes the namespaces of ended
    /// processes with a delay.
    ///
    /// # Errors
    /// Something is left. The error lists it.
    pub fn wait_for_return(&self) -> Result<()> {
        wait::until("the cluster to leave nothing behind", || {
            let now = Self::take()?;
            let left: Vec<&str> = now.facts.difference(&self.facts).map(String::as_str).collect();
            Ok(if left.is_empty() { Poll::Ready(()) } else { Poll::Pending(left.join("\n")) })
        })
    }
}

fn walk(path: &Path, visit: &mut impl FnMut(&Path, bool)) {
    let Ok(entries) = fs::read_dir(path) else { return };
    let mut children: Vec<(PathBuf, bool)> = Vec::new();
    for entry in entries.flatten() {
        if let Ok(kind) = entry.file_type() {
            children.push((entry.path(), kind.is_dir()));
        }
    }
    for (child, folder) in children {
        visit(&child, folder);
        if folder {
            walk(&child, visit);
        }
    }
}
