//! Bounds the messages that wait to be accepted. Topics take turns for the room.

use std::collections::HashMap;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use overlay_protocol::identity::{TenantId, Topic};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::throttle::{Throttle, Turn};
use crate::error::{PublishError, Rejection};

/// What the messages that wait to be accepted may take, in KiB.
const ROOM_KIB: usize = 16_384;
/// What a small message counts for: 256 of them may wait.
const MIN_MESSAGE_KIB: usize = 64;
const FULL: &str = "256 earlier messages, or 16 MiB, wait to be accepted, which is the limit of a client";

/// Publishers are separate for each topic.
pub(super) type Key = (TenantId, Topic);

/// What happens to a message that the daemon's quota keeps waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WhenThrottled {
    /// It waits until its time is over.
    Wait,
    /// It gets 429 as soon as it is clear that its time won't suffice.
    Refuse,
}

/// The messages of a client that have no answer. When the room is full, callers wait.
#[derive(Debug)]
pub(crate) struct Backlog {
    room: Arc<Semaphore>,
    state: Mutex<State>,
    /// Wakes the callers that wait for room when there is a new estimate of the rate.
    measured: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Has an entry only while a ticket for the topic exists.
    topics: HashMap<Key, TopicTickets>,
    tickets: usize,
    throttle: Throttle,
}

#[derive(Debug)]
struct TopicTickets {
    count: usize,
    /// Has one permit. So only one message of each topic queues for room, and none overtakes another.
    front: Arc<Semaphore>,
}

impl Default for Backlog {
    fn default() -> Self {
        Self { room: Arc::new(Semaphore::new(ROOM_KIB)), state: Mutex::default(), measured: Notify::new() }
    }
}

impl Backlog {
    /// Waits until a message of `bytes` has room, at most for `timeout`.
    pub(crate) async fn enter(
        self: &Arc<Self>,
        key: Key,
        bytes: usize,
        timeout: Duration,
        when_throttled: WhenThrottled,
    ) -> Result<Ticket, PublishError> {
        let now = Instant::now();
        let (mut ticket, front) = self.ticket(key, timeout, when_throttled, now);
        let room = async {
            let _front = front.acquire().await?;
            Arc::clone(&self.room).acquire_many_owned(u32::try_from(kib(bytes)).unwrap_or(u32::MAX)).await
        };
        let room = tokio::select! {
            biased;
            refusal = ticket.refused() => return Err(refusal),
            room = room => room.map_err(|_| PublishError::Closed)?,
            () = sleep_until(now + timeout) => {
                let now = Instant::now();
                let cause = self.state().throttle.reason(now).map(|reason| format!(": {reason}"));
                return Err(ticket.timed_out(format!("{FULL}{}", cause.unwrap_or_default()), now));
            }
        };
        ticket.room = Some(room);
        Ok(ticket)
    }

    /// Counts a message that has no room yet. Also returns the front of its topic's queue.
    fn ticket(
        self: &Arc<Self>,
        key: Key,
        timeout: Duration,
        when_throttled: WhenThrottled,
        now: Instant,
    ) -> (Ticket, Arc<Semaphore>) {
        let mut state = self.state();
        state.tickets += 1;
        let topic = state.topics.entry(key.clone());
        let topic = topic.or_insert_with(|| TopicTickets { count: 0, front: Arc::new(Semaphore::new(1)) });
        topic.count += 1;
        let rounds = topic.count;
        let front = Arc::clone(&topic.front);
        // Each topic sends at most one message in each round.
        let queued = state.tickets.min(rounds.saturating_mul(state.topics.len()));
        let turn = (when_throttled == WhenThrottled::Refuse).then(|| state.throttle.turn(queued, timeout, now));
        (Ticket { backlog: Arc::clone(self), key, turn, room: None, sent_at: now }, front)
    }

    pub(crate) fn handle_accepted(&self) {
        self.state().throttle.handle_accepted();
    }

    pub(super) fn handle_disconnect(&self) {
        self.state().throttle.handle_disconnect();
    }

