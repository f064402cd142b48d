//! A subscription has no counts at first if it asks for history, or begins while no daemon can give it any. Until it has
//! some, it changes daemons and feeds by the time of its [start](super::Start). The rules here err towards the past,
//! because a repeated message can be dropped and a missed one can't be noticed.

use super::position::Position;
use crate::control::START_DELAY_MS;
use crate::time::{Millis, Time};

/// A subscription resumes this much earlier than the time up to which its last daemon had delivered everything. Daemons
/// get messages at different times, and hold them back for up to 5 s.
const RESUME_MARGIN_MS: u64 = 10_000;
/// The monotonic clock may have begun a moment ago, and can't go below 0. This is added to all its times, so that a
/// subscription can begin further in the past.
const OFFSET_MS: u64 = 1 << 44;

fn with_offset(monotonic: Millis) -> Millis {
    monotonic.after(OFFSET_MS)
}

/// The time of a subscription's position. It is kept by the monotonic clock, so that setting the wall clock loses
/// nothing.
#[derive(Debug)]
pub(super) struct Watermark {
    /// The subscription wants nothing that was published before this time.
    begin: Millis,
    /// As far as is known, everything that was published before this time was delivered.
    complete_until: Millis,
}

impl Watermark {
    /// The watermark of a subscription that begins `age_ms` in the past.
    pub(super) fn new(age_ms: u64, time: Time) -> Self {
        let begin = with_offset(time.now).before(age_ms);
        Self { begin, complete_until: begin }
    }

    /// The daemon had nothing to send, and has answered a ping that was sent at `sent`.
    pub(super) fn handle_pong(&mut self, sent: Millis) {
        self.complete_until = self.complete_until.max(with_offset(sent));
    }

    /// A message has come. The watermark moves to its publication rather than to now, because newer messages may still
    /// wait at the daemon.
    ///
    /// That time is by the clock of its origin. If that clock is slow, the subscription resumes too early. If it is
    /// fast, the watermark stops at now, and only the margin is left.
    pub(super) fn handle_message(&mut self, published_unix_ms: u64, time: Time) {
        let age_ms = time.unix_ms.saturating_sub(published_unix_ms);
        let published_at = with_offset(time.now).before(age_ms);
        self.complete_until = self.complete_until.max(published_at);
    }

    /// Where another daemon has to begin, in milliseconds since 1970.
    pub(super) fn unix_ms(&self, time: Time) -> u64 {
        time.unix_ms.saturating_sub(self.age_ms(time))
    }

    /// How much history a START must ask for. The daemon counts back from when that arrives, which may be a while
    /// later.
    pub(super) fn since_ms(&self, time: Time) -> u64 {
        self.age_ms(time).saturating_add(START_DELAY_MS)
    }

    fn age_ms(&self, time: Time) -> u64 {
        let resume_at = self.complete_until.before(RESUME_MARGIN_MS).max(self.begin);
        with_offset(time.now).since(resume_at)
    }
}

/// For which times a buffer can stand in for a daemon, by the clock of that buffer.
#[derive(Debug)]
pub(super) struct Coverage {
    /// Everything that was published since then is in the buffer, or will come.
    complete_since: u64,
    /// What was published since then has come in the order of one daemon.
    ordered_since: u64,
}

impl Coverage {
    pub(super) fn new(start: &Position) -> Self {
        // A feed that begins after a message or after counts lacks what came before, whenever that was published.
        let is_by_time = start.last.is_none() && start.counts.is_none();
        let complete_since = if is_by_time { start.unix_ms } else { u64::MAX };
        Self { complete_since, ordered_since: start.unix_ms }
    }

    /// The feed has what is published from `at` on.
    pub(super) fn handle_start(&mut self, at: u64) {
        self.complete_since = at;
        self.ordered_since = at;
    }

    /// The feed goes on at a daemon that may have another order.
    pub(super) fn handle_resumption(&mut self, now: u64) {
        self.ordered_since = self.ordered_since.max(now);
    }

    /// The buffer has evicted an item that it had received at this time.
    pub(super) fn handle_eviction(&mut self, received_at: u64) {
        self.complete_since = self.complete_since.max(received_at.saturating_add(1));
    }

    /// Whether the buffer has everything from the time of `position` on.
    pub(super) fn is_complete(&self, position: &Position) -> bool {
        self.complete_since <= position.unix_ms
    }

    /// Whether the buffer has had one order since the time of `position`. A reader at that position then lacks exactly
    /// what follows its last message in the buffer.
    pub(super) fn is_ordered(&self, position: &Position) -> bool {
        position.last.is_some() && self.ordered_since <= position.unix_ms
    }
}
