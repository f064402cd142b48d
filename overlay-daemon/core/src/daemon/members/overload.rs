//! Measures for how much of the last minute clients were slowed down. Counts of rejections can't tell that: a short burst
//! may cause thousands, and publishers that wait for a full link cause none.

use overlay_protocol::time::Millis;

use super::HOLD_MS;

const WINDOW_SECONDS: u64 = 60;

/// The figures on which alerts and the operator's warning rest. Each is from 0 to 1.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Overload {
    /// How much of the gossip cap the busiest link has used in the last five seconds.
    pub cap_utilization: f64,
    /// The part of the last minute in which a link was at the cap, or gossip throttled messages.
    pub gossip_time: f64,
    /// The part of the last minute in which clients got 429, for any reason.
    pub requests_time: f64,
}

/// The seconds of the last minute that were within [`HOLD_MS`] after an event.
#[derive(Debug, Default)]
pub(super) struct BusyTime {
    /// The lowest bit stands for the last of the `seconds` that have ended.
    bits: u64,
    seconds: u64,
    busy_until: Millis,
    events: u64,
}

impl BusyTime {
    /// Takes the total number of events so far.
    pub(super) fn update(&mut self, events: u64, now: Millis) {
        // A new event says nothing about seconds without an update, so those are filled in first.
        let ended = now.0 / 1_000;
        for second in self.seconds.max(ended.saturating_sub(WINDOW_SECONDS))..ended {
            self.bits = self.bits << 1 | u64::from(second < self.busy_until.0 / 1_000);
        }
        self.seconds = ended;
        if events > self.events {
            self.busy_until = now.after(HOLD_MS);
        }
        self.events = events;
    }

    pub(super) fn ratio(&self) -> f64 {
        let window = self.bits & ((1 << WINDOW_SECONDS) - 1);
        f64::from(window.count_ones()) / WINDOW_SECONDS as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bursts_differ_from_lasting_overload_whenever_one_looks() {
        for (burst_seconds, period, expected) in [(0, 60, 0.0), (6, 60, 0.25), (21, 60, 0.5), (1, 10, 1.0)] {
            let mut time = BusyTime::default();
            let mut events = 0;
            for second in 0..300 {
                events += 1_000 * u64::from(second % period < burst_seconds);
                time.update(events, Millis(1_000 * second));
                assert!(second < 60 || time.ratio() == expected, "{burst_seconds} of {period}: {}", time.ratio());
            }
        }
    }
}
