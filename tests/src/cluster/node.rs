//! The names, addresses and files of a node.
//!
//! The only node of a cluster shares the sandbox with the control plane. Each of several nodes has a sandbox of its own
//! inside that one, which routes between them.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

/// Address of the control plane, and of the node if there is only one. Use it only inside the sandbox.
pub const CONTROL_PLANE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 200, 0, 1);
/// The most nodes of a cluster.
pub const MAX_NODES: u8 = 9;

/// A node of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node {
    /// From 1 on, or 0 for the only node.
    number: u8,
}

impl Node {
    /// The nodes of a cluster that has `count`.
    pub fn all(count: u8) -> Vec<Self> {
        let numbers = if count == 1 { 0..=0 } else { 1..=count };
        numbers.map(Self::numbered).collect()
    }

    /// The node with this [`Self::number`].
    pub const fn numbered(number: u8) -> Self {
        Self { number }
    }

    /// Its number: from 1 on, or 0 for the only node.
    pub const fn number(self) -> u8 {
        self.number
    }

    /// Whether it is the only node, and so shares the sandbox of the control plane.
    pub(super) const fn is_only(self) -> bool {
        self.number == 0
    }

    /// Its name in Kubernetes: `node`, or `node-1` and so on.
    pub fn name(self) -> String {
        if self.is_only() { "node".to_owned() } else { format!("node-{}", self.number) }
    }

    /// The user of its kubelet.
    pub(super) fn user(self) -> String {
        format!("system:node:{}", self.name())
    }

    pub(super) const fn address(self) -> Ipv4Addr {
        if self.is_only() { CONTROL_PLANE_ADDRESS } else { Ipv4Addr::new(10, 200, self.number, 2) }
    }

    /// The other end of its link, in the sandbox of the control plane.
    pub(super) const fn gateway(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 200, self.number, 1)
    }

    /// The addresses of its pods.
    pub(super) fn pod_range(self) -> String {
        format!("10.244.{}.0/{}", self.number, if self.is_only() { 16 } else { 24 })
    }

    /// The folder of its configuration, images and logs, in the folder of its cluster.
    pub(super) fn folder(self, cluster: &Path) -> PathBuf {
        if self.is_only() { cluster.to_owned() } else { cluster.join(self.name()) }
    }
}
