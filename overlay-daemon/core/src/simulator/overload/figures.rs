//! What a run has achieved, by what applications were told and what has crossed the wire. Each figure is that of the
//! worst daemon that is not impaired.

use std::fmt;

use overlay_protocol::frame::CHUNK_BYTES;

use super::scene::{Mark, Role, Scene, TOPICS};
use crate::simulator::ground_truth::Message;
use crate::simulator::load::{Call, Caller};
use crate::simulator::network::Host;
use crate::simulator::value_client::job::{Event, Observation};

#[derive(Default)]
pub(super) struct Figures {
    /// The accepted messages that a subscriber got during the measurement, as a share of what one session carries: its
    /// cap, or its part of the daemon's link. Publishers at several daemons use several sessions, and can exceed 100.
    /// If links are unequal, it is the share of a whole slow link.
    pub(super) useful_percent: f64,
    /// The same in messages a second.
    pub(super) rate: f64,
    /// The payloads that a daemon has received during the measurement, divided by those that its subscriber got.
    pub(super) copies_in: f64,
    /// The same for the payloads that it has sent.
    pub(super) copies_out: f64,
    pub(super) accepted: usize,
    /// The accepted messages that a subscriber lacks at the end.
    pub(super) missing: usize,
    pub(super) gaps: usize,
    /// The longest time from acceptance to delivery, of the messages that were accepted during the measurement.
    pub(super) lag_ms: u64,
    /// The same for the messages of a [`Role::Steady`].
    pub(super) steady_lag_ms: u64,
    /// From the end of the load until all subscribers had everything and were current.
    pub(super) recovery_ms: u64,
    /// The longest call of a [`Role::Steady`], and of a [`Role::Large`].
    pub(super) steady_ms: u64,
    pub(super) large_ms: u64,
    /// The longest time from the call that writes a value to its delivery.
    pub(super) value_ms: u64,
    /// The longest time for which a [`Role::Bulk`] has waited without any message being accepted.
    pub(super) stall_ms: u64,
    throttled: usize,
    unavailable: usize,
    timeouts: usize,
    pub(super) probes: u64,
    pub(super) unready: usize,
    not_current_percent: usize,
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |ms: u64| format!("{:.1}", ms as f64 / 1_000.0);
        write!(f, "useful {:.0} % ({:.1}/s); ", self.useful_percent, self.rate)?;
        write!(f, "copies in {:.2}, out {:.2}; ", self.copies_in, self.copies_out)?;
        write!(f, "missing {} of {}, gaps {}; ", self.missing, self.accepted, self.gaps)?;
        write!(f, "seconds: lag {}, recovery {}, ", seconds(self.lag_ms), seconds(self.recovery_ms))?;
        write!(f, "steady lag {}, ", seconds(self.steady_lag_ms))?;
        write!(f, "steady {}, large {}, ", seconds(self.steady_ms), seconds(self.large_ms))?;
        write!(f, "value {}, stall {}; ", seconds(self.value_ms), seconds(self.stall_ms))?;
        write!(f, "429 {}, 503 {}, timeouts {}; ", self.throttled, self.unavailable, self.timeouts)?;
        write!(f, "probes {}; ", self.probes)?;
        write!(f, "unready {}, not current {} %", self.unready, self.not_current_percent)
    }
}

/// How many tokens of the cap a message takes when it is pushed.
pub(super) fn frames(size: usize) -> usize {
    if size <= CHUNK_BYTES { 1 } else { 1 + size.div_ceil(CHUNK_BYTES) }
}

impl Scene {
    /// The accepted messages that the subscriber at a daemon lacks.
    pub(super) fn missing(&self, daemon: Host) -> impl Iterator<Item = &Message> {
        let truth = &self.world.truth;
        let delivered = &self.checker(daemon).delivered;
        truth.accepted.iter().filter(|index| !delivered.contains(index)).map(|index| &truth.messages[*index])
    }

    /// When the watcher at a daemon got a value.
    pub(super) fn value_arrival(&self, daemon: Host, key: &str) -> Option<u64> {
        let delivers = |observation: &&Observation| match &observation.event {
            Event::Delivered { contents, .. } => contents.contains_key(key),
            _ => false,
        };
        let observations = &self.world.value_clients[&self.watchers[daemon]].app.observations;
        observations.iter().find(delivers).map(|observation| observation.at)
    }

