//! To know who is out of reach, a daemon needs a map of the whole mesh. Each origin publishes a *row* with its name and
//! its sessions. [`Membership`] keeps the latest rows, and caches the [`Reachability`] that follows from them, which is
//! too expensive to work out for each row that arrives.

use std::collections::BTreeSet;

use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{Name, Row, Stage};

use super::reachability::Reachability;
use super::rows::{Rows, distances, live_contacts};
use super::zones;

/// The bytes that all rows may take. A peer's row that does not fit is ignored.
const MAX_ROW_BYTES: u64 = 4 << 20;

/// An estimate of the memory that a row takes.
fn row_bytes(row: &Row) -> u64 {
    96 + 24 * row.peers.len() as u64
}

/// The latest row of each origin that is not retired.
#[derive(Debug)]
pub(in crate::gossip) struct Membership {
    own: Incarnation,
    rows: Rows,
    bytes: u64,
    /// The origins whose rows have changed since they were last announced.
    changed: BTreeSet<Incarnation>,
    reachability: Reachability,
    is_reachability_stale: bool,
}

impl Membership {
    pub(super) fn new(own: Incarnation, name: Name) -> Self {
        let mut membership = Self {
            own,
            rows: Rows::new(),
            bytes: 0,
            changed: BTreeSet::new(),
            reachability: Reachability::default(),
            is_reachability_stale: false,
        };
        membership.insert(Row::new(own, name));
        membership
    }

    pub(super) fn row(&self, origin: Incarnation) -> Option<&Row> {
        self.rows.get(&origin)
    }

    pub(in crate::gossip) fn has_row(&self, origin: Incarnation) -> bool {
        self.rows.contains_key(&origin)
    }

    pub(super) fn origins(&self) -> impl Iterator<Item = Incarnation> {
        self.rows.keys().copied()
    }

    /// How many daemon processes have a row.
    pub(in crate::gossip) fn daemons(&self) -> usize {
        self.rows.len()
    }

    /// The stage in the latest row of an origin. None if it has no row.
    pub(in crate::gossip) fn stage_of(&self, origin: Incarnation) -> Option<Stage> {
        self.row(origin).map(|row| row.stage)
    }

    /// The stage in this daemon's own row.
    pub(in crate::gossip) fn own_stage(&self) -> Stage {
        self.stage_of(self.own).unwrap_or(Stage::Running)
    }

    /// Whether this daemon has no peers.
    pub(super) fn is_alone(&self) -> bool {
        self.row(self.own).is_some_and(|row| row.peers.is_empty())
    }

    pub(in crate::gossip) fn reachable_rows(&self) -> impl Iterator<Item = &Row> {
        self.reachability.reachable.iter().filter_map(|origin| self.row(*origin))
    }

    pub(in crate::gossip) fn missing_rows(&self) -> impl Iterator<Item = &Row> {
        self.reachability.missing.iter().filter_map(|origin| self.row(*origin))
    }

    /// The rows of this daemon, and of the reachable daemons that are running.
    pub(super) fn own_and_running_rows(&self) -> impl Iterator<Item = &Row> {
        self.reachable_rows().filter(|row| row.stage == Stage::Running || row.origin == self.own)
    }

    pub(super) fn has_capacity_for(&self, row: &Row) -> bool {
        self.bytes + row_bytes(row) <= MAX_ROW_BYTES
    }

    /// Adds a row, or replaces the earlier one of its origin.
    pub(super) fn insert(&mut self, row: Row) {
        self.remove(row.origin);
        self.changed.insert(row.origin);
        self.bytes += row_bytes(&row);
        self.rows.insert(row.origin, row);
    }

    pub(super) fn remove(&mut self, origin: Incarnation) {
        if let Some(row) = self.rows.remove(&origin) {
            self.bytes -= row_bytes(&row);
        }
        self.is_reachability_stale = true;
    }

    /// Writes a new version of this daemon's row, unless `change` leaves it as it is.
    pub(super) fn change_own_row(&mut self, change: impl FnOnce(&mut Row)) {
        let Some(before) = self.row(self.own) else { return };
        let mut row = before.clone();
        change(&mut row);
        if row != *before {
            row.version = row.version.saturating_add(1);
            self.insert(row);
        }
    }

    /// Moves the zone in this daemon's row towards that of its peers file.
    pub(super) fn review_zone(&mut self, configured: Option<Name>) {
        if configured.is_some() || !zones::awaits_retirement(&self.rows, &self.reachability) {
            self.change_own_row(|row| row.excluded_zone = configured);
        }
    }

    /// Whether any daemon may rely on the rule for [zones].
    pub(in crate::gossip) fn is_zone_rule_relied_on(&self) -> bool {
        zones::is_relied_on(&self.rows)
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Takes the origins whose rows have changed since the last call.
    pub(super) fn take_changes(&mut self) -> BTreeSet<Incarnation> {
        std::mem::take(&mut self.changed)
    }

    /// What followed from the rows at the last [`Self::update_reachability`].
    pub(super) fn reachability(&self) -> &Reachability {
        &self.reachability
    }

    /// Whether rows have changed since the last [`Self::update_reachability`].
    pub(super) fn is_reachability_stale(&self) -> bool {
        self.is_reachability_stale
    }

    pub(super) fn update_reachability(&mut self, has_retirement: impl Fn(Incarnation) -> bool) {
        if self.is_reachability_stale {
            let rows = zones::reliable_rows(&self.rows, self.own);
            self.reachability = Reachability::new(&rows, self.own, has_retirement, &self.reachability);
            self.reachability.rank = zones::rank(&self.rows, &self.reachability, self.own);
            self.is_reachability_stale = false;
        }
    }

    /// The peers with which an origin has a live session, by its row.
    pub(in crate::gossip) fn live_contacts(&self, origin: Incarnation) -> impl Iterator<Item = Incarnation> {
        self.row(origin).into_iter().flat_map(live_contacts)
    }

    /// Whether the mesh may still reach an origin. A daemon that is cut off with a minority can't tell.
    pub(in crate::gossip) fn may_mesh_reach(&self, origin: Incarnation) -> bool {
        let is_in_minority = self.reachability.is_split && 2 * self.reachable() <= self.daemons();
        // `reaches` needs the rows of both ends of a session, and the row of a new peer may not name this daemon yet.
        let live_peers: Vec<Incarnation> = self.live_contacts(self.own).collect();
        is_in_minority || self.reaches(origin) || distances(&self.rows, &live_peers).contains_key(&origin)
    }

    /// How many daemons are within reach, this one included.
    pub(in crate::gossip) fn reachable(&self) -> usize {
        self.reachability.reachable.len().max(1)
    }

    /// Whether a chain of live sessions leads to an origin.
    pub(in crate::gossip) fn reaches(&self, origin: Incarnation) -> bool {
        self.reachability.reachable.contains(&origin)
    }

    /// Whether a peer is running, but is reachable only through other daemons.
    pub(in crate::gossip) fn lacks_session(&self) -> bool {
        self.reachability.lacks_session
    }

    /// Whether this daemon is stopping, but must stay to forward the last row of a peer. That peer is stopping too, and
    /// is more hops away from the nearest running daemon.
    pub(in crate::gossip) fn has_dependant(&self) -> bool {
        self.reachability.has_dependant
    }

    /// Whether this daemon is stopping, and a peer is running or is fewer hops away from the nearest running daemon.
    pub(in crate::gossip) fn is_closer_to_running(&self, peer: Incarnation) -> bool {
        self.reachability.closer_peers.contains(&peer)
    }

    pub(super) fn memory(&self) -> u64 {
        self.bytes
    }
}
