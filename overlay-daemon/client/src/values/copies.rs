//! Keeps the copies of a client's tokens alive between reads, and counts the reads.
//!
//! A mirror ends with its last owner, and a read owns it only for a moment. So the client owns each copy too, until the
//! copy has evicted all its keys or its token is refused.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::error::ValueError;
use super::mirror_spec::{MirrorSpec, MirrorStatus};
use super::views::MirrorHandle;

/// How many tokens can have a copy. Reads with further tokens go to a daemon.
const MAX_COPIES: usize = 32;
/// How long a token gets no new copy after a daemon has refused it. Otherwise each of its reads would open a session.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// What a client holds in memory, and how many reads were answered from there. See
/// [`Values::with_copy`](super::Values::with_copy).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopyStats {
    /// Reads and lists that were answered from memory.
    pub reads_from_copy: u64,
    /// Reads and lists that needed a daemon.
    pub reads_from_daemons: u64,
    /// The values and recent deletions that all copies and watches hold.
    pub entries: u64,
    /// The bytes that those entries take.
    pub bytes: u64,
}

/// The copy of one token.
struct Slot {
    spec: MirrorSpec,
    state: SlotState,
}

enum SlotState {
    Running(Arc<MirrorHandle>),
    /// A daemon has refused the token, which was noticed at this time.
    Refused(Instant),
    Free,
}

impl Slot {
    /// Lets go of a mirror that has ended, and of a refusal that is old enough.
    fn refresh(&mut self) {
        match &self.state {
            SlotState::Running(mirror) => {
                let status = mirror.signals.status.borrow().clone();
                match status {
                    MirrorStatus::Ended(ValueError::Rejected(_)) => self.state = SlotState::Refused(Instant::now()),
                    MirrorStatus::Ended(_) => self.state = SlotState::Free,
                    _ => {}
                }
            }
            SlotState::Refused(since) if since.elapsed() >= REFUSAL_PAUSE => self.state = SlotState::Free,
            SlotState::Refused(_) | SlotState::Free => {}
        }
    }
}

/// The copies of one client.
///
/// The `ValueViews` can't own them. Each mirror holds an `Arc` of them, so that would be a reference cycle.
#[derive(Default)]
pub(crate) struct Copies {
    slots: Mutex<Vec<Slot>>,
    reads_from_copy: AtomicU64,
    reads_from_daemons: AtomicU64,
}

impl Copies {
    /// Whether a read may start the copy with this spec.
    pub(super) fn may_start(&self, spec: &MirrorSpec) -> bool {
        let slots = self.lock_and_prune();
        slots.len() < MAX_COPIES && slots.iter().all(|slot| slot.spec != *spec)
    }

    /// Keeps `mirror` alive as the copy with this spec, unless there are too many.
    pub(super) fn keep(&self, spec: MirrorSpec, mirror: &Arc<MirrorHandle>) {
        let mut slots = self.lock_and_prune();
        slots.retain(|slot| slot.spec != spec);
        if slots.len() < MAX_COPIES {
            slots.push(Slot { spec, state: SlotState::Running(Arc::clone(mirror)) });
        }
    }

    fn lock_and_prune(&self) -> MutexGuard<'_, Vec<Slot>> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        for slot in slots.iter_mut() {
            slot.refresh();
        }
        slots.retain(|slot| !matches!(slot.state, SlotState::Free));
        slots
    }

    pub(super) fn count_hit(&self) {
        self.reads_from_copy.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_miss(&self) {
        self.reads_from_daemons.fetch_add(1, Ordering::Relaxed);
    }

    /// The counts of reads. The other fields are 0.
    pub(super) fn read_counts(&self) -> CopyStats {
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
