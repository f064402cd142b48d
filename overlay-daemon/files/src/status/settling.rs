//! Decides whether the followers have had time to report after the mesh has started or lost its data.
//!
//! The survey passes the times that it sees to `Settling`, and adds a doubt to the status of each key with a value
//! while `remaining` is Some.
//!
//! A data loss removes all reports. If the first of ten followers then reports again, the status reads "1 of 1 has
//! applied", and a wait would succeed too early. So the status is not trusted until the reports have *settled*.
//!
//! A mesh may run for a while before any follower can reach it, so [`SETTLING_TIME`] counts from the first report. All
//! times are durations since 1970 by the mesh's clock, so this machine's wall clock may be wrong.

use std::time::Duration;

use tokio::time::Instant;

use crate::timing::{DEFAULT_REPORT_TTL, SETTLING_TIME};

/// A timestamp from the mesh, and when this process saw it.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    mesh_time: Duration,
    seen_at: Instant,
}

/// The times that one watch of the mesh has shown.
///
/// No method resets them. After a data loss or an interruption, the survey opens a new watch, and replaces this whole
/// value with the default.
#[derive(Debug, Default)]
pub(super) struct Settling {
    /// The reading that gives the best lower bound for the mesh's clock. None until a timestamp has been seen.
    clock: Option<ClockReading>,
    /// When the mesh started, or last lost data.
    remembers_since: Duration,
    /// The earliest time since which any follower has been reporting. None until a report has been seen.
    first_report: Option<Duration>,
}

impl Settling {
    /// A lower bound for the mesh's clock.
    fn mesh_time(&self, now: Instant) -> Duration {
        self.clock.map_or(Duration::ZERO, |reading| reading.mesh_time + now.duration_since(reading.seen_at))
    }

    /// Advances the estimate of the mesh's clock with a timestamp, such as that of a write.
    pub(super) fn handle_time(&mut self, time: Duration, now: Instant) {
        if time > self.mesh_time(now) {
            self.clock = Some(ClockReading { mesh_time: time, seen_at: now });
        }
    }

    /// Records when the mesh started, or last lost data, as the watch's daemon has stated it. The mesh's clock has
    /// passed that time, so the time also advances the estimate of that clock.
    pub(super) fn handle_remembers_since(&mut self, remembers_since: Duration, now: Instant) {
        self.remembers_since = remembers_since;
        self.handle_time(remembers_since, now);
    }

    /// Records a report. `since` is the time of that follower's first report after the last data loss it knows of.
    pub(super) fn handle_report(&mut self, since: Duration) {
        self.first_report = Some(self.first_report.map_or(since, |first| first.min(since)));
    }

    /// The time until the reports have settled. None once they have.
    pub(super) fn remaining(&self, now: Instant) -> Option<Duration> {
        // A report expires after `DEFAULT_REPORT_TTL`, so by then every follower would have renewed its report anyway.
        // This limit also ends the wait if no follower ever reports.
        let at_the_latest = self.remembers_since + DEFAULT_REPORT_TTL;
        // A follower that has not noticed the data loss yet still names a time before it.
        let after_first = self.first_report.map(|first| first.max(self.remembers_since) + SETTLING_TIME);
        let settled_at = after_first.map_or(at_the_latest, |time| time.min(at_the_latest));
        settled_at.checked_sub(self.mesh_time(now)).filter(|rest| !rest.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_get_ten_seconds_from_the_first_report_after_the_mesh_has_forgotten() {
        let seconds = Duration::from_secs;
        let now = Instant::now();
        // The mesh remembers since 1,000.
        for (reporting_since, newest_write, remaining) in [
            (1_030, 1_030, Some(10)),
            (1_030, 1_036, Some(4)),
            (1_030, 1_040, None),
            (900, 990, Some(10)),
            (5_000, 5_000, None),
        ] {
            let mut settling = Settling::default();
            settling.handle_report(seconds(reporting_since));
            settling.handle_time(seconds(newest_write), now);
            settling.handle_remembers_since(seconds(1_000), now);
            assert_eq!(settling.remaining(now), remaining.map(seconds), "{reporting_since} {newest_write}");
            assert_eq!(settling.remaining(now + seconds(10)), None);
        }
    }
}
