//! A daemon that was away while an object was removed would bring it back. So each daemon remembers removals as
//! tombstones, and tells them on every new peer stream.
//!
//! A removal has a time, and voids only the puts until then. The same bytes can be put again afterwards.

use std::collections::BTreeMap;

use overlay_protocol::identity::TenantId;
use overlay_protocol::object::ObjectName;

use crate::objects::model::key::ObjectKey;

/// The most removals that are remembered for each tenant. The oldest is evicted.
const MAX_REMOVALS: usize = 1_024;

/// The time of each object's latest removal, in milliseconds since 1970.
#[derive(Debug, Default)]
pub(in crate::objects) struct Removals(BTreeMap<ObjectKey, u64>);

impl Removals {
    /// Returns 0 if no removal is known.
    pub(in crate::objects) fn removed_at_ms(&self, key: ObjectKey) -> u64 {
        self.0.get(&key).copied().unwrap_or(0)
    }

    /// The removed objects of a tenant, each with the time of its removal.
    pub(in crate::objects) fn of(&self, tenant: TenantId) -> impl Iterator<Item = (ObjectKey, u64)> {
        let first = ObjectKey { tenant, name: ObjectName([0; 32]) };
        let last = ObjectKey { tenant, name: ObjectName([u8::MAX; 32]) };
        self.0.range(first..=last).map(|(key, at_ms)| (*key, *at_ms))
    }

    /// Adds a removal. Returns whether it is new, and recent enough to be remembered. Only such a removal is passed on,
    /// so that none circulates for ever.
    pub(in crate::objects) fn insert(&mut self, key: ObjectKey, at_ms: u64) -> bool {
        if at_ms <= self.removed_at_ms(key) {
            return false;
        }
        self.0.insert(key, at_ms);
        if self.of(key.tenant).count() > MAX_REMOVALS {
            self.forget_oldest(key.tenant);
        }
        self.0.contains_key(&key)
    }

    fn forget_oldest(&mut self, tenant: TenantId) {
        let oldest = self.of(tenant).min_by_key(|(_, at_ms)| *at_ms);
        if let Some((key, _)) = oldest {
            self.0.remove(&key);
        }
    }
}
