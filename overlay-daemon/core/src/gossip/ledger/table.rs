//! The part of a ledger that peers exchange.

use std::collections::BTreeSet;

use super::retirements::{Key, key};
use super::{Ledger, MAX_ORIGINS, MAX_TABLE_BYTES};
use crate::counts::Serial;
use crate::identity::Incarnation;
use crate::record::{Count, Item, Retirement, Row, Trace};
use crate::time::Millis;

/// What has changed in a table. Each part is told only once the parts before it were: a count may include a retirement,
/// and a row that says that a session has ended vouches for the counts that its author had then.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Changes {
    pub(super) retirements: BTreeSet<Key>,
    pub(super) counts: BTreeSet<Incarnation>,
    pub(super) rows: BTreeSet<Incarnation>,
}

impl Changes {
    pub(in crate::gossip) fn is_empty(&self) -> bool {
        self.counts.is_empty() && self.has_only_counts()
    }

    pub(in crate::gossip) fn has_only_counts(&self) -> bool {
        self.retirements.is_empty() && self.rows.is_empty()
    }

    pub(in crate::gossip) fn extend(&mut self, other: &Self) {
        self.retirements.extend(&other.retirements);
        self.counts.extend(&other.counts);
        self.rows.extend(&other.rows);
    }

    /// An item was told.
    pub(in crate::gossip) fn remove(&mut self, item: &Item) {
        match item {
            Item::Retirement(retirement) => self.retirements.remove(&key(retirement)),
            Item::Count(count) => self.counts.remove(&count.origin),
            Item::Row(row) => self.rows.remove(&row.origin),
        };
    }
}

fn memory(row: &Row) -> u64 {
    96 + 24 * row.peers.len() as u64
}

impl Ledger {
    /// What has changed since the last call.
    pub(in crate::gossip) fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    pub(in crate::gossip) fn changes(&self) -> &Changes {
        &self.changes
    }

    /// The whole table, for a peer that has heard nothing.
    pub(in crate::gossip) fn everything(&self) -> Changes {
        Changes {
            retirements: self.retirements.keys().collect(),
            counts: self.sequences.keys().copied().collect(),
            rows: self.membership.rows.keys().copied().collect(),
        }
    }

    /// The present state of what has changed, in the order in which it is told.
    pub(in crate::gossip) fn items(&self, changes: &Changes) -> impl Iterator<Item = Item> {
        let count = |origin: &Incarnation| {
            let sequence = self.sequences.get(origin)?;
            let origin = *origin;
            let base = sequence.base();
            let have = sequence.have();
            let heard = sequence.heard();
            let written = sequence.written;
            let sum = sequence.sum_at(have)?;
            let is_retired = self.is_retired(origin);
            Some(Item::Count(Count { origin, base, have, heard, written, sum, is_retired }))
        };
        let retirements = changes.retirements.iter().filter_map(|key| self.retirements.get(key).copied());
        let rows = changes.rows.iter().filter_map(|origin| self.membership.rows.get(origin).cloned());
        retirements.map(Item::Retirement).chain(changes.counts.iter().filter_map(count)).chain(rows.map(Item::Row))
    }

    /// For how many milliseconds the mesh has counted.
    pub(in crate::gossip) fn mesh_age_ms(&self, now: Millis) -> u64 {
        now.since(self.history.born_at)
    }

    /// Whether an origin is retired, and has not said anything since.
    pub(super) fn is_retired(&self, origin: Incarnation) -> bool {
        !self.membership.rows.contains_key(&origin) && self.retirements.of(origin).next().is_some()
    }

    /// Whether it matters that a peer has an origin up to this number.
    pub(in crate::gossip) fn is_of_interest(&self, origin: Incarnation, have: u64) -> bool {
        self.listed.contains(&origin) || self.sequence(origin).is_some_and(|sequence| sequence.have() < have)
    }

    /// A peer told its count. Returns whether the origin is known here.
    pub(in crate::gossip) fn merge_count(&mut self, count: &Count) -> bool {
        if count.origin == self.own {
            self.shared = self.shared.max(count.have.min(self.have(self.own)));
            self.pass(self.own);
            return true;
        }
        let is_admitted = count.is_retired || self.admit(count.origin);
        self.hear_write(Serial { origin: count.origin, number: count.written }, false);
        is_admitted && self.change(count.origin, |sequence| sequence.hear(count.heard)).is_some()
    }

    /// A write of values may have been accepted. Its origin may be new here if it `is_running`. Returns whether it is known.
    pub(in crate::gossip) fn hear_write(&mut self, Serial { origin, number }: Serial, is_running: bool) -> bool {
        if is_running {
            self.admit(origin);
        }
        let Some(sequence) = self.sequences.get_mut(&origin) else { return false };
        if sequence.written < number {
            sequence.written = number;
            self.changes.counts.insert(origin);
            self.untaken_writes.insert(origin);
        }
        true
    }

