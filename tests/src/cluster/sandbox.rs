//! What separates a cluster from the machine: namespaces for network, mounts, host name and processes, a cgroup, and
//! files in place of the kernel settings that a kubelet changes. All but the cgroup disappears with the first process
//! of the sandbox.

use std::fs;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use super::node::{CONTROL_PLANE_ADDRESS, Node};
use crate::control_plane::CLUSTER_ENDPOINT;
use crate::programs;
use crate::wait::{self, Poll};

/// Address of the control plane's default gateway, behind which is nothing.
const ROUTER: Ipv4Addr = Ipv4Addr::new(10, 200, 0, 2);
/// The network device of a sandbox.
pub(super) const LINK: &str = "node0";
/// The folder of a node that is its `/var/log`.
pub(super) const LOGS: &str = "log";

/// Options of `unshare` that create the sandbox. The kernel kills the first process of the sandbox with `unshare`, and
/// all others with the first process.
pub(super) const UNSHARE: &[&str] = &[
    "--net",
    "--mount",
    "--uts",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
    // Mounts in the sandbox are invisible outside.
    "--propagation=private",
    "--",
];

/// Kernel settings of the whole machine that a kubelet changes.
const SHIELDED: &[&str] = &[
    "kernel/keys/root_maxbytes",
    "kernel/keys/root_maxkeys",
    "kernel/panic",
    "kernel/panic_on_oops",
    "vm/overcommit_memory",
    "vm/panic_on_oom",
];

/// Sets up mounts, cgroup and network, inside the sandbox of a cluster.
pub(super) fn set_up(folder: &Path, cgroup: &str, nodes: &[Node]) -> Result<()> {
    // Mounts propagate between kubelet and containerd.
    run("mount", &["--make-rshared", "/"])?;
    // Folders that are built into the programs are in memory, or in the folder of the cluster.
    mount_memory("/run")?;
    mount_memory("/var/lib")?;
    mount_folder(&folder.join(LOGS), "/var/log")?;
    shield_settings(folder)?;
    make_cgroup("", cgroup)?;
    let name = if let [only] = nodes { only.name() } else { "control-plane".to_owned() };
    run("hostname", &[&name])?;
    run("ip", &["link", "add", LINK, "type", "veth", "peer", "name", "router0"])?;
    run("ip", &["link", "set", "router0", "up"])?;
    configure_network(CONTROL_PLANE_ADDRESS, ROUTER)?;
    resolve_locally(folder)
}

/// Sets up the sandbox of one of several nodes, inside that of its cluster.
pub(super) fn set_up_node(cluster: &Path, cgroup: &str, node: Node) -> Result<()> {
    let folder = node.folder(cluster);
    let name = node.name();
    run("mount", &["--make-rshared", "/"])?;
    mount_memory("/run")?;
    // The kubelet's files belong to the outer sandbox, so they outlast a stop of the node as on a disk.
    mount_folder(&Path::new("/var/lib").join(&name), "/var/lib")?;
    mount_folder(&folder.join(LOGS), "/var/log")?;
    shield_settings(&folder)?;
    make_cgroup(cgroup, &name)?;
    run("hostname", &[&name])?;
    // Whoever starts the node creates its link.
    wait::until_true("the link of the node", || Ok(run("ip", &["link", "show", LINK]).is_ok()))?;
    configure_network(node.address(), node.gateway())?;
    forward_api_server()?;
    resolve_locally(cluster)
}

/// Forwards the loopback address in the kubeconfigs to the control plane. Unlike a relay, NAT keeps each connection end to
/// end, so a node that is cut off sees its packets dropped.
fn forward_api_server() -> Result<()> {
    fs::write(format!("/proc/sys/net/ipv4/conf/{LINK}/route_localnet"), "1")?;
    let address = CLUSTER_ENDPOINT.ip();
    let port = CLUSTER_ENDPOINT.port();
    for rule in [
        format!(
            "OUTPUT --destination {address} --protocol tcp --dport {port} --jump DNAT --to-destination {CONTROL_PLANE_ADDRESS}"
        ),
        format!("POSTROUTING --source 127.0.0.0/8 --destination {CONTROL_PLANE_ADDRESS} --jump MASQUERADE"),
    ] {
        let arguments = format!("--wait --table nat --append {rule}");
        run("iptables", &arguments.split(' ').collect::<Vec<_>>())?;
    }
    Ok(())
}

/// The size of `/var/lib` is what a node reports as its ephemeral storage.
fn mount_memory(place: &str) -> Result<()> {
    run("mount", &["-t", "tmpfs", "-o", "mode=0755,size=20g", "tmpfs", place])
}

fn mount_folder(folder: &Path, place: &str) -> Result<()> {
    fs::create_dir_all(folder)?;
    run("mount", &["--bind", &folder.to_string_lossy(), place])
}

