//! The objects that were removed. Each daemon passes a removal on, and remembers it for peers that were away.

use std::collections::BTreeMap;

use super::events::Key;
use crate::identity::TenantId;
use crate::object::ObjectName;

/// The most removals that are remembered for each tenant. The oldest is forgotten.
const MAX_REMOVALS: usize = 1_024;

/// For each removed object, until when its puts are void, in milliseconds since 1970.
#[derive(Debug, Default)]
pub(super) struct Removals(BTreeMap<Key, u64>);

impl Removals {
    pub(super) fn removed_at_ms(&self, key: Key) -> u64 {
        self.0.get(&key).copied().unwrap_or(0)
    }

    pub(super) fn of(&self, tenant: TenantId) -> impl Iterator<Item = (ObjectName, u64)> {
        let keys = (tenant, ObjectName([0; 32]))..=(tenant, ObjectName([u8::MAX; 32]));
        self.0.range(keys).map(|(key, at_ms)| (key.1, *at_ms))
    }

    /// Returns whether it is new and remembered. Only then is it passed on, so that it does not circulate for ever.
    pub(super) fn insert(&mut self, key: Key, at_ms: u64) -> bool {
        if at_ms <= self.removed_at_ms(key) {
            return false;
        }
        self.0.insert(key, at_ms);
        if self.of(key.0).count() > MAX_REMOVALS
            && let Some((oldest, _)) = self.of(key.0).min_by_key(|(_, at_ms)| *at_ms)
        {
            self.0.remove(&(key.0, oldest));
        }
        self.0.contains_key(&key)
    }
}
