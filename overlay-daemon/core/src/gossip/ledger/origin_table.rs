//! Every daemon needs the same picture of all origins: their counts, their rows and their retirements. Peers announce
//! these to each other item by item, in any order and more than once. This module has the rules by which an item is
//! merged, so that all daemons end up with the same table.

use overlay_protocol::counts::Serial;
use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{Count, Item, Name, Retirement, Row, Series, Trace};
use overlay_protocol::time::Millis;

use super::changes::Changes;
use super::membership::Membership;
use super::retirements::{RetirementId, Retirements};
use super::sequence::Sequence;
use super::sequences::Sequences;

/// An estimate of the memory that an origin takes besides its row and its summary. A retirement takes as much.
const ORIGIN_BYTES: u64 = 320;

/// The three parts of a ledger that peers exchange.
#[derive(Debug)]
pub(super) struct OriginTable {
    pub(super) sequences: Sequences,
    pub(super) membership: Membership,
    pub(super) retirements: Retirements,
}

impl OriginTable {
    pub(super) fn new(own: Incarnation, name: Name) -> Self {
        Self {
            sequences: Sequences::new(own),
            membership: Membership::new(own, name),
            retirements: Retirements::default(),
        }
    }

    /// Whether an origin is retired, and has not published a row since.
    pub(super) fn is_retired(&self, origin: Incarnation) -> bool {
        !self.membership.has_row(origin) && self.retirements.has_any_of(origin)
    }

    /// Whether this daemon waits for the numbers of another known origin up to this one.
    pub(super) fn lacks(&self, series: Series, Serial { origin, number }: Serial) -> bool {
        // Most origins of a large mesh have published nothing, and need no lookup.
        if number == 0 || origin == self.sequences.own() {
            return false;
        }
        let Some(sequence) = self.sequences.get(origin) else { return false };
        match series {
            // What only a lost origin has offered was never accepted.
            Series::Messages if !self.membership.reaches(origin) => sequence.logged() < number.min(sequence.heard()),
            Series::Messages => sequence.logged() < number,
            Series::Writes => sequence.received_writes() < number,
        }
    }

    pub(super) fn update_reachability(&mut self) {
        self.membership.update_reachability(|origin| self.retirements.has_any_of(origin));
    }

    /// The origins that positions list, and that are out of reach.
    pub(super) fn unreachable_listed_origins(&self) -> Vec<Incarnation> {
        self.sequences.listed_origins().difference(&self.membership.reachability().reachable).copied().collect()
    }

    /// Leaves the retired origins out of positions, as far as their retirements imply their counts. The reachability
    /// must be up to date.
    pub(super) fn unlist_retired_origins(&mut self) {
        for origin in self.unreachable_listed_origins() {
            let Some(sequence) = self.sequences.get(origin) else { continue };
            if self.is_retired(origin) && self.is_implied(Serial { origin, number: sequence.heard() }) {
                self.sequences.unlist(origin);
            }
        }
    }

    /// Whether this daemon's positions imply a count: they have passed a retirement that covers it, and every daemon
    /// knows that retirement.
    fn is_implied(&self, count: Serial) -> bool {
        self.retirements.of(count.origin).any(|retirement| {
            let is_passed = self.sequences.logged(retirement.entry.origin) >= retirement.entry.number;
            is_passed && retirement.is_settled && count.number <= retirement.last.number
        })
    }

    pub(super) fn take_changes(&mut self) -> Changes {
        Changes {
            retirements: self.retirements.take_changes(),
            counts: self.sequences.take_changes(),
            rows: self.membership.take_changes(),
        }
    }

    pub(super) fn everything(&self) -> Changes {
        Changes {
            retirements: self.retirements.ids().collect(),
            counts: self.sequences.iter().map(|(origin, _)| origin).collect(),
            rows: self.membership.origins().collect(),
        }
    }

    /// The present values of what has changed, in the order in which they are announced.
    pub(super) fn items(&self, changes: &Changes) -> impl Iterator<Item = Item> {
        let retirements = changes.retirements.iter().filter_map(|id| self.retirements.get(*id).copied());
        let counts = changes.counts.iter().filter_map(|origin| self.count(*origin));
        let rows = changes.rows.iter().filter_map(|origin| self.membership.row(*origin).cloned());
        retirements.map(Item::Retirement).chain(counts.map(Item::Count)).chain(rows.map(Item::Row))
    }

