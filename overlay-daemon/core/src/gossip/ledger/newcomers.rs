//! When a mesh grows, the peers files name daemons whose pods may wait for a node for any time. Two missing peers are
//! normally a cause for doubt, so every scale-up would make the whole mesh "not current". Two rules prevent that.
//!
//! 1. A newcomer accepts no message until it is *introduced*, which means that the row of a reachable daemon names it.
//! 2. Rows name a newcomer only once it has been within reach of an introduced daemon, which therefore has its row.
//!    Until then they have [`UNMET`] in its place.
//!
//! For example, a mesh of three grows to six. The three new daemons all appear as the one name `UNMET`, and one missing
//! daemon is no cause for doubt. If any other daemon goes missing too, it may have met them, and the mesh is in doubt.
//!
//! Meanwhile, the other daemons must be connected without the newcomers: see [`overlay_protocol::topology::plan_with_newcomers`].

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::record::{Contact, Name};
use overlay_protocol::time::Millis;

use super::membership::Membership;
use super::peer_snapshot::PeerSnapshot;
use super::rows::UNMET;

/// How long a newcomer must be within reach before a row names it. Its first sessions often end at once, because both
/// sides have dialed, and a named daemon that is out of reach would cause doubt.
const STEADY_MS: u64 = 1_000;

/// The newcomers among this daemon and its peers.
#[derive(Debug)]
pub(super) struct Newcomers {
    own_name: Name,
    /// The names that the peers file marks as new.
    names: BTreeSet<Name>,
    /// The newcomers that are within reach, each with the time since when.
    reached_at: BTreeMap<Name, Millis>,
    /// Whether this daemon takes part in the mesh. Once it does, it does for the rest of its life.
    is_introduced: bool,
}

impl Newcomers {
    pub(super) fn new(own_name: Name) -> Self {
        Self { own_name, names: BTreeSet::new(), reached_at: BTreeMap::new(), is_introduced: false }
    }

    pub(super) fn set_names(&mut self, names: BTreeSet<Name>) {
        self.names = names;
    }

    /// Whether this daemon is a newcomer that the mesh has not met.
    pub(super) fn awaits_introduction(&self) -> bool {
        self.names.contains(&self.own_name) && !self.is_introduced
    }

    /// Notes whether this daemon is introduced by now, or needs no introduction.
    pub(super) fn review_introduction(&mut self, snapshot: &PeerSnapshot, membership: &Membership) {
        // A peer that does not carry the tenant has no row that could name this daemon, and relies on none.
        let needs_introduction =
            self.awaits_introduction() && !snapshot.peers.is_empty() && !snapshot.has_peer_without_tenant;
        if !needs_introduction || is_named(self.own_name, membership) {
            self.is_introduced = true;
        }
    }

    /// The peers as this daemon's row lists them.
    pub(super) fn peers_for_row(
        &self,
        snapshot: &PeerSnapshot,
        membership: &Membership,
        now: Millis,
    ) -> Vec<(Name, Contact)> {
        let mut peers = Vec::with_capacity(snapshot.peers.len());
        for &(name, contact) in &snapshot.peers {
            let is_newcomer = self.names.contains(&name);
            if !is_newcomer || self.has_met(name, membership, now) {
                peers.push((name, contact));
            } else if self.is_introduced || matches!(contact, Contact::Live(_)) {
                peers.push((UNMET, contact));
            } else {
                // This daemon is not introduced either, so the row lists no session. Other daemons would take an open
                // session for one in which messages may have been confirmed.
                peers.push((UNMET, Contact::None));
            }
        }
        peers.sort_unstable();
        peers
    }

    /// Whether this daemon's row may name a newcomer.
    fn has_met(&self, name: Name, membership: &Membership, now: Millis) -> bool {
        let is_steady = self.reached_at.get(&name).is_some_and(|at| now.since(*at) >= STEADY_MS);
        self.is_introduced && (is_steady || is_named(name, membership))
    }

    /// Notes which newcomers are within reach now.
    pub(super) fn note_reached(&mut self, membership: &Membership, now: Millis) {
        let before = std::mem::take(&mut self.reached_at);
        for name in &self.names {
            if membership.own_and_running_rows().any(|row| row.name == *name) {
                let since = before.get(name).copied().unwrap_or(now);
                self.reached_at.insert(*name, since);
            }
        }
    }
}

/// Whether a reachable daemon has a peer of this name. Other daemons that are stopping don't count, because they may
/// belong to an earlier, larger mesh.
fn is_named(name: Name, membership: &Membership) -> bool {
    membership.own_and_running_rows().any(|row| row.peers.iter().any(|(peer, _)| *peer == name))
}
