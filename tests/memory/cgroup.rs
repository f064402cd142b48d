//! A memory cgroup of version 1 or 2, and the kernel's account of it.
//!
//! The files and rules are those of the kernel's `admin-guide/cgroup-v2.rst` and `admin-guide/cgroup-v1/memory.rst`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{self, Child, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, ensure};

/// Waits for the end of its input, and then removes the cgroup `$0`. Killed processes take a moment to leave it.
const REMOVE: &str = r#"read -r _; for _ in $(seq 300); do rmdir "$0" 2>/dev/null && exit; sleep 0.1; done; exit 1"#;
/// Moves itself into the cgroup `$0`.
const JOIN: &str = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;
/// Mounts the cgroup `$0` over the root of its hierarchy, `$1`.
const MOUNT: &str = r#"mount --bind "$0" "$1" && shift && exec "$@""#;

#[derive(Clone, Copy, Debug)]
enum Version {
    V1,
    V2,
}

impl Version {
    fn mount_point(self) -> &'static str {
        match self {
            Self::V1 => "/sys/fs/cgroup/memory",
            Self::V2 => "/sys/fs/cgroup",
        }
    }

    fn limit_file(self) -> &'static str {
        match self {
            Self::V1 => "memory.limit_in_bytes",
            Self::V2 => "memory.max",
        }
    }
}

/// The bytes of a cgroup that the kernel cannot reclaim. That leaves out the page cache.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// Anonymous and shared memory.
    pub(crate) program: usize,
    /// Stacks, page tables and the kernel's other objects.
    pub(crate) kernel: usize,
    /// The buffers of sockets.
    pub(crate) sockets: usize,
}

impl Usage {
    pub(crate) fn total(self) -> usize {
        self.program + self.kernel + self.sockets
    }
}

/// A cgroup with a memory limit and without swap.
pub(crate) struct Cgroup {
    version: Version,
    folder: String,
    limit: usize,
    /// Removes the cgroup once its input is closed, which also happens if the test is killed.
    remover: Child,
}

impl Cgroup {
    pub(crate) fn create(limit: usize) -> Result<Self> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let (version, parent) = find_parent()?;
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let folder = format!("{}/overlay-memory-{}-{number}", parent.display(), process::id());
        fs::create_dir(&folder).with_context(|| format!("creating the cgroup {folder}, which needs root"))?;

        // In a session of its own, the remover outlives a signal to the test's process group.
        let mut command = overlay_tests::programs::command("setsid");
        command.args(["sh", "-c", REMOVE, &folder]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let remover = command.spawn().inspect_err(|_| drop(fs::remove_dir(&folder))).context("starting setsid")?;
        let cgroup = Self { version, folder, limit, remover };
        cgroup.set_limits()?;
        Ok(cgroup)
    }

    fn set_limits(&self) -> Result<()> {
        self.write(self.version.limit_file(), self.limit)?;
        let (swap_file, swap_limit) = match self.version {
            Version::V1 => {
                // Version 1 counts sockets apart from the rest, and only if they have a limit of their own.
                self.write("memory.kmem.tcp.limit_in_bytes", self.limit)?;
                ("memory.memsw.limit_in_bytes", self.limit)
            }
            Version::V2 => ("memory.swap.max", 0),
        };
        // A kernel that does not account for swap lacks the file.
        if self.path(swap_file).exists() {
            self.write(swap_file, swap_limit)?;
        }
        Ok(())
    }

    /// A command that executes its further arguments in this cgroup. They have a session of their own, within which the
    /// priorities of their threads apply.
    pub(crate) fn joiner(&self) -> [&str; 5] {
        ["setsid", "sh", "-c", JOIN, &self.folder]
    }

    /// Like [`Self::joiner`]. As in a container, they see the cgroup as the root of the hierarchy.
    pub(crate) fn launcher(&self) -> Vec<&str> {
        let mount = ["unshare", "--cgroup", "--mount", "sh", "-c", MOUNT, &self.folder, self.version.mount_point()];
        [&self.joiner()[..], &mount].concat()
    }

    /// Checks that a process is in this cgroup, and finds the limit where a container has it.
    pub(crate) fn ensure_confines(&self, process: u32) -> Result<()> {
        let members = self.read("cgroup.procs")?;
        ensure!(members.lines().any(|member| member == process.to_string()), "{process} is not in {}", self.folder);
        let file = format!("/proc/{process}/root{}/{}", self.version.mount_point(), self.version.limit_file());
        let seen = fs::read_to_string(&file).context(file)?;
        ensure!(seen.trim() == self.limit.to_string(), "the program sees the limit {seen}");
        Ok(())
    }

