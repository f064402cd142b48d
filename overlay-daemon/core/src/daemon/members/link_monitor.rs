//! Measures the link to one peer, and decides whether it has a [`LinkProblem`].

use std::collections::VecDeque;

use overlay_protocol::identity::Incarnation;
use overlay_protocol::limits::utilization;
use overlay_protocol::time::Millis;

use super::HOLD_MS;
use crate::daemon::model::events::SessionId;
use crate::members::{LinkProblem, Traffic};

/// Rates are measured over this many ticks.
const RATE_TICKS: usize = 5;
pub(super) const AT_CAP_PERCENT: u8 = 90;
/// A ping is late if it takes this much longer than twice the fastest one.
const LATE_MS: u64 = 250;
/// For how long late and missed pings count.
const LATE_WINDOW_MS: u64 = 30_000;
const MISSED_WINDOW_MS: u64 = 300_000;
/// One late or missed ping is no problem.
const MIN_EVENTS: usize = 2;
const MAX_EVENTS: usize = 64;

/// The counters of a session at one time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) at: Millis,
    pub(super) sent_bytes: u64,
    pub(super) received_bytes: u64,
    pub(super) capped_frames: u64,
}

/// The times of the last [`MAX_EVENTS`] events.
#[derive(Debug, Default)]
struct Events(VecDeque<Millis>);

impl Events {
    fn add(&mut self, now: Millis) {
        self.0.truncate(MAX_EVENTS - 1);
        self.0.push_front(now);
    }

    fn count(&self, window_ms: u64, now: Millis) -> usize {
        self.0.iter().take_while(|at| now.since(**at) < window_ms).count()
    }
}

/// What holds for one session only.
#[derive(Debug, Default)]
struct SessionMeter {
    id: SessionId,
    /// The newest is first.
    samples: VecDeque<Sample>,
    traffic: Option<Traffic>,
    round_trip_ms: Option<u64>,
    min_round_trip_ms: Option<u64>,
    is_silent: bool,
}

#[derive(Debug, Default)]
pub(super) struct LinkMonitor {
    peer: Incarnation,
    session: SessionMeter,
    late_pings: Events,
    missed_pings: Events,
    at_cap_until: Millis,
}

impl LinkMonitor {
    /// A bad link loses its sessions too, so its history stays. But a new process is not blamed for its predecessor.
    pub(super) fn set_session(&mut self, id: SessionId, peer: Incarnation) {
        if peer != self.peer {
            *self = Self { peer, ..Self::default() };
        }
        if id != self.session.id {
            self.session = SessionMeter { id, ..SessionMeter::default() };
        }
    }

    pub(super) fn set_silent(&mut self, is_silent: bool, now: Millis) {
        if is_silent && !self.session.is_silent {
            self.missed_pings.add(now);
        }
        self.session.is_silent = is_silent;
    }

    pub(super) fn handle_pong(&mut self, round_trip_ms: u64, now: Millis) {
        let min_ms = self.session.min_round_trip_ms.unwrap_or(u64::MAX).min(round_trip_ms);
        self.session.min_round_trip_ms = Some(min_ms);
        self.session.round_trip_ms = Some(round_trip_ms);
        if round_trip_ms - min_ms >= min_ms.saturating_add(LATE_MS) {
            self.late_pings.add(now);
        }
    }

    pub(super) fn add_sample(&mut self, sample: Sample, burst_frames: u32) {
        if let Some(oldest) = self.session.samples.back() {
            let ms = sample.at.since(oldest.at).max(1);
            let frames = sample.capped_frames - oldest.capped_frames;
            let traffic = Traffic {
                sent_bytes_per_second: (sample.sent_bytes - oldest.sent_bytes) * 1_000 / ms,
                received_bytes_per_second: (sample.received_bytes - oldest.received_bytes) * 1_000 / ms,
                cap_percent: utilization(frames * 1_000, ms.saturating_mul(burst_frames.into())),
            };
            if traffic.cap_percent >= AT_CAP_PERCENT {
                self.at_cap_until = sample.at.after(HOLD_MS);
            }
            self.session.traffic = Some(traffic);
        }
        self.session.samples.truncate(RATE_TICKS - 1);
        self.session.samples.push_front(sample);
    }

    pub(super) fn session(&self) -> SessionId {
        self.session.id
    }

    pub(super) fn traffic(&self) -> Option<Traffic> {
        self.session.traffic
    }

    pub(super) fn round_trip_ms(&self) -> Option<u64> {
        self.session.round_trip_ms
    }

    pub(super) fn missed_pings(&self, now: Millis) -> usize {
        self.missed_pings.count(MISSED_WINDOW_MS, now)
    }

    /// One bit for each problem.
    pub(super) fn problems(&self, now: Millis) -> u8 {
        let mut bits = 0;
        if self.missed_pings(now) >= MIN_EVENTS {
            bits |= LinkProblem::MissesPings as u8;
        } else if self.late_pings.count(LATE_WINDOW_MS, now) >= MIN_EVENTS {
            bits |= LinkProblem::LatePings as u8;
        }
        if now < self.at_cap_until {
            bits |= LinkProblem::AtCap as u8;
        }
        bits
    }
}
