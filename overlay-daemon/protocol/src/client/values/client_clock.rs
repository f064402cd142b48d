//! Chooses the clock for a client's write. It is above every clock that the client has used or seen, so the client's
//! writes win in the order in which it has made them, even at daemons that lack the earlier ones.
//!
//! Asking a daemon for a clock takes a round trip. A client saves that while a recent and quick answer has told it the
//! time of the mesh. It then proposes a clock itself, which the daemon checks.
//!
//! A daemon states the time of the mesh when it offers a clock or accepts a write.
//!
//! There is one exception to the order. A clock is *far ahead* if it exceeds the time of the mesh by more than
//! `MAX_SKEW_MS`. Such a clock raises only the clocks of later writes of the same key.

use std::collections::BTreeMap;

use crate::time::{Millis, Time};
use crate::values::model::bounds::MAX_SKEW_MS;
use crate::values::model::entry::Version;

/// An answer that took longer does not tell the time well enough.
const MAX_ROUND_TRIP_MS: u64 = 20;
/// For how long an answer tells the time.
const MAX_AGE_MS: u64 = 10_000;
/// The most keys whose clocks are remembered as far ahead. When there are more, one is dropped.
const MAX_AHEAD: usize = 256;

/// The time of the mesh in a daemon's answer.
#[derive(Clone, Copy, Debug)]
struct Reading {
    mesh_ms: u64,
    received: Time,
    /// The answer came within [`MAX_ROUND_TRIP_MS`].
    is_exact: bool,
}

#[derive(Debug, Default)]
pub(crate) struct ClientClock {
    reading: Option<Reading>,
    /// The highest clock that the client has used for a write, apart from those in `ahead`.
    used: u64,
    /// The highest clock of any entry that the client has seen. It is ignored while it is far ahead.
    seen: u64,
    /// The used clocks that were far ahead, by key. Each counts only for its own key, so that it does not spread.
    ahead: BTreeMap<String, u64>,
}

impl ClientClock {
    /// Takes the time in a daemon's answer to a frame that was sent at `sent_at`.
    pub(crate) fn handle_answer(&mut self, mesh_ms: u64, sent_at: Millis, received: Time) {
        let is_exact = received.now.since(sent_at) <= MAX_ROUND_TRIP_MS;
        self.reading = Some(Reading { mesh_ms, received, is_exact });
    }

    /// Estimates the time of the mesh from the latest answer, however old or slow. Without one, uses the wall clock.
    fn mesh_ms(&self, time: Time) -> u64 {
        let Some(reading) = self.reading else { return time.unix_ms };
        reading.mesh_ms.saturating_add(time.now.since(reading.received.now))
    }

    fn is_far_ahead(&self, clock: u64, time: Time) -> bool {
        Version::ms_of(clock) > self.mesh_ms(time).saturating_add(MAX_SKEW_MS)
    }

    /// The present clock of the mesh, if the client knows it well enough to propose it.
    /// With None, the write first asks a daemon for a clock.
    pub(crate) fn now(&self, time: Time) -> Option<u64> {
        let reading = self.reading.filter(|reading| reading.is_exact)?;
        let age_ms = time.now.since(reading.received.now);
        // The monotonic clock stands still while a machine is suspended, and the wall clock does not.
        let wall_age_ms = time.unix_ms.abs_diff(reading.received.unix_ms);
        let was_suspended = wall_age_ms.abs_diff(age_ms) > MAX_ROUND_TRIP_MS;
        if age_ms > MAX_AGE_MS || was_suspended {
            return None;
        }
        Some(Version::clock_at(self.mesh_ms(time)))
    }

    /// Records the clock of an entry that the client has learnt of, so that its later writes get a higher clock.
    pub(crate) fn handle_seen(&mut self, clock: u64) {
        self.seen = self.seen.max(clock);
    }

    /// Records that a write of `key` may take effect with this clock. It is called before the write is answered, since
    /// a write without an answer may be stored too. For a write of several keys, `key` is the prefix or first key.
    pub(crate) fn handle_used(&mut self, key: &str, clock: u64, time: Time) {
        if !self.is_far_ahead(clock, time) {
            self.used = self.used.max(clock);
            return;
        }
        if self.ahead.len() == MAX_AHEAD && !self.ahead.contains_key(key) {
            self.ahead.pop_first();
        }
        self.ahead.insert(key.to_owned(), clock);
    }

    /// The lowest clock for the next write of a key. `known` is the clock of the newest entry that the client has for
    /// that key, or 0. It counts even if it is far ahead, because the write must win over that entry.
    pub(crate) fn lowest(&self, key: &str, known: u64, time: Time) -> u64 {
        let mut highest = known.max(self.ahead.get(key).copied().unwrap_or(0));
        for clock in [self.used, self.seen] {
            if !self.is_far_ahead(clock, time) {
                highest = highest.max(clock);
            }
        }
        highest.saturating_add(1)
    }
}