    /// Handles an answer that asks for a pause. Returns whether to ask [`Ticket::refusal`] again for the messages that have room.
    pub(super) fn handle_throttled(&self, rejection: Rejection, now: Instant) -> bool {
        let is_measured = self.state().throttle.handle_throttled(rejection, now);
        if is_measured {
            self.measured.notify_waiters();
        }
        is_measured
    }

    /// Fails all callers that wait for room, and all later ones.
    pub(crate) fn close(&self) {
        self.room.close();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.room.is_closed()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A message's share of the backlog.
#[derive(Debug)]
pub(crate) struct Ticket {
    backlog: Arc<Backlog>,
    key: Key,
    /// Only with [`WhenThrottled::Refuse`].
    turn: Option<Turn>,
    room: Option<OwnedSemaphorePermit>,
    /// When the message was last sent.
    sent_at: Instant,
}

impl Ticket {
    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    /// Frees the room that a message of `bytes` doesn't need. Returns false if that needs more than this has.
    pub(crate) fn shrink(&mut self, bytes: usize) -> bool {
        let Some(room) = &mut self.room else { return false };
        let Some(surplus) = room.num_permits().checked_sub(kib(bytes)) else { return false };
        drop(room.split(surplus));
        true
    }

    pub(super) fn handle_sent(&mut self, now: Instant) {
        self.sent_at = now;
    }

    pub(crate) fn handle_accepted(&self, now: Instant) {
        self.backlog.state().throttle.measure_answer(now - self.sent_at);
    }

    /// Gives the message more time.
    pub(crate) fn postpone(&mut self, time: Duration) {
        if let Some(turn) = &mut self.turn {
            turn.due += time;
        }
    }

    /// Whether the message is refused rather than sent at `time`.
    pub(super) fn is_due_before(&self, time: Instant) -> bool {
        self.turn.is_some_and(|turn| turn.due < time)
    }

    /// The answer to a message that the quota won't admit in time.
    pub(super) fn refusal(&self, now: Instant) -> Option<Rejection> {
        let turn = self.turn?;
        self.backlog.state().throttle.refuse_early(turn, now)
    }

    /// The answer to a message that has waited for others until it is too late to send it. `last` is the last rejection
    /// on its topic.
    pub(super) fn overdue(&self, last: Option<&Rejection>, now: Instant) -> Option<Rejection> {
        let turn = self.turn?;
        self.backlog.state().throttle.refuse_late(turn, last, now)
    }

    /// The answer to a message that has no room when its time is over.
    fn timed_out(&self, reason: String, now: Instant) -> PublishError {
        self.overdue(None, now).map_or(PublishError::Unavailable(reason), PublishError::Rejected)
    }

    /// Waits until there is a [`Self::refusal`].
    async fn refused(&self) -> PublishError {
        if self.turn.is_none() {
            return pending().await;
        }
        loop {
            let measured = self.backlog.measured.notified();
            if let Some(refusal) = self.refusal(Instant::now()) {
                return PublishError::Rejected(refusal);
            }
            measured.await;
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.backlog.state();
        state.tickets -= 1;
        let Some(topic) = state.topics.get_mut(&self.key) else { return };
        topic.count -= 1;
        if topic.count == 0 {
            state.topics.remove(&self.key);
        }
    }
}

/// The room that a message takes.
fn kib(bytes: usize) -> usize {
    (bytes / 1_024).clamp(MIN_MESSAGE_KIB, ROOM_KIB)
}

#[cfg(test)]
impl Backlog {
    /// Whether no ticket exists.
    pub(crate) fn is_empty(&self) -> bool {
        self.state().topics.is_empty() && self.room.available_permits() == ROOM_KIB
    }

    /// A ticket without room.
    pub(super) fn test_ticket(
        self: &Arc<Self>,
        key: Key,
        timeout: Duration,
        when: WhenThrottled,
        now: Instant,
    ) -> Ticket {
        self.ticket(key, timeout, when, now).0
    }
}