    /// The figures of a run whose load has ended with the measurement.
    pub(super) fn figures(&self) -> Figures {
        let [start, .., end] = &self.marks[..] else { panic!("nothing was measured") };
        let mut figures = Figures {
            useful_percent: f64::INFINITY,
            rate: f64::INFINITY,
            accepted: self.world.truth.accepted.len(),
            probes: self.world.truth.coverage.probes,
            recovery_ms: self.world.now() - end.at,
            unready: self.samples.most_unready,
            not_current_percent: 100 * self.samples.not_current / self.samples.total,
            ..Figures::default()
        };
        for daemon in self.healthy() {
            self.add_throughput(daemon, start, end, &mut figures);
            self.add_delays(daemon, start, &mut figures);
            figures.missing = figures.missing.max(self.missing(daemon).count());
            figures.gaps = figures.gaps.max(self.checker(daemon).gaps.len());
        }
        for (role, host) in &self.publishers {
            let publisher = &self.world.publishers[host];
            let caller = publisher.caller.as_ref().unwrap();
            figures.throttled += publisher.throttled;
            figures.unavailable += publisher.unavailable;
            figures.timeouts += caller.timeouts;
            match role {
                Role::Bulk => figures.stall_ms = figures.stall_ms.max(self.longest_stall(caller, end)),
                Role::Steady => figures.steady_ms = figures.steady_ms.max(self.longest_call(caller, end)),
                Role::Large => figures.large_ms = figures.large_ms.max(self.longest_call(caller, end)),
            }
        }
        figures
    }

    fn add_throughput(&self, daemon: Host, start: &Mark, end: &Mark, figures: &mut Figures) {
        let mut delivered_bytes = 0;
        let mut useful_sizes = Vec::new();
        for (index, _) in self.checker(daemon).arrivals.iter().filter(|(_, at)| start.at < *at && *at <= end.at) {
            let message = &self.world.truth.messages[*index];
            delivered_bytes += message.size;
            if message.accepted_at.is_some() {
                useful_sizes.push(message.size);
            }
        }
        let per_second = |count: usize| 1_000.0 * count as f64 / (end.at - start.at) as f64;
        let cap = self.world.configs[daemon].gossip.burst_frames;
        let session_link = self.mesh.link.map(|link| link / self.mesh.peers());
        let share = match self.slow_link.or(session_link) {
            Some(link) => per_second(useful_sizes.iter().sum()) / (1_000 * link) as f64,
            None => per_second(useful_sizes.iter().copied().map(frames).sum()) / f64::from(cap),
        };
        figures.useful_percent = figures.useful_percent.min(100.0 * share);
        figures.rate = figures.rate.min(per_second(useful_sizes.len()));

        let copies = |bytes: usize| bytes as f64 / delivered_bytes as f64;
        figures.copies_in = figures.copies_in.max(copies(end.wire.received[daemon] - start.wire.received[daemon]));
        figures.copies_out = figures.copies_out.max(copies(end.wire.sent[daemon] - start.wire.sent[daemon]));
    }

    /// What has not arrived counts as if it arrived now.
    pub(super) fn add_delays(&self, daemon: Host, start: &Mark, figures: &mut Figures) {
        let now = self.world.now();
        let arrived = self.checker(daemon).arrivals.iter().map(|(index, at)| (&self.world.truth.messages[*index], *at));
        let missing = self.missing(daemon).map(|message| (message, now));
        for (message, arrived_at) in arrived.chain(missing) {
            if let Some(accepted_at) = message.accepted_at.filter(|at| start.at <= *at) {
                let lag_ms = arrived_at.saturating_sub(accepted_at);
                figures.lag_ms = figures.lag_ms.max(lag_ms);
                if message.topic == TOPICS[Role::Steady as usize] {
                    figures.steady_lag_ms = figures.steady_lag_ms.max(lag_ms);
                }
            }
        }
        for (key, called_at) in &self.values {
            let arrived_at = self.value_arrival(daemon, key).unwrap_or(now);
            figures.value_ms = figures.value_ms.max(arrived_at - called_at);
        }
    }

    /// A call without an answer ends with the load.
    fn ended_at(&self, call: &Call, end: &Mark) -> u64 {
        call.accepted.and_then(|index| self.world.truth.messages[index].accepted_at).unwrap_or(end.at)
    }

    fn longest_call(&self, caller: &Caller, end: &Mark) -> u64 {
        caller.calls.iter().map(|call| self.ended_at(call, end) - call.began_at).max().unwrap()
    }

    fn longest_stall(&self, caller: &Caller, end: &Mark) -> u64 {
        let mut calls = Vec::from_iter(&caller.calls);
        calls.sort_by_key(|call| self.ended_at(call, end));
        let mut longest = 0;
        let mut previous_end = 0;
        for call in calls {
            let ended_at = self.ended_at(call, end);
            longest = longest.max(ended_at - call.began_at.max(previous_end));
            previous_end = ended_at;
        }
        longest
    }
}
