//! Starts the nodes of a cluster that has several, cuts them off, stops them and mends them.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::node::Node;
use super::{Cluster, READY, record, sandbox};
use crate::programs;
use crate::wait::{self, Poll};

/// File of a node that exists while it is cut off.
const CUT: &str = "cut";
/// The command of `tests/cluster` that runs a node.
const BOOT_NODE: &str = "boot-node";

impl Cluster {
    /// Drops every packet from and to a node and its pods, and tells nobody. Its programs go on.
    ///
    /// # Errors
    /// It is the only node, or a command fails.
    pub fn cut(&self, node: Node) -> Result<()> {
        ensure!(!node.is_only(), "the only node also runs the control plane: start a cluster with --nodes 3");
        let marker = node.folder(self.folder()).join(CUT);
        if !marker.exists() {
            self.change_drop_rules("--append", node)?;
            fs::write(marker, "")?;
        }
        Ok(())
    }

    /// Ends a node as a power failure does: all its processes are killed, and no connection is closed.
    ///
    /// # Errors
    /// As [`Self::cut`].
    pub fn stop(&self, node: Node) -> Result<()> {
        self.cut(node)?;
        wait::until_true("the node to end", || {
            let Some(holder) = self.holder(node) else { return Ok(true) };
            // The holder ends after its child, and that after all other processes of the node.
            for first in record::children(holder).into_iter().filter_map(|pid| Pid::from_raw(pid.cast_signed())) {
                // It may have ended by now.
                let _ = kill_process(first, Signal::KILL);
            }
            Ok(false)
        })
    }

    /// Starts a stopped node again with its images and volumes, ends its cut, and waits until Kubernetes calls it ready.
    ///
    /// # Errors
    /// A command fails, or the node does not become ready.
    pub fn mend(&self, node: Node) -> Result<()> {
        if self.holder(node).is_none() {
            self.power_on(node)?;
        }
        let marker = node.folder(self.folder()).join(CUT);
        if marker.exists() {
            self.change_drop_rules("--delete", node)?;
            fs::remove_file(marker)?;
        }
        self.wait_for_node(node)
    }

    /// Starts the sandbox of a node inside that of the control plane, with which it ends, and connects the two.
    pub(super) fn power_on(&self, node: Node) -> Result<()> {
        let folder = node.folder(self.folder());
        let link = node.name();
        fs::create_dir_all(&folder)?;
        // What an earlier start may have left. Its network lives on while the kernel tries to close its connections.
        let _ = fs::remove_file(folder.join(READY));
        let _ = self.route(&format!("ip link delete {link}"));
        let log = fs::File::options().create(true).append(true).open(folder.join("node.log"))?;
        let mut command = programs::command("nsenter");
        command.arg(format!("--target={}", self.record.init())).args(["--net", "--mount", "--pid", "--"]);
        command.args(["setsid", "--fork", "unshare"]).args(sandbox::UNSHARE).arg(programs::built("cluster")?);
        command.arg(BOOT_NODE).arg(self.folder()).arg(self.record.cgroup()).arg(node.number().to_string());
        let status = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status()?;
        let first = wait::until("the sandbox of a node", || {
            ensure!(status.success(), "{link} cannot start:\n{}", self.node_log(node));
            let first = self.holder(node).and_then(|holder| record::children(holder).pop());
            Ok(first.map_or_else(|| Poll::Pending(self.node_log(node)), Poll::Ready))
        })?;
        self.route(&format!("ip link add {link} type veth peer name {} netns {first}", sandbox::LINK))?;
        self.route(&format!("ip address add {}/24 dev {link}", node.gateway()))?;
        self.route(&format!("ip link set {link} up"))?;
        self.route(&format!("ip route add {} via {}", node.pod_range(), node.address()))
    }

    /// Waits until the programs of a node run, and Kubernetes calls it ready.
    pub(super) fn wait_for_node(&self, node: Node) -> Result<()> {
        let name = node.name();
        wait::until(&format!("{name} to be Ready"), || {
            if self.holder(node).is_none() {
                bail!("{name} ended:\n{}", self.node_log(node));
            }
            if !node.folder(self.folder()).join(READY).exists() {
                return Ok(Poll::Pending(self.node_log(node)));
            }
            let ready = self.admin.try_run(&["wait", "--for=condition=Ready", "--timeout=1s", "node", &name], None)?;
            Ok(if ready.ok { Poll::Ready(()) } else { Poll::Pending(ready.stderr) })
        })
    }

    /// The process `unshare` that holds the sandbox of a node, unless that is stopped.
    pub(super) fn holder(&self, node: Node) -> Option<u32> {
        if node.is_only() {
            return self.record.is_running().then(|| self.record.pid());
        }
        let is_holder = |pid: &u32| {
            let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.contains(BOOT_NODE) && line.ends_with(&format!("\0{}\0", node.number()))
        };
        // It is an orphan, so the first process of the outer sandbox has adopted it.
        record::children(self.record.init()).into_iter().find(is_holder)
    }

    fn node_log(&self, node: Node) -> String {
        fs::read_to_string(node.folder(self.folder()).join("node.log")).unwrap_or_default()
    }

    /// The rules go by address, since the link of a stopped node disappears.
    fn change_drop_rules(&self, action: &str, node: Node) -> Result<()> {
        let addresses = format!("{},{}", node.address(), node.pod_range());
        ["INPUT --source", "FORWARD --source", "FORWARD --destination", "OUTPUT --destination"]
            .iter()
            .try_for_each(|rule| self.route(&format!("iptables --wait {action} {rule} {addresses} --jump DROP")))
    }

    /// Runs a command in the network between the nodes.
    fn route(&self, line: &str) -> Result<()> {
        let (program, arguments) = line.split_once(' ').context("a command has arguments")?;
        let output = self.in_network(Path::new(program)).args(arguments.split(' ')).output()?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    }
}
