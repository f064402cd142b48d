//! The content of a large value is an object, which the value *names*. That object must live as long as the value does,
//! but the engine cannot see the values. So it keeps a list of the named objects, from the events that it is told.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::identity::TenantId;

use crate::objects::model::events::Naming;
use crate::objects::model::key::ObjectKey;

/// The objects that this daemon's values name. The limits on values also bound their number.
#[derive(Debug, Default)]
pub(in crate::objects) struct NamedObjects {
    /// The number of each object's latest [`Naming`].
    namings: BTreeMap<ObjectKey, u64>,
    /// The named objects whose last copy may be gone. `losses` looks for them.
    suspects: BTreeSet<ObjectKey>,
    /// Whether the daemon has got the values of the mesh since its start. Until then, the list is incomplete.
    is_loaded: bool,
}

impl NamedObjects {
    pub(in crate::objects) fn contains(&self, key: ObjectKey) -> bool {
        self.namings.contains_key(&key)
    }

    pub(in crate::objects) fn latest_naming(&self, key: ObjectKey) -> Option<Naming> {
        let number = *self.namings.get(&key)?;
        Some(Naming { tenant: key.tenant, name: key.name, number })
    }

    pub(in crate::objects) fn insert(&mut self, naming: Naming) {
        self.namings.insert(naming.into(), naming.number);
    }

    pub(in crate::objects) fn remove(&mut self, key: ObjectKey) {
        self.namings.remove(&key);
        self.suspects.remove(&key);
    }

    pub(in crate::objects) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// The daemon has the values now. Any of their objects may have been lost when its previous process ended.
    pub(in crate::objects) fn handle_loaded(&mut self) {
        self.is_loaded = true;
        self.suspects.extend(self.namings.keys());
    }

    /// Notes that the last copy of an object may be gone. That matters only if a value names it.
    pub(in crate::objects) fn suspect(&mut self, key: ObjectKey) {
        if self.contains(key) {
            self.suspects.insert(key);
        }
    }

    pub(in crate::objects) fn suspect_all_of(&mut self, tenant: TenantId) {
        self.suspects.extend(self.namings.keys().filter(|key| key.tenant == tenant));
    }

    pub(in crate::objects) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    pub(in crate::objects) fn take_suspects(&mut self) -> BTreeSet<ObjectKey> {
        std::mem::take(&mut self.suspects)
    }
}
