//! The record of a cluster: its folder, cgroup and processes. It is written before they are created, so that the
//! next start can clean up after a crash.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::node::Node;

/// A cluster, as `record.json` in its folder describes it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    folder: PathBuf,
    cgroup: String,
    /// The number of nodes.
    #[serde(default = "one")]
    nodes: u8,
    /// The process `unshare`, which holds the sandbox from outside.
    sandbox: Option<Instance>,
    /// The first process of the sandbox. All others end with it.
    init: Option<Instance>,
    /// The test that owns the cluster. `tests/cluster up` leaves it without an owner.
    owner: Option<Instance>,
}

const fn one() -> u8 {
    1
}

/// A process, identified by its start time too, since process ids are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Instance {
    pid: u32,
    /// Clock ticks from boot to its start: field 22 of `/proc/PID/stat` (proc(5)).
    started: u64,
}

impl Instance {
    fn of(pid: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // Field 2, the program name in parentheses, may contain spaces.
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let gone = matches!(fields.first(), Some(&"Z" | &"X"));
        let started = fields.get(22 - 3)?.parse().ok()?;
        (!gone).then_some(Self { pid, started })
    }

    fn is_alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }
}

impl Record {
    /// Creates the folder and the record of a new cluster.
    pub(super) fn new(name: &str, nodes: u8) -> Result<Self> {
        let folder = folder(name)?;
        fs::create_dir_all(&folder).with_context(|| format!("creating {}", folder.display()))?;
        let record = Self {
            folder,
            cgroup: format!("overlay-cluster-{name}"),
            nodes,
            sandbox: None,
            init: None,
            owner: Instance::of(std::process::id()),
        };
        record.write()?;
        Ok(record)
    }

    /// Removes the owner, so that the cluster outlives it.
    pub(super) fn disown(&self) -> Result<()> {
        Self { owner: None, ..self.clone() }.write()
    }

    /// Adds the process that holds the sandbox.
    pub(super) fn with_sandbox(mut self, pid: u32) -> Result<Self> {
        self.sandbox = Instance::of(pid);
        self.write()?;
        self.init = crate::wait::until("the sandbox's first process", || {
            Instance::of(pid).context("the sandbox ended at once: are you root?")?;
            let first = children(pid).pop().and_then(Instance::of);
            Ok(first.map_or(crate::wait::Poll::Pending(String::new()), |init| crate::wait::Poll::Ready(Some(init))))
        })?;
        self.write()?;
        Ok(self)
    }

    /// Reads the record of this name, if there is one.
    pub(super) fn read(name: &str) -> Result<Option<Self>> {
        let folder = folder(name)?;
        if !folder.exists() {
            return Ok(None);
        }
        let text = fs::read(folder.join(FILE)).unwrap_or_default();
        // The record was not complete: nothing had been started yet.
        let cgroup = format!("overlay-cluster-{name}");
        let unfinished = Self { folder, cgroup, nodes: 1, sandbox: None, init: None, owner: None };
        Ok(Some(serde_json::from_slice(&text).unwrap_or(unfinished)))
    }

    fn write(&self) -> Result<()> {
        let path = self.folder.join(FILE);
        let partial = self.folder.join("record.partial");
        fs::write(&partial, serde_json::to_vec_pretty(self)?)?;
        fs::rename(partial, path)?;
        Ok(())
    }

    /// Whether one of its processes runs.
    pub(super) fn is_alive(&self) -> bool {
        [self.sandbox, self.init].into_iter().flatten().any(Instance::is_alive)
    }

    /// Whether another process is starting it.
    pub(super) fn is_being_made(&self) -> bool {
        self.init.is_none() && self.owner.is_some_and(Instance::is_alive)
    }

    /// Whether all of its processes run.
    pub(super) fn is_running(&self) -> bool {
        [self.sandbox, self.init].into_iter().all(|instance| instance.is_some_and(Instance::is_alive))
    }

    /// Whether the test that owned it has ended.
    pub(super) fn is_abandoned(&self) -> bool {
        self.owner.is_some_and(|owner| !owner.is_alive())
    }

    pub(super) fn kill(&self) -> Result<()> {
        for instance in [self.init, self.sandbox].into_iter().flatten().filter(|instance| instance.is_alive()) {
            if let Some(pid) = i32::try_from(instance.pid).ok().and_then(Pid::from_raw) {
                // It may have ended by now.
                let _ = kill_process(pid, Signal::KILL);
            }
        }
        Ok(())
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn cgroup(&self) -> &str {
        &self.cgroup
    }

    /// Process id of the process that holds the sandbox.
    pub(super) fn pid(&self) -> u32 {
        self.sandbox.map_or(0, |sandbox| sandbox.pid)
    }

    /// Process id of the first process of the sandbox.
    pub(super) fn init(&self) -> u32 {
        self.init.map_or(0, |init| init.pid)
    }

    pub(super) fn nodes(&self) -> Vec<Node> {
        Node::all(self.nodes)
    }

    /// Removes the folder with the record, as the last step of cleaning up.
    pub(super) fn forget(&self) -> Result<()> {
        if !self.folder.exists() {
            return Ok(());
        }
        fs::remove_dir_all(&self.folder).with_context(|| format!("removing {}", self.folder.display()))
    }
}

const FILE: &str = "record.json";

/// The children of a process with one thread. None if it has ended.
pub(super) fn children(pid: u32) -> Vec<u32> {
    let text = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    text.split_whitespace().filter_map(|child| child.parse().ok()).collect()
}

/// Locks the cluster of this name while it is started or removed.
pub(super) fn lock(name: &str) -> Result<fs::File> {
    let path = folder(name)?.with_extension("lock");
    fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
    let file = fs::File::create(&path).with_context(|| format!("creating {}", path.display()))?;
    file.lock()?;
    Ok(file)
}

/// `${XDG_CACHE_HOME:-~/.cache}/overlay-tests/clusters/NAME`, which is on disk: images are large.
fn folder(name: &str) -> Result<PathBuf> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-') {
        bail!("the name of a cluster has lowercase letters, digits and '-', unlike {name:?}");
    }
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache")));
    Ok(cache.context("HOME is not set")?.join("overlay-tests/clusters").join(name))
}
