//! Finds capacity for an object. Caches and spare objects make way, the least recently used first. What else is kept,
//! and what is fetched or being read, stays. So does a cache that is being audited.

use bytes::Bytes;

use super::store::{Body, Capacity, MAX_OBJECTS, Medium};
use super::{Copies, LocalCopy};
use crate::object::PIECE_BYTES;
use crate::status::{Refusal, Rejection, Status};
use crate::transfer::context::Context;
use crate::transfer::events::{Key, Warning};
use crate::transfer::role::Keeping;

/// The longest time to retry that a refusal names. Readers may finish, and objects be removed, before any expires.
const MAX_RETRY_MS: u64 = 30_000;
/// A cache that a peer has read within this time stays.
const READ_MS: u64 = 2_000;
/// A spare object stays for so long after a peer has passed a piece of it through: as long as a client may pause.
const PASSING_MS: u64 = 60_000;
/// An object goes to the first of these that has the capacity.
const MEDIA: [Medium; 2] = [Medium::Disk, Medium::Memory];

const TOO_LARGE: Rejection = Rejection::new(Status::PayloadTooLarge, "the object is too large");
pub(super) const VOLUME_FULL: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "the daemon has no room for the object: its volume is full or has failed, see its log. It must be larger than \
     storage.size",
    5_000,
);

impl Copies {
    /// The bytes that objects take in memory, and on the disk.
    pub(in crate::transfer) fn used(&self) -> (u64, u64) {
        (self.store.used().memory, self.store.used().disk)
    }

    /// About the size of the largest object that fits now.
    pub(in crate::transfer) fn capacity(&self, cx: &Context) -> u64 {
        let staying = self.evictable(cx).into_iter().fold(self.store.used(), |used, (_, freed)| used.minus(freed));
        let free = Capacity::limit(&cx.limits).minus(staying);
        if free.objects == 0 { 0 } else { free.memory.max(free.disk).min(cx.limits.max_object_bytes) }
    }

    /// Whether [`Self::allocate`] would succeed, and evict nothing.
    pub(in crate::transfer) fn has_unused(&self, cx: &Context, size: u64) -> bool {
        let mut choices = MEDIA.into_iter().map(|medium| self.choose_evicted(cx, Capacity::of(medium, size)));
        choices.find(|(_, lacking)| lacking.is_nothing()).is_some_and(|(evicted, _)| evicted.is_empty())
    }

    /// A body for so many bytes.
    pub(in crate::transfer) fn allocate(&mut self, cx: &mut Context, size: u64) -> Result<Body, Refusal> {
        MEDIA.into_iter().find_map(|medium| self.allocate_on(cx, medium, size)).ok_or_else(|| self.refusal(cx, size))
    }

    fn allocate_on(&mut self, cx: &mut Context, medium: Medium, size: u64) -> Option<Body> {
        let mut body = self.store.create(medium);
        if self.grow(cx, &mut body, size) {
            return Some(body);
        }
        self.release(body);
        None
    }

    pub(in crate::transfer) fn release(&mut self, body: Body) {
        self.store.release(body);
    }

    /// Writes the next piece of an upload. A body that cannot grow where it is moves to the other medium.
    pub(in crate::transfer) fn append(
        &mut self,
        cx: &mut Context,
        body: &mut Body,
        (index, piece): (u32, Bytes),
    ) -> Result<(), Refusal> {
        let size = u64::from(index) * PIECE_BYTES + piece.len() as u64;
        let mut written = Ok(());
        if size > body.size() && !self.grow(cx, body, size) {
            let other = if body.medium() == Medium::Disk { Medium::Memory } else { Medium::Disk };
            // Each piece is counted in one of the two bodies only.
            let mut old = self.store.forget(body);
            let Some(new) = self.allocate_on(cx, other, size) else {
                self.release(old);
                return Err(self.refusal(cx, size));
            };
            *body = new;
            written = self.store.move_pieces(&mut old, body);
            self.release(old);
        }
        written.and_then(|()| self.store.write(body, index, piece)).map_err(|error| {
            cx.warnings.push(Warning::Disk(error.to_string()));
            Rejection::retry_after(Status::Unavailable, "the daemon cannot write to its disk: see its log", 5_000)
                .into()
        })
    }

    /// Extends a body to so many bytes. Returns false if they don't fit.
    fn grow(&mut self, cx: &mut Context, body: &mut Body, size: u64) -> bool {
        if size > cx.limits.max_object_bytes {
            return false;
        }
        let (evicted, lacking) = self.choose_evicted(cx, Capacity::of(body.medium(), size).minus(body.capacity()));
        if !lacking.is_nothing() {
            return false;
        }
        evicted.into_iter().for_each(|key| self.remove(cx, key));
        // The volume may be fuller than the limits say.
        while let Err(error) = self.store.grow(body, size) {
            if !self.evict_from_disk(cx, None) {
                cx.warnings.push(Warning::VolumeFull(error.to_string()));
                return false;
            }
        }
        true
    }

