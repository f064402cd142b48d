//! The memory of the sessions of feeds.
//!
//! A daemon sends as fast as a feed takes, and each read may bring a message of 1 MiB. So a session counts its socket's whole
//! buffer and one largest message. A live feed keeps both. A replay counts nothing between its attempts to connect, and the
//! message only while it reads. If that doesn't fit, the replay ends, and its readers wait at their positions for another.

use std::sync::Arc;

use overlay_protocol::feeds;
use overlay_protocol::frame::MAX_MESSAGE_BYTES;
use overlay_service::budget::{Budget, Priority};
use overlay_sync::CountedBytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::memory::{self, SESSION_BYTES};
use crate::problem::Problem;

/// So many replays run however short memory is, so that readers which are behind go on.
const RESERVED_REPLAYS: usize = 2;
/// So many replays try to connect at a time. In an outage, the others take no memory.
const MAX_DIALS: usize = 4;
/// The receive buffer of most sessions.
const SMALL_SOCKET_BYTES: usize = 512 << 10;
/// A small buffer would throttle a long link. So a few sessions get up to this one: a sixteenth of the budget, less 1 MiB.
const LARGE_SOCKET_BYTES: usize = 6 << 20;
/// The sessions with a large buffer: the live feeds of one token, and the first replays.
const LARGE_LIVE_SOCKETS: usize = feeds::MAX_LIVE;
const LARGE_REPLAY_SOCKETS: usize = 2;
/// The largest message while it is assembled, and in base64. Rendering it is a step, which the margin covers.
const MESSAGE_BYTES: usize = MAX_MESSAGE_BYTES / 3 * 4;
/// What a replay needs to begin.
const START_BYTES: usize = SESSION_BYTES + SMALL_SOCKET_BYTES + feeds::MIN_BYTES + MESSAGE_BYTES;

/// Admits the sessions of feeds to the budget.
#[derive(Debug)]
pub(super) struct SessionMemory {
    budget: Arc<Budget>,
    reserved: Semaphore,
    dials: Semaphore,
    large_live: Arc<Semaphore>,
    large_replays: Arc<Semaphore>,
    /// Up to which size the kernel lets a receive buffer grow by itself.
    max_tuned_bytes: Option<usize>,
}

/// What a session takes.
#[derive(Debug)]
pub(super) struct AdmittedSession {
    /// The most that the kernel may hold of what the daemon has sent. None leaves that to the kernel.
    pub(super) receive_buffer: Option<usize>,
    _large: Option<OwnedSemaphorePermit>,
    _memory: CountedBytes,
    next_message: CountedBytes,
}

/// What one replay takes.
#[derive(Debug)]
pub(super) struct AdmittedReplay<'a> {
    pub(super) session: AdmittedSession,
    all: &'a SessionMemory,
    reserved: Option<SemaphorePermit<'a>>,
}

impl SessionMemory {
    pub(super) fn new(budget: Arc<Budget>) -> Self {
        // Its last number is the maximum (tcp(7)).
        let sizes = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_rmem").unwrap_or_default();
        Self {
            budget,
            reserved: Semaphore::new(RESERVED_REPLAYS),
            dials: Semaphore::new(MAX_DIALS),
            large_live: Arc::new(Semaphore::new(LARGE_LIVE_SOCKETS)),
            large_replays: Arc::new(Semaphore::new(LARGE_REPLAY_SOCKETS)),
            max_tuned_bytes: sizes.split_whitespace().last().and_then(|bytes| bytes.parse().ok()),
        }
    }

    /// Admits a live feed, or refuses it with 503.
    pub(super) fn evict_and_admit_live(&self) -> Result<AdmittedSession, Problem> {
        drop(memory::evict_and_admit(&self.budget, Priority::Brief, START_BYTES)?);
        let mut session = self.count_session(&self.large_live);
        session.next_message.set(MESSAGE_BYTES);
        Ok(session)
    }

    /// Whether a further replay would have to wait.
    pub(super) fn is_short(&self) -> bool {
        !self.budget.could_fit(Priority::Lasting, START_BYTES + self.sixteenth())
    }

