//! Daemons that are being added to a running mesh. Their pods may wait for a node for any time.
//!
//! Two missing daemons that may confirm each other's messages are a cause for doubt. Newcomers can't do that: one accepts
//! nothing until it is *introduced*, which means that the row of another daemon within reach names it. Rows name a
//! newcomer only once it has been within reach of an introduced daemon, which therefore has its row. Until then they have
//! [`UNMET`] in its place, so that all such newcomers together count as one missing daemon. That is enough for doubt as
//! soon as one of their peers is missing too.

use std::collections::{BTreeMap, BTreeSet};

use super::{Ledger, Surroundings};
use crate::record::{Contact, Name, Row, Stage};
use crate::time::Millis;

/// The name that stands for every newcomer that the mesh has not met. No daemon has it.
const UNMET: Name = Name(u64::MAX);
/// A newcomer is named once it has been within reach for so long. Its first sessions often end at once, because both
/// sides have dialed, and a named one that is out of reach would cause doubt.
const STEADY_MS: u64 = 1_000;

/// What the peers file says about newcomers, and how far this daemon is.
#[derive(Debug, Default)]
pub(super) struct Newcomers {
    /// The newcomers among this daemon and its peers.
    names: BTreeSet<Name>,
    /// Since when each of them has been within reach, if it is.
    reached_at: BTreeMap<Name, Millis>,
    /// Whether this daemon takes part in the mesh. It then does for the rest of its life.
    is_introduced: bool,
}

impl Ledger {
    pub(in crate::gossip) fn set_newcomers(&mut self, names: BTreeSet<Name>) {
        self.newcomers.names = names;
    }

    /// Whether this daemon is a newcomer that the mesh has not met, and so must accept nothing.
    pub(in crate::gossip) fn awaits_introduction(&self) -> bool {
        let is_newcomer = self.own_name().is_some_and(|name| self.newcomers.names.contains(&name));
        is_newcomer && !self.newcomers.is_introduced
    }

    fn own_name(&self) -> Option<Name> {
        self.membership.rows.get(&self.own).map(|row| row.name)
    }

    /// Writes this daemon's peers into its row, and brings the view up to date.
    pub(super) fn review_own_peers(&mut self, around: &Surroundings, now: Millis) {
        // A peer that takes no part in the counting has no row, and relies on none.
        let needs_none = !self.awaits_introduction() || around.peers.is_empty() || around.has_outsider;
        if needs_none || self.own_name().is_some_and(|name| self.is_named(name)) {
            self.newcomers.is_introduced = true;
        }
        let mut peers: Vec<_> = around.peers.iter().map(|peer| self.entry_for(*peer, now)).collect();
        peers.sort_unstable();
        self.change_own_row(|row| row.peers = peers);
        self.update_view();
        let Newcomers { names, reached_at, .. } = &self.newcomers;
        let reached = names.iter().filter(|name| self.rows_within_reach().any(|row| row.name == **name));
        self.newcomers.reached_at = reached.map(|name| (*name, reached_at.get(name).copied().unwrap_or(now))).collect();
    }

    /// What this daemon's row says about a peer.
    fn entry_for(&self, (name, contact): (Name, Contact), now: Millis) -> (Name, Contact) {
        if !self.newcomers.names.contains(&name) || contact == Contact::Older {
            return (name, contact);
        }
        if self.newcomers.is_introduced {
            let is_steady = self.newcomers.reached_at.get(&name).is_some_and(|at| now.since(*at) >= STEADY_MS);
            let is_met = is_steady || self.is_named(name);
            return (if is_met { name } else { UNMET }, contact);
        }
        // An open session would count as one in which messages may have been confirmed.
        (UNMET, if matches!(contact, Contact::Live(_)) { contact } else { Contact::None })
    }

    /// Whether a daemon within reach has a peer of this name.
    fn is_named(&self, name: Name) -> bool {
        self.rows_within_reach().any(|row| row.peers.iter().any(|(peer, _)| *peer == name))
    }

    /// Without those of other daemons that are stopping: they may be of an earlier, larger mesh.
    fn rows_within_reach(&self) -> impl Iterator<Item = &Row> {
        let rows = self.membership.view.reachable.iter().filter_map(|origin| self.membership.rows.get(origin));
        rows.filter(|row| row.stage == Stage::Running || row.origin == self.own)
    }
}