    /// Evicts one copy that is on the disk. Returns whether there was any.
    pub(super) fn evict_from_disk(&mut self, cx: &mut Context, except: Option<Key>) -> bool {
        let found = self.evictable(cx).into_iter().find(|(key, freed)| freed.disk > 0 && Some(*key) != except);
        found.map(|(key, _)| self.remove(cx, key)).is_some()
    }

    /// Evicts the copies that exceed lowered limits.
    pub(in crate::transfer) fn shrink_to_limits(&mut self, cx: &mut Context) {
        self.choose_evicted(cx, Capacity::default()).0.into_iter().for_each(|key| self.remove(cx, key));
    }

    /// The copies to evict for more capacity, and what is lacking even then.
    fn choose_evicted(&self, cx: &Context, more: Capacity) -> (Vec<Key>, Capacity) {
        let mut lacking = self.store.used().plus(more).minus(Capacity::limit(&cx.limits));
        let mut evicted = Vec::new();
        for (key, freed) in if lacking.is_nothing() { Vec::new() } else { self.evictable(cx) } {
            if lacking.minus(freed) != lacking {
                lacking = lacking.minus(freed);
                evicted.push(key);
            }
        }
        (evicted, lacking)
    }

    fn evictable(&self, cx: &Context) -> Vec<(Key, Capacity)> {
        let mut copies: Vec<_> = self.iter().filter(|(key, copy)| makes_way(cx, *key, copy)).collect();
        copies.retain(|(key, copy)| copy.is_whole() && !self.pinned.contains(key));
        copies.sort_by_key(|(_, copy)| copy.used_at);
        copies.into_iter().map(|(key, copy)| (key, copy.body.capacity())).collect()
    }

    /// Names the limit because of which an object of at least this size does not fit.
    pub(in crate::transfer) fn refusal(&self, cx: &Context, size: u64) -> Refusal {
        if size > cx.limits.max_object_bytes {
            return Refusal(TOO_LARGE, format!(": cache.maxObjectSize is {} bytes", cx.limits.max_object_bytes));
        }
        let limit = Capacity::limit(&cx.limits);
        let needs = MEDIA.map(|medium| Capacity::of(medium, size));
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        let memory = format!("{} MiB of cache.memory", mib(limit.memory));
        let names = |[on_disk, _]: [Capacity; 2]| match (limit.disk, on_disk.disk) {
            (0, _) => (memory.clone(), "cache.memory and limits.memory"),
            (_, 0) => (format!("{memory}, which holds the hashes of all objects"), "cache.memory and limits.memory"),
            (disk, _) => (format!("{memory} or {} MiB of storage.size", mib(disk)), "storage.size"),
        };
        let beyond_empty = needs.map(|need| need.minus(limit));
        if !beyond_empty.iter().any(|lacking| lacking.is_nothing()) {
            let (limits, raise) = names(beyond_empty);
            return Refusal(TOO_LARGE, format!(": with its hashes, it doesn't fit into {limits}. Raise {raise}"));
        }
        let lacking = needs.map(|need| self.choose_evicted(cx, need).1);
        if lacking[0].is_nothing() {
            return VOLUME_FULL.into();
        }
        let kept = self.copies.values().filter(|copy| copy.keeping.is_keeper());
        let expiry_ms = kept.map(|copy| copy.description.expires_at_ms.saturating_sub(cx.time.unix_ms)).min();
        let retry_ms = expiry_ms.unwrap_or(0).clamp(1_000, MAX_RETRY_MS);
        let (limits, remedy) = match names(lacking) {
            _ if lacking[0].objects > 0 => (format!("its limit of {MAX_OBJECTS} objects"), "add daemons".to_owned()),
            (limits, raise) => (limits, format!("raise {raise}")),
        };
        Refusal(
            Rejection::retry_after(Status::QuotaExhausted, "the daemon has no room for the object", retry_ms),
            format!(" beside the others in {limits}. Remove some, wait until they expire, or {remedy}"),
        )
    }
}

/// Whether a copy may be evicted, as far as its role and the peers that read it are concerned.
fn makes_way(cx: &Context, key: Key, copy: &LocalCopy) -> bool {
    let now = cx.time.now;
    if copy.keeping == Keeping::No {
        return copy.readers.is_empty() || now.since(copy.used_at) >= READ_MS;
    }
    // A cache's readers can turn to a keeper. A keeper's readers may have nobody else.
    let is_read = !copy.readers.is_empty() || copy.passers.values().any(|at| now.since(*at) < PASSING_MS);
    !is_read && cx.is_spare(key, &copy.description)
}
