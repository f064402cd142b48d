//! The links to peers, and everything that is to be sent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::events::{Command, Key, Peers, StreamId};
use crate::config::MAX_PEERS;
use crate::identity::{Incarnation, TenantId};
use crate::object::ObjectRecord;

/// Daemons that are remembered for a false piece. The oldest is forgotten.
const MAX_DISTRUSTED: usize = 4 * MAX_PEERS;

/// A stream to a peer. There is one for each tenant.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) tenant: TenantId,
    pub(super) daemon: Incarnation,
    pub(super) shares_node: bool,
    pub(super) knows_leases: bool,
    /// The peer drains, and takes on nothing new.
    pub(super) is_leaving: bool,
    /// Of how many objects it has the only copy, while it drains.
    pub(super) only_copies: u32,
    /// What it was told of that about this daemon.
    told_only_copies: u32,
}

impl Link {
    pub(super) fn new(tenant: TenantId, daemon: Incarnation, shares_node: bool, knows_leases: bool) -> Self {
        Self { tenant, daemon, shares_node, knows_leases, is_leaving: false, only_copies: 0, told_only_copies: 0 }
    }
}

#[derive(Debug, Default)]
pub(super) struct Links {
    peers: Peers,
    links: BTreeMap<StreamId, Link>,
    distrusted: VecDeque<Incarnation>,
    commands: Vec<Command>,
}

impl Links {
    pub(super) fn new(peers: Peers) -> Self {
        Self { peers, ..Self::default() }
    }

    pub(super) fn set_peers(&mut self, peers: Peers) {
        self.peers = peers;
    }

    pub(super) fn has_peers(&self) -> bool {
        self.peers.count > 0
    }

    pub(super) fn excludes_own_node(&self) -> bool {
        self.peers.excludes_own_node
    }

    /// The links of a tenant to peers that don't drain.
    pub(super) fn staying(&self, tenant: TenantId) -> Vec<StreamId> {
        self.matching(|link| link.tenant == tenant && !link.is_leaving)
    }

    pub(super) fn is_cut_off(&self, tenant: TenantId) -> bool {
        self.has_peers() && self.staying(tenant).is_empty()
    }

    pub(super) fn reaches_all_peers(&self, tenant: TenantId) -> bool {
        self.staying(tenant).len() >= self.peers.count
    }

    /// Whether the links are exactly those to the configured peers, and each of these stays and answers roll calls.
    pub(super) fn are_settled(&self, tenant: TenantId) -> bool {
        let links = || self.links.values().filter(|link| link.tenant == tenant);
        let daemons: BTreeSet<Incarnation> = links().map(|link| link.daemon).collect();
        let has_all = !self.peers.is_any_missing && daemons.len() == self.peers.count;
        has_all && links().all(|link| link.knows_leases && !link.is_leaving)
    }

    /// False if the daemon has sent a false piece: its records are ignored.
    pub(super) fn insert(&mut self, id: StreamId, link: Link) -> bool {
        !self.distrusted.contains(&link.daemon) && self.links.insert(id, link).is_none()
    }

    pub(super) fn remove(&mut self, id: StreamId) -> Option<Link> {
        self.links.remove(&id)
    }

    pub(super) fn get(&self, id: StreamId) -> Option<Link> {
        self.links.get(&id).copied()
    }

    pub(super) fn set_leaving(&mut self, id: StreamId) {
        self.links.entry(id).and_modify(|link| link.is_leaving = true);
    }

    pub(super) fn set_only_copies(&mut self, id: StreamId, count: u32) {
        self.links.entry(id).and_modify(|link| link.only_copies = count);
    }

    /// Tells the peers of how many objects this daemon has the only copy, if that has changed. They outlive it, and can
    /// report the loss.
    pub(super) fn tell_only_copies(&mut self, keys: &[Key]) {
        for (id, link) in &mut self.links {
            let count = u32::try_from(keys.iter().filter(|key| key.0 == link.tenant).count()).unwrap_or(u32::MAX);
            if std::mem::replace(&mut link.told_only_copies, count) != count {
                self.commands.push(Command::Send(*id, ObjectRecord::OnlyCopies(count).encode()));
            }
        }
    }

    /// Refuses further links to a daemon.
    pub(super) fn distrust(&mut self, daemon: Incarnation) {
        self.distrusted.push_front(daemon);
        self.distrusted.truncate(MAX_DISTRUSTED);
    }

    pub(super) fn matching(&self, matches: impl Fn(&Link) -> bool) -> Vec<StreamId> {
        self.links.iter().filter(|(_, link)| matches(link)).map(|(id, _)| *id).collect()
    }

    /// Sends a record to a peer or a client.
    pub(super) fn send(&mut self, id: StreamId, record: &ObjectRecord) {
        let knows_leases = self.get(id).is_some_and(|link| link.knows_leases);
        let payload = if knows_leases { record.encode() } else { record.encode_without_lease() };
        self.commands.push(Command::Send(id, payload));
    }

    /// Sends a record to all peers of a tenant.
    pub(super) fn broadcast(&mut self, tenant: TenantId, except: Option<StreamId>, record: &ObjectRecord) {
        for id in self.matching(|link| link.tenant == tenant) {
            if Some(id) != except {
                self.send(id, record);
            }
        }
    }

    pub(super) fn push(&mut self, command: Command) {
        self.commands.push(command);
    }

    pub(super) fn take_commands(&mut self) -> Vec<Command> {
        std::mem::take(&mut self.commands)
    }
}
