//! Keeps the copies of a client's tokens while nobody watches them, and counts its reads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::cache::{Audience, Feed, Health};
use super::types::ValueError;

/// How many tokens have a copy for their reads. Those with further ones go to a daemon.
const MAX_COPIES: usize = 32;
/// For how long the reads with a refused token go to a daemon, so that they don't open a session each.
const REFUSED: Duration = Duration::from_secs(10);

/// What a client holds in memory, and how often that has answered. See [`Values::with_copy`](super::Values::with_copy).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopyStats {
    /// Reads and lists that were answered from memory.
    pub reads_from_copy: u64,
    /// Those that needed a daemon.
    pub reads_from_daemons: u64,
    /// The values and recent deletions that all copies and watches hold.
    pub entries: u64,
    /// The bytes that those take.
    pub bytes: u64,
}

struct Slot {
    audience: Audience,
    /// None once a daemon has refused the token.
    feed: Option<Arc<Feed>>,
    since: Instant,
}

/// No feed's task owns this, so all of them end with the client.
#[derive(Default)]
pub(crate) struct Copies {
    slots: Mutex<Vec<Slot>>,
    reads_from_copy: AtomicU64,
    reads_from_daemons: AtomicU64,
}

impl Copies {
    /// The slots, without the feeds that have ended.
    fn slots(&self) -> MutexGuard<'_, Vec<Slot>> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        slots.retain_mut(|slot| match slot.feed.as_ref().map(|feed| feed.link.health.borrow().clone()) {
            None => slot.since.elapsed() < REFUSED,
            Some(Health::Ended(ValueError::Rejected(_))) => {
                slot.feed = None;
                slot.since = Instant::now();
                true
            }
            Some(health) => !matches!(health, Health::Ended(_)),
        });
        slots
    }

    /// Whether a read may begin a copy.
    pub(super) fn has_room_for(&self, audience: &Audience) -> bool {
        let slots = self.slots();
        slots.len() < MAX_COPIES && slots.iter().all(|slot| slot.audience != *audience)
    }

    pub(super) fn keep(&self, audience: Audience, feed: &Arc<Feed>) {
        let mut slots = self.slots();
        slots.retain(|slot| slot.audience != audience);
        if slots.len() < MAX_COPIES {
            slots.push(Slot { audience, feed: Some(Arc::clone(feed)), since: Instant::now() });
        }
    }

    pub(super) fn count_read(&self, is_from_copy: bool) {
        let counter = if is_from_copy { &self.reads_from_copy } else { &self.reads_from_daemons };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn stats(&self) -> CopyStats {
        CopyStats {
            reads_from_copy: self.reads_from_copy.load(Ordering::Relaxed),
            reads_from_daemons: self.reads_from_daemons.load(Ordering::Relaxed),
            ..CopyStats::default()
        }
    }
}

impl std::fmt::Debug for Copies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Copies").finish_non_exhaustive()
    }
}
