//! The daemon's only clock. Every other module gets the time as a parameter or asks this one.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use overlay_protocol::time::{Millis, Time};
use tokio::time::Instant;

/// The time at which every clock starts, so that what happened up to a day before has a time too: a daemon gets
/// messages that are older than its process.
const START: Millis = Millis(86_400_000);

/// A monotonic time, and the time of day. Copies share their origin.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Instant,
}

impl Clock {
    /// Starts a clock. A process needs one.
    #[must_use]
    pub fn start() -> Self {
        // tokio's `Instant`, so that paused time in a test stops this clock too.
        Self { origin: Instant::now() }
    }

    /// The monotonic time, as the core counts it.
    #[must_use]
    pub fn now(&self) -> Millis {
        self.millis_at(Instant::now())
    }

    /// The monotonic time and the time of day, as the core takes them.
    #[must_use]
    pub fn time(&self) -> Time {
        Time { now: self.now(), unix_ms: self.unix_ms() }
    }

    /// The current instant, to measure a duration from.
    #[must_use]
    pub fn instant(&self) -> Instant {
        Instant::now()
    }

    /// Converts a time of the core to an instant for a timer.
    #[must_use]
    pub fn instant_at(&self, at: Millis) -> Instant {
        // Adding `Millis::NEVER` would overflow an `Instant`. No timer runs for a century.
        const CENTURY_MS: u64 = 100 * 365 * 86_400_000;
        self.origin + Duration::from_millis(at.since(START).min(CENTURY_MS))
    }

    /// Converts an instant to a time of the core.
    #[must_use]
    pub fn millis_at(&self, at: Instant) -> Millis {
        START.after(u64::try_from(at.saturating_duration_since(self.origin).as_millis()).unwrap_or(u64::MAX))
    }

    /// The instant that is `after` from now.
    #[must_use]
    pub fn deadline(&self, after: Duration) -> Instant {
        Instant::now() + after
    }

    /// The time of day in milliseconds since 1970, or 0 if the system's clock is set before that.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_clock_follows_paused_time_and_never_overflows() {
        let clock = Clock::start();
        assert_eq!(clock.now(), START);
        tokio::time::advance(Duration::from_millis(1_500)).await;
        assert_eq!(clock.now(), START.after(1_500));
        assert_eq!(clock.instant_at(START.after(1_500)), clock.deadline(Duration::ZERO));
        assert!(clock.instant_at(Millis(u64::MAX)) > clock.instant_at(START.after(1_500)));
        assert!(clock.unix_ms() > 1_700_000_000_000);
    }
}
