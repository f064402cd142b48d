//! A Kubernetes cluster of one node, like that of `kind` but without Docker and without a registry. The control
//! plane, a kubelet, containerd, kube-proxy and CoreDNS run as processes in a sandbox of Linux namespaces.
//!
//! - [`Cluster`] starts and stops it, and runs kubectl and helm in its network;
//! - [`record`] stores what was created, so that the next start can clean up after a crash;
//! - [`sandbox`] creates the network, mounts, cgroup and kernel settings of the node;
//! - [`node`] starts the programs, as the first process of the sandbox;
//! - [`image`] builds container images of programs and loads them;
//! - [`footprint`] checks that nothing is left on the machine.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::kubectl::Kubectl;
use crate::process::Process;
use crate::programs::{self, Kubernetes};
use crate::wait::{self, Poll};

pub mod footprint;
pub mod world;
pub mod applications;
pub mod image;
pub mod node;
pub mod record;
pub mod sandbox;

use record::Record;

/// Name of the node.
pub const NODE: &str = "node";
/// Socket of containerd, inside the sandbox.
const RUNTIME: &str = "/run/containerd/containerd.sock";
/// File that exists once the node is ready.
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
    /// Starts a cluster that ends when the value is dropped or the calling thread ends. Cleans up first after an
    /// earlier one of this name.
    ///
    /// # Errors
    /// A cluster of this name runs already, or the new one does not become ready.
    pub fn start(name: &str) -> Result<Self> {
        let (record, arguments) = prepare(name)?;
        let log = record.folder().join("node.log");
        let process = Process::start("the node", Path::new("unshare"), &log, |command| {
            command.args(arguments);
        })?;
        let record = record.with_sandbox(process.id())?;
        Self::wait_until_ready(record, Some(process))
    }

    /// Starts a cluster that outlives the caller.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn up(name: &str) -> Result<Self> {
        let (record, arguments) = prepare(name)?;
        let log = fs::File::create(record.folder().join("node.log"))?;
        // In its own session, so that Ctrl-C in this terminal does not reach it.
        let mut command = Command::new("setsid");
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
        let programs = Kubernetes::find(crate::control_plane::Reach::Node(sandbox::ADDRESS))?;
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

    /// The log of a part, such as `kubelet`, `containerd` or `kube-apiserver`.
    pub fn log(&self, part: &str) -> String {
        fs::read(self.folder().join(format!("{part}.log")))
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .unwrap_or_default()
    }

    /// A command in the network of the node, with the files of this machine.
    pub fn in_network(&self, program: &Path) -> Command {
        self.enter(&["--net"], program)
    }

    /// A command in the network and the mounts of the node, in the root folder.
    pub fn in_node(&self, program: &Path) -> Command {
        self.enter(&["--net", "--mount"], program)
    }

    fn enter(&self, namespaces: &[&str], program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--target={}", self.record.pid())).args(namespaces).arg("--").arg(program);
        command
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

    /// Builds an image of programs and loads it into the node under `name`.
    ///
    /// # Errors
    /// A program is missing, or containerd rejects the image.
    pub fn load(&self, name: &str, programs: &[PathBuf]) -> Result<()> {
        let archive = image::of(name, programs, "65532:65532", self.folder())?;
        let output = self.in_node(Path::new("ctr")).args(archive.import_arguments()).output()?;
        if !output.status.success() {
            bail!("loading {name}: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        fs::remove_file(&archive.path)?;
        Ok(())
    }

    /// Loads the images of the daemon and the operator, with the names in the chart.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_ours(&self) -> Result<()> {
        for program in ["overlay-operator", "overlay-daemon"] {
            let name = format!("ghcr.io/rustyonions/{program}:{}", env!("CARGO_PKG_VERSION"));
            self.load(&name, &[programs::built(program)?])?;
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

/// Creates the record of a new cluster, and the arguments of `unshare` that start it.
fn prepare(name: &str) -> Result<(Record, Vec<OsString>)> {
    let _lock = record::lock(name)?;
    if let Some(left) = Record::read(name)? {
        if left.is_being_made() || (left.is_running() && !left.is_abandoned()) {
            bail!("cluster {name} runs already: stop it with tests/cluster --name {name} down");
        }
        clean_up(&left)?;
    }
    let record = Record::new(name)?;
    let mut arguments: Vec<OsString> = sandbox::UNSHARE.iter().map(OsString::from).collect();
    arguments.extend([programs::built("cluster")?.into(), "boot".into()]);
    arguments.extend([record.folder().into(), record.cgroup().into()]);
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
