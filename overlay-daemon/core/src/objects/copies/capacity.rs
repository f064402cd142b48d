//! Memory and disk are limited, so a new object may have to evict others.
//!
//! Cached and spare objects are evicted, the least recently used first. A copy stays if it is kept and not spare, if it
//! is being fetched or read, or if it awaits its keeper check. Nothing is evicted for an object that would
//! exceed the limits anyway.

use bytes::Bytes;
use overlay_protocol::object::PIECE_BYTES;
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::{ErrorReason, Setting, Status};

use super::Copies;
use super::local_copy::LocalCopy;
use super::store::{Body, MAX_OBJECTS, Medium, Space};
use crate::objects::context::Context;
use crate::objects::copies::role::Role;
use crate::objects::model::events::Warning;
use crate::objects::model::key::ObjectKey;

/// The bounds of the time after which a refusal says to retry. The upper one is short, since readers may finish, and
/// objects may be removed, long before any expires.
const MIN_RETRY_MS: u64 = 1_000;
const MAX_RETRY_MS: u64 = 30_000;
/// A cached copy that peers fetch stays for this long after its last use.
const CACHE_READ_MS: u64 = 2_000;
/// A spare object stays for this long after a peer has passed a piece of it through. A client may pause as long.
const PASS_THROUGH_READ_MS: u64 = 60_000;
/// An object goes to the first of these that has the capacity.
const MEDIA: [Medium; 2] = [Medium::Disk, Medium::Memory];

const TOO_LARGE: Rejection = Rejection::new(Status::PayloadTooLarge, "the object is too large");
const WRITE_FAILED: Rejection =
    Rejection::retry_after(Status::Unavailable, "the daemon cannot write to its disk: see its log", 5_000);
pub(super) const VOLUME_FULL: Rejection = Rejection::retry_after(
    Status::QuotaExhausted,
    "the daemon has no room for the object: its volume is full or has failed, see its log. It must be larger than \
     storage.size",
    5_000,
)
.because(ErrorReason::NoRoom);

/// What it takes to find some more space.
struct EvictionPlan {
    victims: Vec<ObjectKey>,
    /// The space that is lacking even after the victims are gone.
    shortfall: Space,
}

impl EvictionPlan {
    fn is_enough(&self) -> bool {
        self.shortfall.is_zero()
    }
}

/// The limits that an object runs into, in the words of a refusal.
struct LimitText {
    /// The limits with their sizes.
    limits: String,
    /// The settings that raise them.
    settings: &'static str,
    /// The first of them, for programs.
    first: Setting,
}

impl LimitText {
    /// `disk_shortfall` is what the object would lack if it were stored on the disk.
    fn new(limit: Space, disk_shortfall: Space) -> Self {
        const MEMORY_SETTINGS: &str = "cache.memory and limits.memory";
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        let memory = format!("{} MiB of cache.memory", mib(limit.memory));
        if limit.disk == 0 {
            Self { limits: memory, settings: MEMORY_SETTINGS, first: Setting::CacheBytes }
        } else if disk_shortfall.disk == 0 {
            let limits = format!("{memory}, which holds the hashes of all objects");
            Self { limits, settings: MEMORY_SETTINGS, first: Setting::CacheBytes }
        } else {
            let limits = format!("{memory} or {} MiB of storage.size", mib(limit.disk));
            Self { limits, settings: "storage.size", first: Setting::StorageBytes }
        }
    }
}

impl Copies {
    pub(in crate::objects) fn used_memory_bytes(&self) -> u64 {
        self.store.used().memory
    }

    pub(in crate::objects) fn used_disk_bytes(&self) -> u64 {
        self.store.used().disk
    }

    /// About the size of the largest object that fits now, if all that may be evicted is.
    pub(in crate::objects) fn capacity(&self, cx: &Context) -> u64 {
        let free = self.free_space(cx);
        free.memory.max(free.disk).min(cx.limits.max_object_bytes)
    }

    /// The most bytes that further objects can have together, if all that may be evicted is.
    pub(in crate::objects) fn free_bytes(&self, cx: &Context) -> u64 {
        let free = self.free_space(cx);
        free.memory.saturating_add(free.disk)
    }

    fn free_space(&self, cx: &Context) -> Space {
        let mut staying = self.store.used();
        for (_, copy) in self.evictable(cx) {
            staying = staying.minus(copy.body.space());
        }
        let free = Space::limit(&cx.limits).minus(staying);
        if free.objects == 0 { Space::default() } else { free }
    }