    pub(crate) fn usage(&self) -> Result<Usage> {
        let stat = self.read("memory.stat")?;
        let shared = field(&stat, "shmem")?;
        Ok(match self.version {
            Version::V1 => Usage {
                program: field(&stat, "rss")? + shared,
                kernel: self.read("memory.kmem.usage_in_bytes")?.trim().parse()?,
                sockets: self.read("memory.kmem.tcp.usage_in_bytes")?.trim().parse()?,
            },
            Version::V2 => Usage {
                program: field(&stat, "anon")? + shared,
                kernel: field(&stat, "kernel").context("cgroup v2 needs Linux 5.18 or later here")?,
                sockets: field(&stat, "sock")?,
            },
        })
    }

    /// The number of processes that the kernel has killed for lack of memory.
    pub(crate) fn oom_kills(&self) -> Result<usize> {
        let file = match self.version {
            Version::V1 => "memory.oom_control",
            Version::V2 => "memory.events",
        };
        field(&self.read(file)?, "oom_kill")
    }

    fn path(&self, file: &str) -> PathBuf {
        Path::new(&self.folder).join(file)
    }

    fn read(&self, file: &str) -> Result<String> {
        fs::read_to_string(self.path(file)).with_context(|| format!("reading {file} of {}", self.folder))
    }

    fn write(&self, file: &str, bytes: usize) -> Result<()> {
        fs::write(self.path(file), bytes.to_string()).with_context(|| format!("writing {file} of {}", self.folder))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Waiting closes the remover's input.
        if !self.remover.wait().is_ok_and(|status| status.success()) {
            eprintln!("the cgroup {} cannot be removed", self.folder);
        }
    }
}

/// The version that has the memory controller, and the cgroup below which the test creates its own.
fn find_parent() -> Result<(Version, PathBuf)> {
    let memberships = fs::read_to_string("/proc/self/cgroup")?;
    // A line is ID:CONTROLLERS:PATH. That of version 2 names no controller.
    let path_with = |controller: &str| {
        let mut lines = memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let (_, path) = lines.find(|(controllers, _)| controllers.split(',').any(|name| name == controller))?;
        Some(path.trim_start_matches('/'))
    };
    if let Some(path) = path_with("memory") {
        let root = Path::new(Version::V1.mount_point());
        // In a container without a cgroup namespace, the path is the host's, and the root is the container's cgroup.
        let own = root.join(path);
        return Ok((Version::V1, if own.is_dir() { own } else { root.to_owned() }));
    }
    let root = Path::new(Version::V2.mount_point());
    let own = root.join(path_with("").context("this process is in no cgroup")?);
    Ok((Version::V2, nearest_with_memory_controller(&own, root)?))
}

/// In version 2, a cgroup has a memory limit only if its parent lists the controller in `cgroup.subtree_control`. No
/// cgroup with processes may do that, except for the machine's root. So the parent is usually an ancestor of `own`.
fn nearest_with_memory_controller(own: &Path, root: &Path) -> Result<PathBuf> {
    const CONTROL: &str = "cgroup.subtree_control";
    for folder in own.ancestors().take_while(|folder| folder.starts_with(root)) {
        let enabled = fs::read_to_string(folder.join(CONTROL)).unwrap_or_default();
        if enabled.split_whitespace().any(|controller| controller == "memory") {
            return Ok(folder.to_owned());
        }
    }
    let advice = "enabling the memory controller: in a container, first move all processes out of the root cgroup";
    fs::write(root.join(CONTROL), "+memory").context(advice)?;
    Ok(root.to_owned())
}

/// The number of a key in a file whose lines are `KEY NUMBER`.
fn field(text: &str, key: &str) -> Result<usize> {
    let value = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("the cgroup reports no {key}"))?.parse()?)
}

/// A machine has the memory controller in only one version, so these folders stand for a hierarchy of version 2.
#[test]
fn the_parent_in_version_2_is_the_nearest_cgroup_that_has_enabled_memory() -> Result<()> {
    let hierarchy = tempfile::tempdir()?;
    let root = hierarchy.path();
    let slice = root.join("system.slice");
    let own = slice.join("runner.service");
    fs::create_dir_all(&own)?;
    fs::write(own.join("cgroup.subtree_control"), "\n")?;
    fs::write(slice.join("cgroup.subtree_control"), "pids\n")?;
    assert_eq!(nearest_with_memory_controller(&own, root)?, root);
    assert_eq!(fs::read_to_string(root.join("cgroup.subtree_control"))?, "+memory");

    fs::write(slice.join("cgroup.subtree_control"), "memory pids\n")?;
    assert_eq!(nearest_with_memory_controller(&own, root)?, slice);
    Ok(())
}