    pub(in crate::gossip) fn has_untaken_writes(&self) -> bool {
        !self.untaken_writes.is_empty()
    }

    /// The origins that have written since the last call, each with its last number. One that was forgotten has none.
    pub(in crate::gossip) fn take_writes(&mut self) -> Vec<(Incarnation, Option<u64>)> {
        let origins = std::mem::take(&mut self.untaken_writes).into_iter();
        origins.map(|origin| (origin, self.sequence(origin).map(|known| known.written))).collect()
    }

    /// A peer told a row.
    pub(in crate::gossip) fn merge_row(&mut self, row: Row) {
        let known = self.membership.rows.get(&row.origin).map(|known| known.version);
        let retired = self.retirements.of(row.origin).map(|retirement| retirement.version);
        let is_new = known.into_iter().chain(retired).all(|version| version < row.version);
        let has_capacity = self.membership.bytes + memory(&row) <= MAX_TABLE_BYTES;
        if is_new && has_capacity && row.origin != self.own && self.sequences.contains_key(&row.origin) {
            self.set_row(row);
        }
    }

    pub(super) fn set_row(&mut self, row: Row) {
        self.remove_row(row.origin);
        self.changes.rows.insert(row.origin);
        self.membership.bytes += memory(&row);
        self.membership.rows.insert(row.origin, row);
    }

    fn remove_row(&mut self, origin: Incarnation) {
        self.membership.bytes -= self.membership.rows.remove(&origin).as_ref().map_or(0, memory);
        self.membership.is_stale = true;
    }

    /// Writes a new version of this daemon's row, if `change` changes it.
    pub(super) fn change_own_row(&mut self, change: impl FnOnce(&mut Row)) {
        let Some(before) = self.membership.rows.get(&self.own) else { return };
        let mut row = before.clone();
        change(&mut row);
        if row != *before {
            self.set_row(Row { version: row.version.saturating_add(1), ..row });
        }
    }

    /// A peer told a retirement. None can take a number of this daemon.
    pub(in crate::gossip) fn merge_retirement(&mut self, retirement: Retirement, now: Millis) {
        let Retirement { entry, last, .. } = retirement;
        if entry.origin == self.own || self.retirements.get(&key(&retirement)).is_some() {
            return;
        }
        if self.retirements.is_forgotten(&retirement) {
            self.raise_floor(entry, Millis(0), now);
        } else if self.admit(entry.origin) && self.admit(last.origin) {
            self.add_retirement(retirement, now);
        }
    }

    pub(super) fn add_retirement(&mut self, retirement: Retirement, now: Millis) {
        let Retirement { entry, last, version, .. } = retirement;
        if last.origin == self.own {
            self.change_own_row(|row| row.version = row.version.max(version.saturating_add(1)));
        } else {
            self.change(last.origin, |sequence| sequence.hear(last.number));
            if self.membership.rows.get(&last.origin).is_some_and(|row| row.version <= version) {
                self.remove_row(last.origin);
            }
        }
        self.change(entry.origin, |sequence| sequence.insert_retirement(entry.number, last));
        self.changes.retirements.insert(key(&retirement));
        self.state.has_news = true;
        if let Some(oldest) = self.retirements.insert(retirement, now) {
            self.forget(&oldest, now);
        }
    }

    /// Forgets a retirement, and with it its origin.
    fn forget(&mut self, &Retirement { entry, last, .. }: &Retirement, now: Millis) {
        let marks = self.sequence(last.origin).into_iter().flat_map(|sequence| sequence.summary().iter());
        let published_at = marks.map(|(_, mark)| mark.at).max().unwrap_or_default();
        self.raise_floor(entry, published_at, now);
        self.change(entry.origin, |sequence| sequence.remove_retirement(entry.number));
        let is_needed = self.membership.rows.contains_key(&last.origin) || self.is_retired(last.origin);
        if !is_needed && self.have(last.origin) <= last.number {
            let known = self.sequences.remove(&last.origin).unwrap_or_default();
            self.summary_bytes -= known.summary().memory();
            let is_news = known.written > 0 && self.untaken_writes.len() < MAX_ORIGINS;
            self.untaken_writes.extend(is_news.then_some(last.origin));
            self.listed.remove(&last.origin);
        }
    }

    /// A position before a forgotten retirement may lack messages of its origin, on any topic.
    fn raise_floor(&mut self, entry: Serial, published_at: Millis, now: Millis) {
        if self.sequences.contains_key(&entry.origin) {
            self.skip(entry, &[Trace { topic: None, number: entry.number, age_ms: now.since(published_at) }], now);
        }
    }
}