    fn count(&self, origin: Incarnation) -> Option<Count> {
        let sequence = self.sequences.get(origin)?;
        Some(Count {
            origin,
            base: sequence.base(),
            have: sequence.have(),
            heard: sequence.heard(),
            written: sequence.written(),
            sum: sequence.checksum_at(sequence.have())?,
            is_retired: self.is_retired(origin),
        })
    }

    pub(super) fn merge_count(&mut self, count: &Count) {
        let origin = count.origin;
        if origin == self.sequences.own() {
            self.sequences.handle_replicated(count.have);
            return;
        }
        // A retired origin that this daemon has forgotten stays forgotten.
        if !count.is_retired {
            self.sequences.admit(origin);
        }
        self.sequences.hear_write(Serial { origin, number: count.written });
        self.sequences.hear(Serial { origin, number: count.heard });
    }

    /// Takes a row of another known origin, if it is newer than both its last row and its retirements.
    pub(super) fn merge_row(&mut self, row: Row) {
        if row.origin == self.sequences.own() || !self.sequences.contains(row.origin) {
            return;
        }
        let is_outdated = self.membership.row(row.origin).is_some_and(|known| row.version <= known.version);
        let is_retired = self.retirements.of(row.origin).any(|retirement| retirement.version >= row.version);
        if !is_outdated && !is_retired && self.membership.has_capacity_for(&row) {
            self.membership.insert(row);
        }
    }

    /// Takes a retirement that is new here. A peer's retirement can't take one of this daemon's own numbers.
    pub(super) fn merge_retirement(&mut self, retirement: Retirement, now: Millis) {
        let id = RetirementId::of(&retirement);
        if retirement.entry.origin == self.sequences.own() || self.retirements.get(id).is_some() {
            return;
        }
        if self.retirements.is_too_old(id) {
            self.skip_forgotten_retirement(retirement.entry, Millis(0), now);
            return;
        }
        for origin in [retirement.entry.origin, retirement.last.origin] {
            self.sequences.admit(origin);
            if !self.sequences.contains(origin) {
                return;
            }
        }
        self.add_retirement(retirement, now);
    }

    pub(super) fn add_retirement(&mut self, retirement: Retirement, now: Millis) {
        let Retirement { entry, last, version, .. } = retirement;
        if last.origin == self.sequences.own() {
            // This daemon was taken for dead. A newer row shows that it is not.
            self.membership.change_own_row(|row| row.version = row.version.max(version.saturating_add(1)));
        } else {
            self.sequences.hear(last);
            // This also renews the reachability for an origin without a row, which other rows may name.
            if self.membership.row(last.origin).is_none_or(|row| row.version <= version) {
                self.membership.remove(last.origin);
            }
        }
        self.sequences.insert_retirement(entry, last);
        let evicted = self.retirements.insert(retirement, now);
        if let Some(evicted) = evicted {
            self.forget_retirement(evicted, now);
        }
    }

    /// Cleans up after an evicted retirement, and forgets the retired origin unless something else still needs it.
    fn forget_retirement(&mut self, Retirement { entry, last, .. }: Retirement, now: Millis) {
        let summary = self.sequences.get(last.origin).map(Sequence::summary);
        let last_published_at = summary.and_then(|summary| summary.last_published_at()).unwrap_or_default();
        self.skip_forgotten_retirement(entry, last_published_at, now);
        self.sequences.remove_retirement(entry);

        let is_needed = self.membership.has_row(last.origin)
            || self.retirements.has_any_of(last.origin)
            || self.sequences.have(last.origin) > last.number;
        if !is_needed {
            self.sequences.remove(last.origin);
        }
    }

    /// Treats the number of a forgotten retirement like an evicted message on any topic. A position from before it then
    /// gets a gap, since it may lack messages of the retired origin.
    fn skip_forgotten_retirement(&mut self, entry: Serial, published_at: Millis, now: Millis) {
        if self.sequences.contains(entry.origin) {
            let trace = Trace { topic: None, number: entry.number, age_ms: now.since(published_at) };
            self.sequences.skip(entry, &[trace], now);
        }
    }

    pub(super) fn memory(&self) -> u64 {
        let entries = self.sequences.len() + self.retirements.len();
        entries as u64 * ORIGIN_BYTES + self.membership.memory() + self.sequences.summary_bytes()
    }
}