    /// Waits until a replay may try to connect.
    pub(super) async fn await_dial(&self) -> Option<SemaphorePermit<'_>> {
        self.budget.limit()?;
        self.dials.acquire().await.ok()
    }

    /// Admits a replay, unless it has to wait. Since it can, it stops a sixteenth of the budget earlier than other work.
    pub(super) fn evict_and_admit_replay(&self) -> Option<AdmittedReplay<'_>> {
        // The first replays are the reserved ones. Later, those would come on top of a full budget.
        let reserved = self.reserved.try_acquire().ok();
        if reserved.is_none() && !self.budget.evict_to_fit(Priority::Lasting, START_BYTES + self.sixteenth()) {
            return None;
        }
        Some(AdmittedReplay { session: self.count_session(&self.large_replays), all: self, reserved })
    }

    fn sixteenth(&self) -> usize {
        usize::try_from(self.budget.limit().unwrap_or(0) / 16).unwrap_or(0)
    }

    fn count_session(&self, large_sockets: &Arc<Semaphore>) -> AdmittedSession {
        let budget = &self.budget;
        let large_bytes = self.sixteenth().saturating_sub(1 << 20).clamp(SMALL_SOCKET_BYTES, LARGE_SOCKET_BYTES);
        let may_grow = budget.buffer_allowance() >= large_bytes.cast_signed();
        let large = if may_grow { Arc::clone(large_sockets).try_acquire_owned().ok() } else { None };
        let bytes = if large.is_some() { large_bytes } else { SMALL_SOCKET_BYTES };
        // A size that a program asks for is capped by net.core.rmem_max, which is often too low for a long link.
        let is_left_to_kernel = budget.limit().is_none() || self.max_tuned_bytes.is_some_and(|max| max <= bytes);
        AdmittedSession {
            receive_buffer: (!is_left_to_kernel).then_some(bytes),
            _large: large,
            _memory: budget.count(SESSION_BYTES + bytes),
            next_message: budget.count(0),
        }
    }
}

impl AdmittedReplay<'_> {
    /// Reserves the next message. False if the replay has to end.
    pub(super) fn evict_for_message(&mut self) -> bool {
        let fits = self.all.budget.evict_to_fit(Priority::Upload, MESSAGE_BYTES + self.all.sixteenth());
        if !fits && self.reserved.is_none() {
            self.reserved = self.all.reserved.try_acquire().ok();
        }
        self.session.next_message.set(MESSAGE_BYTES);
        fits || self.reserved.is_some()
    }

    /// Notes that a read has ended. Its message counts itself from now on.
    pub(super) fn handle_read(&mut self) {
        self.session.next_message.set(0);
    }
}

#[cfg(test)]
mod tests {
    use overlay_sync::ByteCounter;

    use super::*;

    const LIMIT: u64 = 116 << 20;

    fn sessions(max_tuned_bytes: usize) -> SessionMemory {
        let budget = Arc::new(Budget::fixed(ByteCounter::default(), LIMIT, ()));
        SessionMemory { max_tuned_bytes: Some(max_tuned_bytes), ..SessionMemory::new(budget) }
    }

    #[test]
    fn replays_that_read_leave_room_and_a_large_socket_for_a_live_feed() {
        let sessions = sessions(32 << 20);
        let reading = || {
            let mut replay = sessions.evict_and_admit_replay()?;
            replay.evict_for_message().then_some(replay)
        };
        let mut replays: Vec<_> = std::iter::from_fn(reading).collect();
        let large = replays.iter().filter(|replay| replay.session.receive_buffer == Some(LARGE_SOCKET_BYTES)).count();
        assert_eq!((replays.len(), large), (47, LARGE_REPLAY_SOCKETS));
        assert_eq!(sessions.evict_and_admit_live().unwrap().receive_buffer, Some(SMALL_SOCKET_BYTES));

        replays.iter_mut().for_each(AdmittedReplay::handle_read);
        assert!(!sessions.is_short());
        assert_eq!(sessions.evict_and_admit_live().unwrap().receive_buffer, Some(LARGE_SOCKET_BYTES));
    }

    #[test]
    fn the_kernel_chooses_a_size_only_within_what_is_counted() {
        assert_eq!(sessions(LARGE_SOCKET_BYTES).evict_and_admit_live().unwrap().receive_buffer, None);
        assert!(sessions(LARGE_SOCKET_BYTES + 1).evict_and_admit_live().unwrap().receive_buffer.is_some());
    }

    #[test]
    fn two_replays_go_on_in_a_full_budget() {
        let sessions = sessions(32 << 20);
        let mut admitted: Vec<_> = (0..4).filter_map(|_| sessions.evict_and_admit_replay()).collect();
        let _others = sessions.budget.count(LIMIT as usize);
        assert!(sessions.evict_and_admit_replay().is_none() && sessions.evict_and_admit_live().is_err());
        let go_on: Vec<_> = admitted.iter_mut().map(AdmittedReplay::evict_for_message).collect();
        assert_eq!(go_on, [true, true, false, false]);
    }
}