    /// Whether [`Self::allocate`] would succeed, and evict nothing.
    pub(in crate::objects) fn fits_without_eviction(&self, cx: &Context, size: u64) -> bool {
        for medium in MEDIA {
            let plan = self.plan_eviction(cx, Space::of(medium, size));
            if plan.is_enough() {
                return plan.victims.is_empty();
            }
        }
        false
    }

    /// Makes a body for this many bytes, and evicts other copies if it must.
    pub(in crate::objects) fn allocate(&mut self, cx: &mut Context, size: u64) -> Result<Body, Refusal> {
        for medium in MEDIA {
            if let Some(body) = self.allocate_on(cx, medium, size) {
                return Ok(body);
            }
        }
        Err(self.refusal(cx, size))
    }

    fn allocate_on(&mut self, cx: &mut Context, medium: Medium, size: u64) -> Option<Body> {
        let mut body = self.store.create(medium);
        let has_grown = self.grow(cx, &mut body, size);
        if !has_grown {
            self.release(body);
            return None;
        }
        Some(body)
    }

    pub(in crate::objects) fn release(&mut self, body: Body) {
        self.store.release(body);
    }

    /// Writes the next piece of an upload. A body that cannot grow where it is moves to the other medium.
    pub(in crate::objects) fn append(
        &mut self,
        cx: &mut Context,
        body: &mut Body,
        index: u32,
        piece: Bytes,
    ) -> Result<(), Refusal> {
        let size = u64::from(index) * PIECE_BYTES + piece.len() as u64;
        if size > body.size() {
            let has_grown = self.grow(cx, body, size);
            if !has_grown {
                self.move_to_other_medium(cx, body, size)?;
            }
        }
        self.store.write(body, index, piece).map_err(|error| report_write_error(cx, &error))
    }

    /// Moves a body to the other medium, and extends it there to this many bytes. If they don't fit, it is left empty.
    fn move_to_other_medium(&mut self, cx: &mut Context, body: &mut Body, size: u64) -> Result<(), Refusal> {
        let other_medium = match body.medium() {
            Medium::Disk => Medium::Memory,
            Medium::Memory => Medium::Disk,
        };
        // The old body stops counting first, or the object would need its space twice.
        let mut old_body = self.store.take_uncounted(body);
        let Some(new_body) = self.allocate_on(cx, other_medium, size) else {
            self.release(old_body);
            return Err(self.refusal(cx, size));
        };
        *body = new_body;
        let moved = self.store.move_pieces(&mut old_body, body);
        self.release(old_body);
        moved.map_err(|error| report_write_error(cx, &error))
    }

    /// Extends a body to this many bytes. Returns false if they don't fit.
    fn grow(&mut self, cx: &mut Context, body: &mut Body, size: u64) -> bool {
        if size > cx.limits.max_object_bytes {
            return false;
        }
        let additional = Space::of(body.medium(), size).minus(body.space());
        let plan = self.plan_eviction(cx, additional);
        if !plan.is_enough() {
            return false;
        }
        self.evict(cx, plan);
        // The volume may be fuller than the limits say.
        while let Err(error) = self.store.grow(body, size) {
            let Some(victim) = self.next_victim_on_disk(cx, None) else {
                cx.warnings.push(Warning::VolumeFull(error.to_string()));
                return false;
            };
            self.remove(cx, victim);
        }
        true
    }

    /// Evicts the copies that exceed lowered limits.
    pub(in crate::objects) fn shrink_to_limits(&mut self, cx: &mut Context) {
        let plan = self.plan_eviction(cx, Space::default());
        self.evict(cx, plan);
    }

    fn evict(&mut self, cx: &mut Context, plan: EvictionPlan) {
        for victim in plan.victims {
            self.remove(cx, victim);
        }
    }

    /// The copy on the disk that is next to be evicted.
    pub(super) fn next_victim_on_disk(&self, cx: &Context, except: Option<ObjectKey>) -> Option<ObjectKey> {
        let evictable = self.evictable(cx);
        let (victim, _) = evictable.iter().find(|(key, copy)| copy.body.space().disk > 0 && Some(*key) != except)?;
        Some(*victim)
    }

