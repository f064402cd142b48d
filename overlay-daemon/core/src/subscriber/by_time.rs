//! The rules for positions without counts, which guess from elapsed time what a subscription has. They serve older
//! daemons and saved positions, `since`, and subscriptions that begin while the mesh is away.

use super::position::Position;
use crate::control::START_DELAY_MS;
use crate::time::{Millis, Time};

/// How many milliseconds earlier a subscription resumes than its last daemon was known to have delivered everything.
/// Daemons get messages at different times, and order them for up to 5 s.
const RESUME_MARGIN_MS: u64 = 10_000;
/// Added to monotonic times, so that a subscription can begin before the clock did.
const OFFSET_MS: u64 = 1 << 44;

/// The time part of a follower's position. It is monotonic, so that setting the wall clock loses nothing.
#[derive(Debug)]
pub(super) struct Watermark {
    /// Nothing is asked for that was published before.
    begin: Millis,
    /// Everything that was published before was delivered, as far as is known.
    complete_until: Millis,
}

impl Watermark {
    /// The watermark of a subscription that begins so many milliseconds ago.
    pub(super) fn new(age_ms: u64, time: Time) -> Self {
        let begin = time.now.after(OFFSET_MS).before(age_ms);
        Self { begin, complete_until: begin }
    }

    /// The daemon had nothing to send, and answered a ping that was sent at this time.
    pub(super) fn handle_pong(&mut self, sent: Millis) {
        self.complete_until = self.complete_until.max(sent.after(OFFSET_MS));
    }

    /// A message has come. More recent ones may still wait at the daemon. A wrong clock at its origin only makes the
    /// resumption ask for too much, or for no more than the margin.
    pub(super) fn handle_message(&mut self, published_unix_ms: u64, time: Time) {
        let published = time.now.after(OFFSET_MS).before(time.unix_ms.saturating_sub(published_unix_ms));
        self.complete_until = self.complete_until.max(published);
    }

    /// Where another daemon has to begin, in milliseconds since 1970.
    pub(super) fn unix_ms(&self, time: Time) -> u64 {
        time.unix_ms.saturating_sub(self.age_ms(time))
    }

    /// The same for a START. The daemon counts back from when that arrives.
    pub(super) fn since_ms(&self, time: Time) -> u64 {
        self.age_ms(time).saturating_add(START_DELAY_MS)
    }

    fn age_ms(&self, time: Time) -> u64 {
        time.now.after(OFFSET_MS).since(self.complete_until.before(RESUME_MARGIN_MS).max(self.begin))
    }
}

/// For which times a buffer can stand in for a daemon, in milliseconds since 1970.
#[derive(Debug)]
pub(super) struct Coverage {
    /// Everything that was published since then is in the buffer, or will come.
    complete_since: u64,
    /// What was published since then has come in the order of one daemon.
    ordered_since: u64,
}

impl Coverage {
    pub(super) fn new(start: &Position) -> Self {
        // After a message or counts, the feed lacks what came before, whenever that was published.
        let is_by_time = start.last.is_none() && start.counts.is_none();
        Self { complete_since: if is_by_time { start.unix_ms } else { u64::MAX }, ordered_since: start.unix_ms }
    }

    pub(super) fn handle_start(&mut self, at: u64) {
        (self.complete_since, self.ordered_since) = (at, at);
    }

    pub(super) fn handle_resumption(&mut self, now: u64) {
        self.ordered_since = self.ordered_since.max(now);
    }

    pub(super) fn handle_eviction(&mut self, received_at: u64) {
        self.complete_since = self.complete_since.max(received_at.saturating_add(1));
    }

    /// Whether the buffer has everything from the time of `position` on.
    pub(super) fn is_complete(&self, position: &Position) -> bool {
        self.complete_since <= position.unix_ms
    }

    /// Whether what follows the last message of `position` in the buffer is all that it lacks.
    pub(super) fn is_ordered(&self, position: &Position) -> bool {
        position.last.is_some() && self.ordered_since <= position.unix_ms
    }
}
