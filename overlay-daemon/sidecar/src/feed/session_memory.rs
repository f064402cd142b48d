//! The memory of the sessions of feeds.
//!
//! Each read may bring a message of 1 MiB. So a session counts one largest message beside its receive buffer. A live feed
//! keeps both. A replay counts nothing between its attempts to connect, and the
//! message only while it reads. If that doesn't fit, the replay ends, and its readers wait at their positions for another.

use std::sync::Arc;

use overlay_process::budget::{Budget, Priority};
use overlay_protocol::client::feeds;
use overlay_protocol::frame::MAX_MESSAGE_BYTES;
use overlay_shared_state::CountedBytes;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::memory::{self, SESSION_BYTES};
use crate::problem::Problem;
use crate::receive_buffers::{ReceiveBuffer, ReceiveBuffers, SMALL_BYTES};

/// So many replays run however short memory is, so that readers which are behind go on.
const RESERVED_REPLAYS: usize = 1;
/// So many replays try to connect at a time. In an outage, the others take no memory.
const MAX_DIALS: usize = 4;
/// The sessions with a large buffer: the live feeds of one token, and the first replays.
const LARGE_LIVE_BUFFERS: usize = feeds::MAX_LIVE;
const LARGE_REPLAY_BUFFERS: usize = 2;
/// What a replay needs to begin.
const START_BYTES: usize = SESSION_BYTES + SMALL_BYTES + feeds::MIN_BYTES + MAX_MESSAGE_BYTES;

/// Admits the sessions of feeds to the budget.
#[derive(Debug)]
pub(super) struct SessionMemory {
    budget: Arc<Budget>,
    reserved: Semaphore,
    dials: Semaphore,
    live_buffers: ReceiveBuffers,
    replay_buffers: ReceiveBuffers,
}

/// What a session takes.
#[derive(Debug)]
pub(super) struct AdmittedSession {
    pub(super) receive_buffer: ReceiveBuffer,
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
        Self {
            live_buffers: ReceiveBuffers::new(Arc::clone(&budget), LARGE_LIVE_BUFFERS),
            replay_buffers: ReceiveBuffers::new(Arc::clone(&budget), LARGE_REPLAY_BUFFERS),
            budget,
            reserved: Semaphore::new(RESERVED_REPLAYS),
            dials: Semaphore::new(MAX_DIALS),
        }
    }

    /// Admits a live feed, or refuses it with 503.
    pub(super) fn evict_and_admit_live(&self) -> Result<AdmittedSession, Problem> {
        drop(memory::evict_and_admit(&self.budget, Priority::Brief, START_BYTES)?);
        let mut session = self.count_session(&self.live_buffers);
        session.next_message.set(MAX_MESSAGE_BYTES);
        Ok(session)
    }

    /// Whether a further replay would have to wait.
    pub(super) fn is_short(&self) -> bool {
        !self.budget.could_fit(Priority::Lasting, START_BYTES + self.replay_headroom())
    }

    /// Waits until a replay may try to connect.
    pub(super) async fn await_dial(&self) -> Option<SemaphorePermit<'_>> {
        self.budget.limit()?;
        self.dials.acquire().await.ok()
    }

    /// Admits a replay, unless it has to wait.
    pub(super) fn evict_and_admit_replay(&self) -> Option<AdmittedReplay<'_>> {
        // The first replay is the reserved one. Later, that would come on top of a full budget.
        let reserved = self.reserved.try_acquire().ok();
        if reserved.is_none() && !self.budget.evict_to_fit(Priority::Lasting, START_BYTES + self.replay_headroom()) {
            return None;
        }
        Some(AdmittedReplay { session: self.count_session(&self.replay_buffers), all: self, reserved })
    }

    /// A replay can wait, so it leaves this much more of the budget free than other work.
    fn replay_headroom(&self) -> usize {
        usize::try_from(self.budget.limit().unwrap_or(0) / 16).unwrap_or(0)
    }

    fn count_session(&self, buffers: &ReceiveBuffers) -> AdmittedSession {
        AdmittedSession {
            receive_buffer: buffers.lend(),
            _memory: self.budget.count(SESSION_BYTES),
            next_message: self.budget.count(0),
        }
    }
}

impl AdmittedReplay<'_> {
    /// Reserves the next message. False if the replay has to end.
    pub(super) fn evict_for_message(&mut self) -> bool {
        let fits = self.all.budget.evict_to_fit(Priority::Brief, MAX_MESSAGE_BYTES + self.all.replay_headroom());
        if !fits && self.reserved.is_none() {
            self.reserved = self.all.reserved.try_acquire().ok();
        }
        self.session.next_message.set(MAX_MESSAGE_BYTES);
        fits || self.reserved.is_some()
    }

    /// Notes that a read has ended. Its message counts itself from now on.
    pub(super) fn handle_read(&mut self) {
        self.session.next_message.set(0);
    }
}

#[cfg(test)]
mod tests {
    use overlay_shared_state::ByteCounter;

    use super::*;

    const LIMIT: u64 = 111 << 20;

    fn sessions() -> SessionMemory {
        SessionMemory::new(Arc::new(Budget::fixed(ByteCounter::default(), LIMIT, ())))
    }

    #[test]
    fn replays_that_read_leave_room_and_a_large_buffer_for_a_live_feed() {
        let sessions = sessions();
        let reading = || {
            let mut replay = sessions.evict_and_admit_replay()?;
            replay.evict_for_message().then_some(replay)
        };
        let mut replays: Vec<_> = std::iter::from_fn(reading).collect();
        assert_eq!(replays.len(), 55);
        assert_eq!(sessions.evict_and_admit_live().unwrap().receive_buffer.size, Some(SMALL_BYTES));

        replays.iter_mut().for_each(AdmittedReplay::handle_read);
        assert!(!sessions.is_short());
        assert_ne!(sessions.evict_and_admit_live().unwrap().receive_buffer.size, Some(SMALL_BYTES));
    }

    #[test]
    fn one_replay_goes_on_in_a_full_budget() {
        let sessions = sessions();
        let mut admitted: Vec<_> = (0..3).filter_map(|_| sessions.evict_and_admit_replay()).collect();
        let _others = sessions.budget.count(LIMIT as usize);
        assert!(sessions.evict_and_admit_replay().is_none() && sessions.evict_and_admit_live().is_err());
        let go_on: Vec<_> = admitted.iter_mut().map(AdmittedReplay::evict_for_message).collect();
        assert_eq!(go_on, [true, false, false]);
    }
}