    /// Chooses the copies to evict so that `additional` space fits within the limits.
    fn plan_eviction(&self, cx: &Context, additional: Space) -> EvictionPlan {
        let shortfall = self.store.used().plus(additional).minus(Space::limit(&cx.limits));
        let mut plan = EvictionPlan { victims: Vec::new(), shortfall };
        if plan.is_enough() {
            return plan;
        }
        for (key, copy) in self.evictable(cx) {
            // A copy stays if it frees nothing that is lacking. For example, one in memory stays if only the disk is
            // full.
            let shortfall_without_copy = plan.shortfall.minus(copy.body.space());
            if shortfall_without_copy != plan.shortfall {
                plan.shortfall = shortfall_without_copy;
                plan.victims.push(key);
            }
        }
        plan
    }

    /// The copies that may be evicted, the least recently used first.
    fn evictable(&self, cx: &Context) -> Vec<(ObjectKey, &LocalCopy)> {
        let mut copies: Vec<_> = self.iter().filter(|(key, copy)| self.is_evictable(cx, *key, copy)).collect();
        copies.sort_by_key(|(_, copy)| copy.used_at);
        copies
    }

    fn is_evictable(&self, cx: &Context, key: ObjectKey, copy: &LocalCopy) -> bool {
        if !copy.is_whole() || self.pinned.contains(&key) {
            return false;
        }
        let now = cx.time.now;
        let is_fetched_by_peer = !copy.readers.is_empty();
        if copy.role == Role::Cached {
            // The readers of a cached copy can turn to a keeper, so it waits for them only while they make progress.
            return !is_fetched_by_peer || now.since(copy.used_at) >= CACHE_READ_MS;
        }
        // The readers of any other copy may have nobody else to turn to.
        let is_passed_through = copy.pass_through_readers.values().any(|at| now.since(*at) < PASS_THROUGH_READ_MS);
        !is_fetched_by_peer && !is_passed_through && cx.is_spare(key, &copy.description)
    }

    /// Explains why an object of at least this size does not fit, and what to do about it.
    pub(in crate::objects) fn refusal(&self, cx: &Context, size: u64) -> Refusal {
        if size > cx.limits.max_object_bytes {
            return Refusal(TOO_LARGE, format!(": cache.maxObjectSize is {} bytes", cx.limits.max_object_bytes));
        }
        let limit = Space::limit(&cx.limits);
        let on_disk = Space::of(Medium::Disk, size);
        let in_memory = Space::of(Medium::Memory, size);
        let fits_alone = on_disk.minus(limit).is_zero() || in_memory.minus(limit).is_zero();
        if !fits_alone {
            let LimitText { limits, settings, first } = LimitText::new(limit, on_disk.minus(limit));
            let detail = format!(": with its hashes, it doesn't fit into {limits}. Raise {settings}");
            return Refusal(TOO_LARGE.no_room_in(first), detail);
        }

        let shortfall = self.plan_eviction(cx, on_disk).shortfall;
        if shortfall.is_zero() {
            // The limits allow the object, so it is the volume that has refused it.
            return VOLUME_FULL.into();
        }
        let rejection =
            Rejection::retry_after(Status::QuotaExhausted, "the daemon has no room for the object", self.retry_ms(cx))
                .because(ErrorReason::NoRoom);
        // Removing the object of a value would make its key unknown.
        let holds_values = self.iter().any(|(key, _)| cx.named.contains(key));
        let advice = if holds_values {
            "A value keeps its old version until the new one is stored, so both versions must fit. Delete values, \
             remove objects that no value uses"
        } else {
            "Remove some, wait until they expire"
        };
        let detail = |limits: &str, remedy: &str| format!(" beside the others in {limits}. {advice}, or {remedy}");
        if shortfall.objects > 0 {
            return Refusal(rejection, detail(&format!("its limit of {MAX_OBJECTS} objects"), "add daemons"));
        }
        let LimitText { limits, settings, first } = LimitText::new(limit, shortfall);
        Refusal(rejection.no_room_in(first), detail(&limits, &format!("raise {settings}")))
    }

    /// When a refused client should try again: about when the next kept object expires.
    fn retry_ms(&self, cx: &Context) -> u64 {
        let kept = self.copies.values().filter(|copy| copy.role.is_keeper());
        let next_expiry_ms = kept.map(|copy| copy.description.expires_at_ms).min().unwrap_or(0);
        next_expiry_ms.saturating_sub(cx.time.unix_ms).clamp(MIN_RETRY_MS, MAX_RETRY_MS)
    }
}

/// Logs the error, and returns what the client is told.
fn report_write_error(cx: &mut Context, error: &std::io::Error) -> Refusal {
    cx.warnings.push(Warning::Disk(error.to_string()));
    WRITE_FAILED.into()
}
