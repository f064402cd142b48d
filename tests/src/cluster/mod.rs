//! A Kubernetes cluster, like that of `kind` but without Docker and without a registry. The control plane and CoreDNS,
//! and for each node a kubelet, containerd and kube-proxy, run as processes in sandboxes of Linux namespaces.
//!
//! - [`Cluster`] starts and stops it and its nodes, and runs kubectl and helm in its network;
//! - [`node`] has the names and addresses of the nodes;
//! - [`record`] stores what was created, so that the next start can clean up after a crash;
//! - `kernel` loads the kernel module that Services need;
//! - [`sandbox`] creates the network, mounts, cgroup and kernel settings of a sandbox;
//! - [`boot`] starts the programs, as the first process of a sandbox;
//! - [`image`] builds container images of programs and loads them;
//! - [`footprint`] checks that nothing is left on the machine.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::kubectl::Kubectl;
use crate::process::Process;
use crate::programs::{self, Kubernetes, Parts};
use crate::wait::{self, Poll};

pub mod footprint;
pub mod world;
pub mod applications;
pub mod reloader;
pub mod release;
pub mod prometheus;
pub mod image;
pub mod node;
pub mod record;
mod kernel;
pub mod sandbox;
pub mod boot;
mod machines;

use image::Archive;
use node::Node;
use record::Record;

/// Socket of containerd, inside the sandbox.
const RUNTIME: &str = "/run/containerd/containerd.sock";
/// File that exists once the programs of a sandbox have started.
const READY: &str = "ready";

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    record: Record,
    programs: Kubernetes,
    admin: Kubectl,
    /// The process that holds the sandbox, if the cluster ends with this value.
    sandbox: Option<Process>,
}

impl Cluster {
    /// Starts a cluster of one node that ends when the value is dropped or the calling thread ends. Cleans up first after an
    /// earlier one of this name.
    ///
    /// # Errors
    /// A cluster of this name runs already, or the new one does not become ready.
    pub fn start(name: &str) -> Result<Self> {
        Self::start_with_nodes(name, 1)
    }

