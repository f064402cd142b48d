//! Removes an object from all daemons. Each passes the removal on, and remembers it for those that were away.

use std::collections::BTreeMap;

use super::events::StreamId;
use super::{Engine, Key};
use crate::identity::TenantId;
use crate::object::{Description, ObjectName, ObjectRecord, TTL_MS};

/// Removals that are remembered of each tenant. The oldest is forgotten.
const MAX_REMOVALS: usize = 1_024;
/// How far another daemon's clock may be ahead. Later times are inventions, which could block a name for good.
const MAX_SKEW_MS: u64 = 3_600_000;

/// For each removed object, until when its puts are void, in milliseconds since 1970.
#[derive(Debug, Default)]
pub(super) struct Removals(BTreeMap<Key, u64>);

impl Removals {
    pub(super) fn removed_at_ms(&self, key: Key) -> u64 {
        self.0.get(&key).copied().unwrap_or(0)
    }

    /// Returns whether it is new and remembered. Only then is it passed on, so that it doesn't go round for ever.
    fn insert(&mut self, key: Key, at_ms: u64) -> bool {
        if at_ms <= self.removed_at_ms(key) {
            return false;
        }
        self.0.insert(key, at_ms);
        let of_tenant = || self.0.range((key.0, ObjectName([0; 32]))..=(key.0, ObjectName([u8::MAX; 32])));
        if of_tenant().count() > MAX_REMOVALS
            && let Some((_, oldest)) = of_tenant().map(|(key, at_ms)| (*at_ms, *key)).min()
        {
            self.0.remove(&oldest);
        }
        self.0.contains_key(&key)
    }
}

impl Engine {
    /// Whether an object is within a possible lifetime, and wasn't removed.
    pub(super) fn is_alive(&self, key: Key, description: &Description) -> bool {
        let (now_ms, latest_ms) = (self.time.unix_ms, self.time.unix_ms + MAX_SKEW_MS);
        (self.removals.removed_at_ms(key) + 1..latest_ms).contains(&description.put_at_ms)
            && (now_ms + 1..latest_ms + TTL_MS.end()).contains(&description.expires_at_ms)
    }

    /// Drops an object that was put until `at_ms`, and tells the other neighbours.
    pub(super) fn remove(&mut self, from: Option<StreamId>, key: Key, at_ms: u64) {
        if at_ms > self.time.unix_ms + MAX_SKEW_MS {
            return;
        }
        if self.removals.insert(key, at_ms) {
            self.questions.remove(&key);
            self.links.broadcast(key.0, from, &ObjectRecord::Remove(key.1, at_ms));
        }
        if self.copies.get(&key).is_some_and(|copy| copy.description.put_at_ms <= at_ms) {
            self.drop_copy(key);
        }
    }

    pub(super) fn tell_removals(&mut self, link: StreamId, tenant: TenantId) {
        for (key, at_ms) in self.removals.0.iter().filter(|(key, _)| key.0 == tenant) {
            self.links.send(link, &ObjectRecord::Remove(key.1, *at_ms));
        }
    }
}
