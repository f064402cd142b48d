//! The memory cgroup of this process, in version 1 or 2.
//!
//! The files are those of the kernel's `admin-guide/cgroup-v2.rst` and `admin-guide/cgroup-v1/memory.rst`.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// Without a limit, version 2 says `max`, and version 1 a number above this one.
const UNLIMITED: u64 = 1 << 62;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

impl Version {
    fn limit_file(self) -> &'static str {
        match self {
            Self::V1 => "memory.limit_in_bytes",
            Self::V2 => "memory.max",
        }
    }

    /// The folder of its hierarchy within `/sys/fs/cgroup`.
    fn root(self, mount_point: &Path) -> PathBuf {
        match self {
            Self::V1 => mount_point.join("memory"),
            Self::V2 => mount_point.to_owned(),
        }
    }

    /// The path of a process's cgroup. Each line of `memberships` is `ID:CONTROLLERS:PATH`.
    fn path(self, memberships: &str) -> Option<&Path> {
        let controller = if self == Self::V1 { "memory" } else { "" };
        let mut lines = memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let (_, path) = lines.find(|(controllers, _)| controllers.split(',').any(|name| name == controller))?;
        Some(Path::new(path.trim_start_matches('/')))
    }
}

/// What the kernel holds for the processes of a cgroup, without the page cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KernelMemory {
    /// The buffers of sockets.
    pub(super) sockets: u64,
    /// Stacks, page tables and the kernel's other objects.
    pub(super) objects: u64,
}

/// A memory cgroup, and those of its ancestors that the process can see.
#[derive(Debug)]
pub(super) struct Cgroup {
    version: Version,
    root: PathBuf,
    own: PathBuf,
}

impl Cgroup {
    /// The cgroup of this process. None if the system shows no memory controller.
    pub(super) fn of_this_process() -> Option<Self> {
        let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::find(Path::new("/sys/fs/cgroup"), &memberships, std::process::id())
    }

    fn find(mount_point: &Path, memberships: &str, process: u32) -> Option<Self> {
        let in_version = |version: Version| {
            let root = version.root(mount_point);
            let own = version.path(memberships).and_then(|path| find_folder(&root, path, process));
            Self { version, own: own.unwrap_or_else(|| root.clone()), root }
        };
        let has_controller = |cgroup: &Self| cgroup.limit_files().any(|file| file.exists());
        [Version::V2, Version::V1].into_iter().map(in_version).find(has_controller)
    }

    fn limit_files(&self) -> impl Iterator<Item = PathBuf> {
        let visible = self.own.ancestors().take_while(|folder| folder.starts_with(&self.root));
        visible.map(|folder| folder.join(self.version.limit_file()))
    }

    /// The lowest limit of the cgroup and its ancestors, in bytes.
    pub(super) fn limit(&self) -> io::Result<Option<u64>> {
        let mut limits = Vec::new();
        for file in self.limit_files() {
            limits.extend(number(&read_if_present(&file)?));
        }
        // Only version 1 tells the limits of ancestors that a container can't see.
        if self.version == Version::V1 {
            limits.extend(field(&self.read("memory.stat")?, "hierarchical_memory_limit"));
        }
        Ok(limits.into_iter().filter(|bytes| *bytes < UNLIMITED).min())
    }

    /// Whether the cgroup has a single process.
    pub(super) fn has_one_process(&self) -> io::Result<bool> {
        Ok(self.read("cgroup.procs")?.lines().count() == 1)
    }

    pub(super) fn kernel_memory(&self) -> io::Result<KernelMemory> {
        if self.version == Version::V1 {
            // Version 1 counts sockets apart, and only if they have a limit of their own.
            let sockets = number(&self.read("memory.kmem.tcp.usage_in_bytes")?).unwrap_or(0);
            let objects = number(&self.read("memory.kmem.usage_in_bytes")?).unwrap_or(0);
            return Ok(KernelMemory { sockets, objects });
        }
        let stat = self.read("memory.stat")?;
        // Linux has the sum `kernel` since 5.18.
        let sum_of_parts = || ["kernel_stack", "pagetables", "slab"].iter().filter_map(|key| field(&stat, key)).sum();
        let objects = field(&stat, "kernel").unwrap_or_else(sum_of_parts);
        Ok(KernelMemory { sockets: field(&stat, "sock").unwrap_or(0), objects })
    }

    fn read(&self, file: &str) -> io::Result<String> {
        read_if_present(&self.own.join(file))
    }
}

