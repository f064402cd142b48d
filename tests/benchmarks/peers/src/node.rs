//! Addresses and keys of a mesh. Each node connects to three others, so that it starts with six neighbours, like a
//! daemon.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};

/// Number of nodes.
pub const NODES: usize = 32;
/// How far the three nodes to which a node connects are away from it.
const DISTANCES: [usize; 3] = [1, 6, 15];
/// Port of every node; their addresses differ.
const PORT: u16 = 9_500;

/// A node, as its command line describes it.
pub struct Node {
    pub index: usize,
    /// The part of all addresses that belongs to this mesh, such as `12.34`.
    pub network: String,
}

impl Node {
    /// The loopback address of a node of the same mesh.
    pub fn address(&self, index: usize) -> Result<SocketAddr> {
        format!("127.{}.{}:{PORT}", self.network, index + 1).parse().context("NETWORK")
    }

    /// The seed of a node's key.
    pub fn seed(index: usize) -> [u8; 32] {
        [index as u8 + 1; 32]
    }

    /// The nodes to which this one connects.
    pub fn bootstrap(&self) -> [usize; 3] {
        DISTANCES.map(|distance| (self.index + distance) % NODES)
    }
}
