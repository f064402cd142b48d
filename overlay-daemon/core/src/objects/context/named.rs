//! The content of a large value is an object, which the value *names*. That object must live as long as the value does,
//! but the engine cannot see the values. So it keeps a list of the named objects, from the events that it is told.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::identity::TenantId;

use super::events::Naming;
use super::key::ObjectKey;

/// The objects that this daemon's values name. The limits on values also bound their number.
#[derive(Debug, Default)]
pub(super) struct NamedObjects {
    /// The number of each object's latest [`Naming`].
    namings: BTreeMap<ObjectKey, u64>,
    /// The named objects whose last copy may be gone. `losses` looks for them.
    suspects: BTreeSet<ObjectKey>,
    /// Whether the daemon has got the values of the mesh since its start. Until then, the list is incomplete.
    is_loaded: bool,
}

impl NamedObjects {
    pub(super) fn contains(&self, key: ObjectKey) -> bool {
        self.namings.contains_key(&key)
    }

    pub(super) fn latest_naming(&self, key: ObjectKey) -> Option<Naming> {
        let number = *self.namings.get(&key)?;
        Some(Naming { tenant: key.tenant, name: key.name, number })
    }

    pub(super) fn insert(&mut self, naming: Naming) {
        self.namings.insert(naming.into(), naming.number);
    }

    pub(super) fn remove(&mut self, key: ObjectKey) {
        self.namings.remove(&key);
        self.suspects.remove(&key);
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// The daemon has the values now. Any of their objects may have been lost when its previous process ended.
    pub(super) fn handle_loaded(&mut self) {
        self.is_loaded = true;
        self.suspects.extend(self.namings.keys());
    }

    /// Notes that the last copy of an object may be gone. That matters only if a value names it.
    pub(super) fn suspect(&mut self, key: ObjectKey) {
        if self.contains(key) {
            self.suspects.insert(key);
        }
    }

    pub(super) fn suspect_all_of(&mut self, tenant: TenantId) {
        self.suspects.extend(self.namings.keys().filter(|key| key.tenant == tenant));
    }

    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    pub(super) fn take_suspects(&mut self) -> BTreeSet<ObjectKey> {
        std::mem::take(&mut self.suspects)
    }
}
