//! Combines the zones of the daemons with the planned topology, which ignores zones.

use std::collections::BTreeSet;

use overlay_api::build::names;
use overlay_api::resource::OverlayNode;
use overlay_protocol::topology;

use super::survey::{Daemon, ZoneSurvey};

/// A daemon's own zone and two others. With fewer, the rule would stop its writes whenever the other zone is down.
pub(super) const MIN_ZONES: usize = 3;

/// The daemons of a mesh, by ordinal. None while the pod of one is not scheduled.
pub(super) fn replicas<'a>(node: &OverlayNode, survey: &'a ZoneSurvey) -> Option<Vec<&'a Daemon>> {
    (0..names::replicas(node)).map(|ordinal| survey.daemons.get(&names::daemon(node, ordinal))).collect()
}

fn zones_of<'a>(daemons: impl Iterator<Item = &'a Daemon>) -> BTreeSet<&'a str> {
    daemons.filter_map(|daemon| daemon.zone.as_deref()).collect()
}

/// A mesh that spans at least three zones.
pub(super) struct Spread<'a> {
    pub daemons: &'a [&'a Daemon],
    peers: Vec<BTreeSet<u32>>,
    pub zones: BTreeSet<&'a str>,
}

impl<'a> Spread<'a> {
    /// None if the [`replicas`] span fewer zones.
    pub(super) fn new(node: &OverlayNode, daemons: &'a [&'a Daemon]) -> Option<Self> {
        let zones = zones_of(daemons.iter().copied());
        if zones.len() < MIN_ZONES {
            return None;
        }
        Some(Self { daemons, peers: topology::plan(names::replicas(node), node.spec.gossip.fanout), zones })
    }

    fn daemon(&self, ordinal: u32) -> &'a Daemon {
        self.daemons[ordinal as usize]
    }

    fn ordinals(&self) -> impl Iterator<Item = u32> {
        (0..).take(self.daemons.len())
    }

    fn peers_of(&self, ordinal: u32) -> impl Iterator<Item = u32> {
        self.peers[ordinal as usize].iter().copied()
    }

    fn is_outside(&self, ordinal: u32, zone: &str) -> bool {
        self.daemon(ordinal).zone.as_deref() != Some(zone)
    }

    /// A daemon and its peers.
    fn neighbourhood(&self, ordinal: u32) -> impl Iterator<Item = &'a Daemon> {
        self.peers_of(ordinal).chain([ordinal]).map(|ordinal| self.daemon(ordinal))
    }

    /// The first daemon that lacks peers in two other zones.
    pub(super) fn first_with_too_few_zones(&self) -> Option<u32> {
        self.ordinals().find(|ordinal| zones_of(self.neighbourhood(*ordinal)).len() < MIN_ZONES)
    }

    /// Whether both copies of a write could be in one zone without the rule. The daemons' rule for nodes already keeps
    /// those apart that share a node, if they have peers on two other nodes.
    pub(super) fn needs_rule(&self) -> bool {
        self.ordinals().any(|ordinal| {
            let own = self.daemon(ordinal);
            let nodes: BTreeSet<&str> = self.neighbourhood(ordinal).map(|daemon| daemon.node.as_str()).collect();
            let may_confirm = |peer: &Daemon| peer.node != own.node || nodes.len() < MIN_ZONES;
            let mut peers = self.peers_of(ordinal).map(|peer| self.daemon(peer));
            own.zone.is_some() && peers.any(|peer| peer.zone == own.zone && may_confirm(peer))
        })
    }

    /// Whether the daemons outside a zone reach each other without it.
    pub(super) fn is_connected_without(&self, zone: &str) -> bool {
        let mut unreached: BTreeSet<u32> = self.ordinals().filter(|ordinal| self.is_outside(*ordinal, zone)).collect();
        let mut to_visit = Vec::from_iter(unreached.pop_first());
        while let Some(ordinal) = to_visit.pop() {
            for peer in self.peers_of(ordinal) {
                if unreached.remove(&peer) {
                    to_visit.push(peer);
                }
            }
        }
        unreached.is_empty()
    }

    /// The fewest peers that a daemon outside a zone has without it.
    pub(super) fn fewest_peers_without(&self, zone: &str) -> usize {
        let survives = |ordinal: &u32| self.is_outside(*ordinal, zone);
        self.ordinals()
            .filter(survives)
            .map(|ordinal| self.peers_of(ordinal).filter(survives).count())
            .min()
            .unwrap_or(0)
    }
}
