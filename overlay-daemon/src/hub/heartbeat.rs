//! What the hub publishes of its state, and when.

use overlay_protocol::time::Millis;

/// Milliseconds between two heartbeats while something happens.
const INTERVAL_MS: u64 = 200;
/// A hub that is silent for this long hangs. An overloaded one still publishes heartbeats between its turns.
const STALL_MS: u64 = 120_000;

/// The hub's state.
#[derive(Clone, Copy, Debug, Default)]
pub struct Heartbeat {
    /// When it was published.
    pub at: Millis,
    /// The utilization of queues, in percent: see [`overlay_core::daemon::Daemon::queue_utilization`].
    pub queue_utilization: u8,
    /// The utilization of the memory budget, in percent.
    pub memory_utilization: u8,
    /// Daemons with which messages can be exchanged.
    pub ready_peers: u32,
    /// Whether any peer is configured.
    pub has_configured_peers: bool,
    /// [`overlay_core::daemon::Daemon::is_starting`].
    pub is_starting: bool,
    /// [`overlay_core::daemon::Daemon::lacks_session`].
    pub lacks_session: bool,
    /// The drain has begun, and no queue holds a message.
    pub is_drained: bool,
    /// The drain has begun, and no session is left.
    pub is_empty: bool,
}

impl Heartbeat {
    /// When the next heartbeat is due, if the last was published `at`. An idle hub waits for the core's tick, which
    /// wakes the hub anyway.
    pub(super) fn due_after(at: Millis, has_activity: bool) -> Millis {
        if has_activity { at.after(INTERVAL_MS).min(at.next_tick()) } else { at.next_tick() }
    }

    /// For how long the hub has been silent although the next heartbeat is due.
    #[must_use]
    pub fn silence_ms(&self, now: Millis) -> u64 {
        now.since(Self::due_after(self.at, false))
    }

    /// Whether the hub has finished its start, and has then stopped making progress.
    #[must_use]
    pub fn is_stalled(&self, now: Millis) -> bool {
        let has_started = self.at != Millis::default() && !self.is_starting;
        has_started && self.silence_ms(now) >= STALL_MS
    }
}
