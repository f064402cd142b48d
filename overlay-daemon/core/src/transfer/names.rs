//! The objects that this daemon's values name, and those of them that may be lost.

use std::collections::{BTreeMap, BTreeSet};

use super::events::{Key, Naming};
use crate::identity::TenantId;

/// The limits of values bound it.
#[derive(Debug, Default)]
pub(super) struct Names {
    /// The number of each object's latest [`Naming`].
    named: BTreeMap<Key, u64>,
    /// The named objects that `losses` is to look for.
    suspects: BTreeSet<Key>,
    /// The daemon has got the values of the mesh since its start.
    is_loaded: bool,
}

impl Names {
    pub(super) fn contains(&self, key: Key) -> bool {
        self.named.contains_key(&key)
    }

    pub(super) fn naming(&self, key: Key) -> Option<Naming> {
        Some(Naming { tenant: key.0, name: key.1, number: *self.named.get(&key)? })
    }

    pub(super) fn insert(&mut self, naming: Naming) {
        self.named.insert(naming.key(), naming.number);
    }

    pub(super) fn remove(&mut self, key: Key) {
        self.named.remove(&key);
        self.suspects.remove(&key);
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// The daemon has the values now. Their objects may have ended with its predecessor.
    pub(super) fn handle_loaded(&mut self) {
        self.is_loaded = true;
        self.suspects.extend(self.named.keys());
    }

    /// The last copy of an object may be gone. That matters only if a value names it.
    pub(super) fn suspect(&mut self, key: Key) {
        if self.contains(key) {
            self.suspects.insert(key);
        }
    }

    pub(super) fn suspect_all_of(&mut self, tenant: TenantId) {
        self.suspects.extend(self.named.keys().filter(|key| key.0 == tenant));
    }

    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    pub(super) fn take_suspects(&mut self) -> BTreeSet<Key> {
        std::mem::take(&mut self.suspects)
    }
}
