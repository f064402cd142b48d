//! The first process of a sandbox. It sets up the sandbox, starts its programs, and ends when one of them ends.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};
use rustix::process::{WaitOptions, wait};

use super::node::{CONTROL_PLANE_ADDRESS, Node};
use super::{READY, RUNTIME, image, sandbox};
use crate::control_plane::{ControlPlane, Reach};
use crate::process::Process;
use crate::programs::{self, Kubernetes, Parts};
use crate::wait::{Poll, until};

/// `OVERLAYFS_SUPER_MAGIC` (statfs(2)).
const OVERLAYFS: i64 = 0x794c_7630;
const PROXY_USER: &str = "system:kube-proxy";

/// Runs the control plane and DNS of the cluster in `folder`, and its node if it has only one.
///
/// # Errors
/// A program cannot start, or has ended.
pub fn cluster(folder: &Path, cgroup: &str, nodes: &[Node]) -> Result<()> {
    sandbox::set_up(folder, cgroup, nodes)?;
    let plane = ControlPlane::start_in(folder, Reach::Node(CONTROL_PLANE_ADDRESS))?;
    plane.admin().apply("kube-system", include_str!("dns.yaml"))?;
    let identity = plane.identity();
    let programs = plane.programs();
    let scheduler = identity.client("system:kube-scheduler", "")?;
    identity.client("system:coredns", "")?;
    identity.client(PROXY_USER, "")?;
    for node in nodes {
        identity.client(&node.user(), "system:nodes")?;
    }
    image::build_pause(folder)?;

    // NodeLocal DNS caches for 30 s. Tests on one node need not wait so long.
    let seconds = if nodes.len() > 1 { "30" } else { "5" };
    let corefile = include_str!("Corefile").replace("SECONDS", seconds).replace("FOLDER", &folder.to_string_lossy());
    fs::write(folder.join("Corefile"), corefile)?;
    let mut processes = vec![
        start(folder, &programs.program("coredns"), &[format!("-conf={}", folder.join("Corefile").display())])?,
        start(
            folder,
            &programs.program("kube-scheduler"),
            &[format!("--kubeconfig={}", scheduler.display()), "--leader-elect=false".into(), "--secure-port=0".into()],
        )?,
    ];
    if let [only] = nodes {
        processes.extend(start_node(programs, folder, cgroup, *only)?);
    }
    supervise(folder, processes.iter().chain(plane.processes()))
}

/// Runs one of several nodes of the cluster in `folder`.
///
/// # Errors
/// As [`cluster`].
pub fn node(folder: &Path, cgroup: &str, node: Node) -> Result<()> {
    let programs = Kubernetes::find(Parts::Cluster)?;
    sandbox::set_up_node(folder, cgroup, node)?;
    let processes = start_node(&programs, folder, &format!("{cgroup}/{}", node.name()), node)?;
    supervise(&node.folder(folder), processes.iter())
}

/// Says that the programs have started, and fails when one of them ends.
fn supervise<'a>(folder: &Path, processes: impl Iterator<Item = &'a Process>) -> Result<()> {
    fs::write(folder.join(READY), "")?;
    // As the first process, this one also waits for orphans.
    let ours: Vec<u32> = processes.map(Process::id).collect();
    loop {
        let Some((pid, status)) = wait(WaitOptions::empty())? else { continue };
        if ours.contains(&pid.as_raw_nonzero().get().unsigned_abs()) {
            bail!("process {pid:?} ended ({status:?}): see the logs in {}", folder.display());
        }
    }
}

/// Starts a program with a log of its name in `folder`.
fn start(folder: &Path, program: &Path, arguments: &[String]) -> Result<Process> {
    let name = program.file_name().context("a program has a name")?.to_string_lossy();
    Process::start(&name, program, &folder.join(format!("{name}.log")), |command| {
        command.args(arguments);
    })
}

fn start_node(programs: &Kubernetes, cluster: &Path, cgroup: &str, node: Node) -> Result<[Process; 3]> {
    let folder = &node.folder(cluster);
    write_configuration(cluster, cgroup, node)?;
    let config = |file: &str| format!("--config={}", folder.join(file).display());
    let containerd = start(folder, Path::new("containerd"), &[config("containerd.toml")])?;
    until("containerd", || {
        Ok(match programs::command("ctr").args(["--address", RUNTIME, "version"]).output()? {
            output if output.status.success() => Poll::Ready(()),
            output => Poll::Pending(String::from_utf8_lossy(&output.stderr).into_owned()),
        })
    })?;
    image::pause(cluster).import()?;
    let kubeconfig = |user: &str| format!("--kubeconfig={}/{}.kubeconfig", cluster.display(), user.replace(':', "-"));
    let name = format!("--hostname-override={}", node.name());
    let kubelet =
        [config("kubelet.yaml"), kubeconfig(&node.user()), name.clone(), format!("--node-ip={}", node.address())];
    let proxy = ["--proxy-mode=iptables", "--cluster-cidr=10.244.0.0/16", "--conntrack-max-per-core=0"];
    let proxy = [&proxy.map(String::from)[..], &[kubeconfig(PROXY_USER), name]].concat();
    Ok([
        start(folder, &programs.program("kubelet"), &kubelet)?,
        start(folder, &programs.program("kube-proxy"), &proxy)?,
        containerd,
    ])
}

fn write_configuration(cluster: &Path, cgroup: &str, node: Node) -> Result<()> {
    let folder = node.folder(cluster);
    // In a container the folder is on an overlay file system, which cannot hold another one.
    let snapshotter = if rustix::fs::statfs(&folder)?.f_type == OVERLAYFS { "native" } else { "overlayfs" };
    let sync_period = std::env::var("OVERLAY_KUBELET_SYNC").unwrap_or_else(|_| "10s".to_owned());
    fs::create_dir_all(folder.join("cni"))?;
    for (file, text) in [
        ("containerd.toml", include_str!("containerd.toml")),
        ("kubelet.yaml", include_str!("kubelet.yaml")),
        ("cni/network.conflist", include_str!("network.conflist")),
    ] {
        let text =
            text.replace("CGROUP", cgroup).replace("SNAPSHOTTER", snapshotter).replace("SYNC_PERIOD", &sync_period);
        let text = text.replace("POD_RANGE", &node.pod_range()).replace("CLUSTER", &cluster.to_string_lossy());
        let text = text.replace("FOLDER", &folder.to_string_lossy());
        fs::write(folder.join(file), text).with_context(|| format!("writing {file}"))?;
    }
    Ok(())
}