    /// [`Self::start`] with this many nodes.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_with_nodes(name: &str, nodes: u8) -> Result<Self> {
        let (record, arguments) = prepare(name, nodes)?;
        let log = record.folder().join("node.log");
        let process = Process::start("the node", Path::new("unshare"), &log, |command| {
            command.args(arguments);
        })?;
        let record = record.with_sandbox(process.id())?;
        Self::wait_until_ready(record, Some(process))
    }

    /// Starts a cluster of one node that outlives the caller.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn up(name: &str) -> Result<Self> {
        Self::up_with_nodes(name, 1)
    }

    /// [`Self::up`] with this many nodes.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn up_with_nodes(name: &str, nodes: u8) -> Result<Self> {
        let (record, arguments) = prepare(name, nodes)?;
        let log = fs::File::create(record.folder().join("node.log"))?;
        // In its own session, so that Ctrl-C in this terminal does not reach it.
        let mut command = programs::command("setsid");
        command.arg("unshare").args(arguments).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().context("starting setsid")?;
        let cluster = Self::wait_until_ready(record.with_sandbox(child.id())?, None)?;
        // Until now the caller owned it, so that the next start could have cleaned up after Ctrl-C.
        cluster.record.disown()?;
        Ok(cluster)
    }

    /// Finds the running cluster of this name.
    ///
    /// # Errors
    /// No such cluster runs.
    pub fn running(name: &str) -> Result<Self> {
        let record = Record::read(name)?.filter(Record::is_running);
        let record = record
            .with_context(|| format!("cluster {name} does not run: start it with tests/cluster --name {name} up"))?;
        Self::attach(record)
    }

    /// Stops the cluster of this name, if it runs, and removes everything of it.
    ///
    /// # Errors
    /// Something cannot be removed.
    pub fn down(name: &str) -> Result<()> {
        let _lock = record::lock(name)?;
        Record::read(name)?.map_or(Ok(()), |record| clean_up(&record))
    }

    fn attach(record: Record) -> Result<Self> {
        let programs = Kubernetes::find(Parts::Cluster)?;
        let folder = record.folder();
        let admin = Kubectl::inside(
            record.pid(),
            programs.program("kubectl"),
            folder.join("admin.kubeconfig"),
            folder.join("kubectl-cache"),
        );
        Ok(Self { record, programs, admin, sandbox: None })
    }

    fn wait_until_ready(record: Record, sandbox: Option<Process>) -> Result<Self> {
        let kept = record.clone();
        let ready = || {
            let mut cluster = Self::attach(record)?;
            cluster.sandbox = sandbox;
            let ready = cluster.folder().join(READY);
            wait::until("the cluster", || {
                if !cluster.record.is_running() {
                    bail!("the node ended:\n{}", cluster.log("node"));
                }
                Ok(if ready.exists() { Poll::Ready(()) } else { Poll::Pending(cluster.log("node")) })
            })?;
            let nodes = cluster.nodes();
            nodes.iter().filter(|node| !node.is_only()).try_for_each(|node| cluster.power_on(*node))?;
            nodes.iter().try_for_each(|node| cluster.wait_for_node(*node))?;
            Ok(cluster)
        };
        ready().map_err(|error: anyhow::Error| match clean_up(&kept) {
            Ok(()) => error,
            Err(left) => error.context(format!("it was not cleaned up: {left:#}")),
        })
    }

    /// kubectl as a cluster administrator.
    pub fn admin(&self) -> &Kubectl {
        &self.admin
    }

    /// Folder of all files of the cluster.
    pub fn folder(&self) -> &Path {
        self.record.folder()
    }

    /// Process id of the process that holds the sandbox.
    pub fn process(&self) -> u32 {
        self.record.pid()
    }

    /// The Kubernetes programs.
    pub fn programs(&self) -> &Kubernetes {
        &self.programs
    }

    /// The nodes.
    pub fn nodes(&self) -> Vec<Node> {
        self.record.nodes()
    }

    /// The node with this name.
    ///
    /// # Errors
    /// There is none.
    pub fn node(&self, name: &str) -> Result<Node> {
        let names = || self.nodes().into_iter().map(Node::name).collect::<Vec<_>>().join(", ");
        let found = self.nodes().into_iter().find(|node| node.name() == name);
        found.with_context(|| format!("there is no node {name:?}, only {}", names()))
    }

    /// The folder with the logs of a node's pods. It can be read also while the node is cut off or stopped.
    pub fn pod_logs(&self, node: Node) -> PathBuf {
        node.folder(self.folder()).join(sandbox::LOGS).join("pods")
    }

    /// The log of a part, such as `kube-apiserver`, `kubelet` or, with several nodes, `node-1/kubelet`.
    pub fn log(&self, part: &str) -> String {
        fs::read(self.folder().join(format!("{part}.log")))
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .unwrap_or_default()
    }

    /// A command in the network of the control plane, with the files of this machine. It reaches all pods, but Services
    /// only if there is one node.
    pub fn in_network(&self, program: &Path) -> Command {
        enter(self.record.pid(), &["--net"], program)
    }

    /// A command in the network and the mounts of a node, in the root folder.
    ///
    /// # Errors
    /// The node is stopped.
    pub fn in_node(&self, node: Node, program: &Path) -> Result<Command> {
        let holder = self.holder(node).with_context(|| format!("{} is stopped: mend it first", node.name()))?;
        Ok(enter(holder, &["--net", "--mount"], program))
    }

    /// Runs helm as a cluster administrator, without the configuration of the user.
    ///
    /// # Errors
    /// helm failed. The error contains its message.
    pub fn helm(&self, arguments: &[&str]) -> Result<String> {
        let output = self
            .in_network(&self.programs.program("helm"))
            .args(arguments)
            .env("HOME", self.folder())
            .env("KUBECONFIG", self.admin.kubeconfig())
            .output()
            .context("starting helm")?;
        if !output.status.success() {
            bail!("helm {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Builds an image of programs and loads it into every node under `name`.
    ///
    /// # Errors
    /// A program is missing, or containerd rejects the image.
    pub fn load(&self, name: &str, programs: &[PathBuf]) -> Result<()> {
        let archive = image::of(name, programs, "65532:65532", self.folder())?;
        self.import(&archive)?;
        fs::remove_file(&archive.path)?;
        Ok(())
    }

    /// Loads an image into every node.
    ///
    /// # Errors
    /// containerd rejects the image.
    pub fn import(&self, archive: &Archive) -> Result<()> {
        for node in self.nodes() {
            let output = self.in_node(node, Path::new("ctr"))?.args(archive.import_arguments()).output()?;
            if !output.status.success() {
                bail!("loading {}: {}", archive.path.display(), String::from_utf8_lossy(&output.stderr).trim());
            }
        }
        Ok(())
    }

    /// Loads the images of the daemon and the operator, with the names in the chart.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_ours(&self) -> Result<()> {
        self.load_ours_as(&image::registry_of(programs::repository())?)
    }

    /// [`Self::load_ours`] with names in another registry.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_ours_as(&self, registry: &str) -> Result<()> {
        let all = [programs::built("overlay-operator")?, programs::built("overlay-daemon")?];
        for (program, content) in [("overlay-operator", &all[..]), ("overlay-daemon", &all[1..])] {
            let name = format!("{registry}/{program}:{}", env!("CARGO_PKG_VERSION"));
            self.load(&name, content)?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(mut process) = self.sandbox.take()
            && let Err(error) = process.kill().and_then(|_| clean_up(&self.record))
        {
            eprintln!("the cluster was not cleaned up: {error:#}");
        }
    }
}

fn enter(process: u32, namespaces: &[&str], program: &Path) -> Command {
    let mut command = programs::command("nsenter");
    command.arg(format!("--target={process}")).args(namespaces).arg("--").arg(program);
    command
}

/// Creates the record of a new cluster, and the arguments of `unshare` that start it.
fn prepare(name: &str, nodes: u8) -> Result<(Record, Vec<OsString>)> {
    kernel::filter_bridges()?;
    let _lock = record::lock(name)?;
    if let Some(left) = Record::read(name)? {
        if left.is_being_made() || (left.is_running() && !left.is_abandoned()) {
            bail!("cluster {name} runs already: stop it with tests/cluster --name {name} down");
        }
        clean_up(&left)?;
    }
    let record = Record::new(name, nodes)?;
    let mut arguments: Vec<OsString> = sandbox::UNSHARE.iter().map(OsString::from).collect();
    arguments.extend([programs::built("cluster")?.into(), "boot".into()]);
    arguments.extend([record.folder().into(), record.cgroup().into(), nodes.to_string().into()]);
    Ok((record, arguments))
}

/// Kills the processes of a record, then removes its cgroup and folder.
fn clean_up(record: &Record) -> Result<()> {
    record.kill()?;
    wait::until("the sandbox to end", || {
        Ok(if record.is_alive() { Poll::Pending("alive".to_owned()) } else { Poll::Ready(()) })
    })?;
    sandbox::remove_cgroup(record.cgroup())?;
    record.forget()
}
