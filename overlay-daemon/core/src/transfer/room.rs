//! Finds room for an object. Caches make way, the least recently used first. What is kept, fetched or being read
//! stays.

use super::events::Warning;
use super::store::{Body, Medium, Room};
use super::{Engine, Key, Refusal};
use crate::status::{Rejection, Status};

/// The longest time to retry that a refusal names. Readers may finish, and objects be removed, before any expires.
const MAX_RETRY_MS: u64 = 30_000;
/// A cache that a neighbour has read within this time stays.
const READ_MS: u64 = 2_000;

impl Engine {
    /// An empty body for an object of unknown size, where there is more room.
    pub(super) fn allocate_open_ended(&mut self) -> Result<Body, Refusal> {
        let free_memory = Room::limit(&self.limits).minus(self.store.used()).memory;
        let has_disk = self.choose_evicted(Room::of(Medium::Disk, free_memory)).1.is_nothing();
        self.allocate_on(if has_disk { [Medium::Disk, Medium::Memory] } else { [Medium::Memory, Medium::Disk] }, 0)
    }

    /// A body for so many bytes, on the disk if possible.
    pub(super) fn allocate(&mut self, size: u64) -> Result<Body, Refusal> {
        self.allocate_on([Medium::Disk, Medium::Memory], size)
    }

    fn allocate_on(&mut self, media: [Medium; 2], size: u64) -> Result<Body, Refusal> {
        for medium in media {
            let mut body = self.store.create(medium);
            if self.grow(&mut body, size) {
                return Ok(body);
            }
            self.store.release(body);
        }
        Err(self.no_room(size))
    }

    /// Extends a body to so many bytes. False if there is no room.
    pub(super) fn grow(&mut self, body: &mut Body, size: u64) -> bool {
        if size > self.limits.max_object_bytes {
            return false;
        }
        let (evicted, lacking) = self.choose_evicted(Room::of(body.medium(), size).minus(body.room()));
        if !lacking.is_nothing() {
            return false;
        }
        evicted.into_iter().for_each(|key| self.drop_copy(key));
        // The volume may be fuller than the limits say.
        while let Err(error) = self.store.grow(body, size) {
            let Some((key, _)) = self.evictable().into_iter().find(|(_, room)| room.disk > 0) else {
                self.warnings.push(Warning::VolumeFull(error.to_string()));
                return false;
            };
            self.drop_copy(key);
        }
        true
    }

    /// Evicts the caches that exceed lowered limits.
    pub(super) fn shrink_to_limits(&mut self) {
        self.choose_evicted(Room::default()).0.into_iter().for_each(|key| self.drop_copy(key));
    }

    /// The caches to evict for more room, and what is lacking even then.
    fn choose_evicted(&self, more: Room) -> (Vec<Key>, Room) {
        let mut lacking = self.store.used().plus(more).minus(Room::limit(&self.limits));
        let mut evicted = Vec::new();
        for (key, room) in if lacking.is_nothing() { Vec::new() } else { self.evictable() } {
            if lacking.minus(room) != lacking {
                lacking = lacking.minus(room);
                evicted.push(key);
            }
        }
        (evicted, lacking)
    }

    fn evictable(&self) -> Vec<(Key, Room)> {
        let in_use = self.clients_keys();
        let mut caches: Vec<_> = self.copies.iter().filter(|(_, copy)| !copy.keeping.is_keeper()).collect();
        caches.retain(|(key, _)| !self.fetches.contains_key(key) && !in_use.contains(key));
        caches.retain(|(_, copy)| copy.readers.is_empty() || self.time.now.since(copy.used_at) >= READ_MS);
        caches.sort_by_key(|(_, copy)| copy.used_at);
        caches.into_iter().map(|(key, copy)| (*key, copy.body.room())).collect()
    }

    /// Why an object of at least this size doesn't fit.
    pub(super) fn no_room(&self, size: u64) -> Refusal {
        const TOO_LARGE: Rejection = Rejection::new(Status::PayloadTooLarge, "the object is too large");
        if size > self.limits.max_object_bytes {
            return Refusal(TOO_LARGE, format!(": cache.maxObjectSize is {} bytes", self.limits.max_object_bytes));
        }
        let limit = Room::limit(&self.limits);
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        let storage = match limit.disk {
            0 => String::new(),
            disk => format!(" and {} MiB of storage.size", mib(disk)),
        };
        let room = format!("{} MiB of cache.memory{storage}", mib(limit.memory));
        if [Medium::Disk, Medium::Memory].iter().all(|medium| !Room::of(*medium, size).minus(limit).is_nothing()) {
            return Refusal(TOO_LARGE, format!(": with its hashes, it doesn't fit into {room}"));
        }
        let kept = self.copies.values().filter(|copy| copy.keeping.is_keeper());
        let expiry_ms = kept.map(|copy| copy.description.expires_at_ms.saturating_sub(self.time.unix_ms)).min();
        let retry_ms = expiry_ms.unwrap_or(0).clamp(1_000, MAX_RETRY_MS);
        let rejection =
            Rejection::retry_after(Status::QuotaExhausted, "the daemon has no room for the object", retry_ms);
        if self.choose_evicted(Room::of(Medium::Disk, size)).1.is_nothing() {
            return Refusal(rejection, ": its volume is full or has failed, see its log".to_owned());
        }
        Refusal(rejection, format!(" beside the others in {room}. Remove some, wait until they expire, or add room"))
    }
}
