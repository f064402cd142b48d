//! The origins that have ended. A retirement only shortens positions: if more of its origin turns up, they list it again.

use std::collections::{BTreeMap, BTreeSet};

use crate::counts::{Counts, Serial};
use crate::identity::Incarnation;
use crate::record::Retirement;
use crate::time::Millis;

/// Retirements that are remembered: four rolling restarts of the largest mesh.
const MAX_RETIREMENTS: usize = 4_096;

/// Orders retirements so that each comes after all that its author knew.
pub(in crate::gossip) type Key = (u64, Serial);

pub(super) fn key(retirement: &Retirement) -> Key {
    (retirement.generation, retirement.entry)
}

/// The newest retirements. A position from before a forgotten one gets a gap.
#[derive(Debug, Default)]
pub(super) struct Retirements {
    by_age: BTreeMap<Key, Retirement>,
    by_origin: BTreeMap<Incarnation, BTreeSet<Key>>,
    /// Those that some daemon may not know yet, and when they came.
    unsettled: BTreeMap<Key, Millis>,
    /// The newest one that was forgotten.
    forgotten: Option<Key>,
}

impl Retirements {
    pub(super) fn get(&self, key: &Key) -> Option<&Retirement> {
        self.by_age.get(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        self.by_age.keys().copied()
    }

    pub(super) fn len(&self) -> usize {
        self.by_age.len()
    }

    /// The retirements of an origin. Several daemons may have written one.
    pub(super) fn of(&self, origin: Incarnation) -> impl Iterator<Item = &Retirement> {
        self.by_origin.get(&origin).into_iter().flatten().filter_map(|key| self.by_age.get(key))
    }

    pub(super) fn is_forgotten(&self, retirement: &Retirement) -> bool {
        Some(key(retirement)) <= self.forgotten
    }

    pub(super) fn next_generation(&self) -> u64 {
        self.by_age.last_key_value().map_or(1, |((generation, _), _)| generation.saturating_add(1))
    }

    /// Adds a retirement. Returns the oldest one if there is no capacity for it any more.
    pub(super) fn insert(&mut self, retirement: Retirement, now: Millis) -> Option<Retirement> {
        self.by_origin.entry(retirement.last.origin).or_default().insert(key(&retirement));
        self.unsettled.extend((!retirement.is_settled).then_some((key(&retirement), now)));
        self.by_age.insert(key(&retirement), retirement);
        if self.by_age.len() <= MAX_RETIREMENTS {
            return None;
        }
        let (key, oldest) = self.by_age.pop_first()?;
        self.forgotten = Some(key);
        self.unsettled.remove(&key);
        if self.by_origin.get_mut(&oldest.last.origin).is_some_and(|keys| keys.remove(&key) && keys.is_empty()) {
            self.by_origin.remove(&oldest.last.origin);
        }
        Some(oldest)
    }

    /// Every daemon knows the retirements that came here until `until`.
    pub(super) fn settle(&mut self, until: Millis) {
        self.unsettled.retain(|key, came_at| {
            self.by_age.entry(*key).and_modify(|retirement| retirement.is_settled = *came_at <= until);
            *came_at > until
        });
    }

    /// Lists again the origins that a position leaves out because it has passed their retirement.
    pub(super) fn expand(&self, counts: &mut Counts) {
        for retirement in self.by_age.values().rev() {
            if counts.covers(retirement.entry) {
                counts.raise(retirement.last);
            }
        }
    }
}