/// The folder below `root` that lists the process. A container without a cgroup namespace gets the host's `path`, but sees
/// only its own part of the hierarchy. So the folder is named by some end of that path.
fn find_folder(root: &Path, path: &Path, process: u32) -> Option<PathBuf> {
    let process = process.to_string();
    let mut ends = (0..path.iter().count()).map(|skipped| root.join(path.iter().skip(skipped).collect::<PathBuf>()));
    ends.find(|folder| {
        let members = fs::read_to_string(folder.join("cgroup.procs")).unwrap_or_default();
        members.lines().any(|member| member == process)
    })
}

/// An absent file counts as empty. Any other error, such as a lack of descriptors, must not look like "no limit".
pub(super) fn read_if_present(file: &Path) -> io::Result<String> {
    match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        result => result,
    }
}

fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

/// The number of a key in a file whose lines are `KEY NUMBER`.
fn field(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| number(line.strip_prefix(key)?.strip_prefix(' ')?))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const PROCESS: u32 = 7;
    const NO_LIMIT: &str = "9223372036854771712\n";

    /// A machine has the memory controller in only one version, so folders stand for the hierarchies.
    fn hierarchy(files: &[(&str, &str)]) -> TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        root
    }

    fn limit(memberships: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = hierarchy(files);
        Cgroup::find(root.path(), memberships, PROCESS)?.limit().unwrap()
    }

    #[test]
    fn a_container_has_its_limit_at_the_root() {
        assert_eq!(limit("0::/\n", &[("memory.max", "100\n")]), Some(100));
        assert_eq!(limit("0::/\n", &[("memory.max", "max\n")]), None);
        let host_path = "4:memory:/kubepods/pod/container\n0::/\n";
        assert_eq!(limit(host_path, &[("memory/memory.limit_in_bytes", "100\n")]), Some(100));
        assert_eq!(limit(host_path, &[("memory/memory.limit_in_bytes", NO_LIMIT)]), None);
        assert_eq!(limit("", &[]), None);
    }

    #[test]
    fn a_service_has_the_lowest_limit_of_its_cgroup_and_the_ancestors() {
        for (slice, service, expected) in [("max", "100", 100), ("50", "100", 50), ("50", "max", 50)] {
            let files = [
                ("a.slice/memory.max", slice),
                ("a.slice/b.service/memory.max", service),
                ("a.slice/b.service/cgroup.procs", "7\n"),
                ("a.slice/c.service/memory.max", "1"),
            ];
            assert_eq!(limit("0::/a.slice/b.service\n", &files), Some(expected));
            assert_eq!(limit("0::/docker/id/a.slice/b.service\n", &files), Some(expected));
        }
    }

    #[test]
    fn a_folder_with_the_same_name_and_other_processes_is_not_ours() {
        let files = [("memory.max", "100"), ("a/memory.max", "1"), ("a/cgroup.procs", "77\n")];
        assert_eq!(limit("0::/host/a\n", &files), Some(100));
    }

    #[test]
    fn version_1_tells_the_limit_of_a_hidden_ancestor() {
        let stat = "rss 1\nhierarchical_memory_limit 50\n";
        let files = [("memory/memory.limit_in_bytes", NO_LIMIT), ("memory/memory.stat", stat)];
        assert_eq!(limit("4:memory:/\n", &files), Some(50));
    }

    #[test]
    fn the_memory_of_the_kernel_leaves_out_the_page_cache() {
        let before_5_18 = "anon 900\nfile 9000\nkernel_stack 1\npagetables 2\nsock 20\nslab_reclaimable 3\nslab 7\n";
        let since_5_18 = "anon 900\nfile 9000\nkernel 10\nkernel_stack 1\nsock 20\n";
        let version_1 = [
            ("memory/memory.limit_in_bytes", "100"),
            ("memory/memory.kmem.usage_in_bytes", "10\n"),
            ("memory/memory.kmem.tcp.usage_in_bytes", "20\n"),
        ];
        let version_2 = |stat| hierarchy(&[("memory.max", "100"), ("memory.stat", stat)]);
        for root in [version_2(before_5_18), version_2(since_5_18), hierarchy(&version_1)] {
            let cgroup = Cgroup::find(root.path(), "", PROCESS).unwrap();
            assert_eq!(cgroup.kernel_memory().unwrap(), KernelMemory { sockets: 20, objects: 10 });
        }
    }
}