fn configure_network(address: Ipv4Addr, gateway: Ipv4Addr) -> Result<()> {
    run("ip", &["link", "set", "lo", "up"])?;
    run("ip", &["address", "add", &format!("{address}/24"), "dev", LINK])?;
    run("ip", &["link", "set", LINK, "up"])?;
    run("ip", &["route", "add", "default", "via", &gateway.to_string()])?;
    Ok(fs::write("/proc/sys/net/ipv4/ip_forward", "1")?)
}

/// With the cluster's own DNS server, lookups of outside names fail at once.
fn resolve_locally(folder: &Path) -> Result<()> {
    let names = folder.join("resolv.conf");
    fs::write(&names, format!("nameserver {CONTROL_PLANE_ADDRESS}\n"))?;
    let real = Path::new("/etc/resolv.conf");
    // It is often a link into /run, which is empty now.
    if let Ok(target) = fs::read_link(real) {
        let target = Path::new("/etc").join(target);
        fs::create_dir_all(target.parent().unwrap_or(Path::new("/")))?;
        fs::write(target, "")?;
    }
    if real.exists() { run("mount", &["--bind", &names.to_string_lossy(), "/etc/resolv.conf"]) } else { Ok(()) }
}

/// Mounts a file with the current value over each setting, so that writes change only the file.
fn shield_settings(folder: &Path) -> Result<()> {
    for setting in SHIELDED {
        let real = Path::new("/proc/sys").join(setting);
        let file = folder.join(setting.replace('/', "."));
        fs::copy(&real, &file).with_context(|| format!("copying {}", real.display()))?;
        run("mount", &["--bind", &file.to_string_lossy(), &real.to_string_lossy()])?;
    }
    Ok(())
}

/// Mount points of the cgroup hierarchies: one in version 2, several in version 1.
fn hierarchies() -> Result<Vec<PathBuf>> {
    let root = Path::new("/sys/fs/cgroup");
    if root.join("cgroup.controllers").exists() {
        return Ok(vec![root.to_owned()]);
    }
    let mut found: Vec<PathBuf> = fs::read_dir(root)?.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    // Links such as `cpu` -> `cpu,cpuacct` are duplicates.
    found.retain(|path| path.is_dir() && !path.is_symlink());
    found.sort();
    Ok(found)
}

fn make_cgroup(parent: &str, name: &str) -> Result<()> {
    for hierarchy in hierarchies()? {
        enable_controllers(&hierarchy.join(parent))?;
        let cgroup = hierarchy.join(parent).join(name);
        fs::create_dir_all(&cgroup).with_context(|| format!("creating the cgroup {}", cgroup.display()))?;
        // In version 1, a cpuset without processors accepts no process.
        for file in ["cpuset.cpus", "cpuset.mems"] {
            let from = hierarchy.join(file);
            let to = cgroup.join(file);
            if hierarchy.ends_with("cpuset") && to.exists() {
                fs::write(&to, fs::read(&from)?).with_context(|| format!("writing {}", to.display()))?;
            }
        }
    }
    Ok(())
}

/// In version 2, a cgroup has only the controllers that its parent enables, and a kubelet needs them all. They stay
/// enabled in the root, which is harmless.
fn enable_controllers(root: &Path) -> Result<()> {
    let enabled = root.join("cgroup.subtree_control");
    if !enabled.exists() {
        return Ok(());
    }
    let available = fs::read_to_string(root.join("cgroup.controllers"))?;
    for controller in ["cpu", "cpuset", "memory", "hugetlb", "pids", "io"] {
        if available.split_whitespace().any(|one| one == controller) {
            fs::write(&enabled, format!("+{controller}")).with_context(|| format!("enabling {controller}"))?;
        }
    }
    Ok(())
}

/// Removes a cgroup and those below it. Their processes must have ended.
pub(super) fn remove_cgroup(name: &str) -> Result<()> {
    for hierarchy in hierarchies()? {
        let cgroup = hierarchy.join(name);
        wait::until(&format!("{} to be empty", cgroup.display()), || {
            Ok(match remove_tree(&cgroup) {
                Ok(()) => Poll::Ready(()),
                Err(error) => Poll::Pending(error.to_string()),
            })
        })?;
    }
    Ok(())
}

/// Removes the folders of a cgroup, innermost first. Their files cannot be removed.
fn remove_tree(cgroup: &Path) -> std::io::Result<()> {
    let children = match fs::read_dir(cgroup) {
        Ok(children) => children,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for child in children {
        let child = child?;
        if child.file_type()?.is_dir() {
            remove_tree(&child.path())?;
        }
    }
    fs::remove_dir(cgroup)
}

pub(super) fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let output = programs::command(program).args(arguments).output().with_context(|| format!("starting {program}"))?;
    if !output.status.success() {
        bail!("{program} {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
