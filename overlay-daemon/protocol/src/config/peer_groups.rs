//! The compact form of a peers file, in which one `[[peer]]` stands for several replicas. It lets the files of a large
//! mesh fit into one ConfigMap.
//!
//! ```toml
//! format = 2
//! name = "mesh-0"
//!
//! [[peer]]
//! name = "mesh"
//! ordinals = [17, 402] # the peers mesh-17 and mesh-402
//! address = "{name}.mesh-peers.shop.svc:9500"
//! identity = "spiffe://overlay.local/ns/shop/overlaynode/mesh/pod/{name}"
//! ```

use serde::Serialize;

use super::{Peer, PeersConfig};
use crate::transport::Transport;

/// The format of a peers file that may have `ordinals`.
pub(super) const GROUPS_FORMAT: u32 = 2;
/// Stands for a peer's name in its address and identity.
pub(super) const PLACEHOLDER: &str = "{name}";

#[derive(Serialize)]
struct File<'a> {
    format: u32,
    name: &'a str,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    newcomers: &'a [String],
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    exclude_own_zone: bool,
    peer: Vec<Group<'a>>,
}

#[derive(Serialize)]
struct Group<'a> {
    name: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ordinals: Vec<u32>,
    address: String,
    identity: String,
    #[serde(skip_serializing_if = "Transport::is_default")]
    transport: Transport,
}

impl<'a> Group<'a> {
    fn new(Peer { name, address, identity, transport }: &'a Peer) -> Self {
        let mut address = address.clone();
        let mut identity = identity.to_string();
        let transport = *transport;
        let Some((stem, ordinal)) = split_ordinal(name) else {
            return Self { name, ordinals: Vec::new(), address, identity, transport };
        };
        if let Some(rest) = address.strip_prefix(name) {
            address = format!("{PLACEHOLDER}{rest}");
        }
        if let Some(rest) = identity.strip_suffix(name) {
            identity = format!("{rest}{PLACEHOLDER}");
        }
        Self { name: stem, ordinals: vec![ordinal], address, identity, transport }
    }

    /// What the peers of a group have in common.
    fn key(&self) -> (&str, bool, &str, &str, Transport) {
        (self.name, self.ordinals.is_empty(), &self.address, &self.identity, self.transport)
    }
}

/// Splits `STEM-ORDINAL`, if joining the parts gives the same name.
fn split_ordinal(name: &str) -> Option<(&str, u32)> {
    let (stem, digits) = name.rsplit_once('-')?;
    Some((stem, digits.parse().ok().filter(|ordinal: &u32| ordinal.to_string() == digits)?))
}

impl PeersConfig {
    /// Encodes the file with one entry for successive peers that differ only in their ordinals.
    /// [`parse_peers`](super::parse_peers) returns an equal value for it.
    ///
    /// # Errors
    /// As [`Self::to_toml`].
    pub fn to_compact_toml(&self) -> Result<String, toml::ser::Error> {
        let mut groups: Vec<Group<'_>> = Vec::new();
        for group in self.peers.iter().map(Group::new) {
            match groups.last_mut() {
                Some(last) if last.key() == group.key() => last.ordinals.extend(group.ordinals),
                _ => groups.push(group),
            }
        }
        toml::to_string(&File {
            format: GROUPS_FORMAT,
            name: &self.name,
            newcomers: &self.newcomers,
            exclude_own_zone: self.exclude_own_zone,
            peer: groups,
        })
    }
}
