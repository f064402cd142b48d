//! Rejects new messages while gossip has a [`Bottleneck`]. That does not affect readiness, since it would take all
//! daemons out of service together.
//!
//! Quiet senders go on meanwhile, from a *reserve*. A sender may use only as much as is still free of it (Choudhury and
//! Hahne 1998). So however many senders want more, they leave capacity for one that wants less.

use overlay_protocol::frame::MAX_MESSAGE_BYTES;
use overlay_protocol::message::chunk_count;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::{Setting, Status};
use overlay_protocol::time::Millis;

use super::usage::Usage;

/// What a smaller message counts for.
const MIN_COST_BYTES: u64 = 1 << 10;
const MIN_RESERVE_BYTES: u64 = 64 << 10;
/// Usage fades this many times more slowly while the mesh is congested. Its bytes are still on their way then, and a flood
/// must not count as quiet because it has had to wait.
const CONGESTED_SLOWDOWN: u64 = 16;

const LINKS_FULL: &str = "the links to this daemon's peers are full: raise gossip.burst_frames \
                          (spec.gossip.burstFrames), unless the network or the processor is the limit";
const MESH_LAGS: &str = "daemons of the mesh can't keep up with its publishers: raise gossip.burst_frames \
                         (spec.gossip.burstFrames), unless the network or the processor is the limit";

/// What keeps the mesh from carrying more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// No link of this daemon confirms its messages fast enough.
    Links,
    /// Too many daemons lag.
    Mesh,
}

impl Bottleneck {
    /// Every bottleneck, in the order of declaration.
    pub const ALL: [Self; 2] = [Self::Links, Self::Mesh];

    /// The value of a metric's label.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Links => "links",
            Self::Mesh => "mesh",
        }
    }
}

/// What gossip knows about the way of a new message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Path {
    pub(crate) is_window_full: bool,
    pub(crate) congested_since: Option<Millis>,
    /// How far a daemon may run ahead of its peers.
    pub(crate) max_lead_bytes: u64,
    pub(crate) daemons: u64,
    /// What the same publisher has recently sent on the same topic, through any daemon.
    pub(crate) flow_usage: Usage,
}

impl Path {
    pub(crate) fn has(self, bottleneck: Bottleneck) -> bool {
        match bottleneck {
            Bottleneck::Links => self.is_window_full,
            Bottleneck::Mesh => self.congested_since.is_some(),
        }
    }

    /// The time by which usage fades. It catches up when a congestion ends, because the links have then carried all of it.
    fn clock(self, bottleneck: Bottleneck, now: Millis) -> Millis {
        match (bottleneck, self.congested_since) {
            (Bottleneck::Mesh, Some(since)) => since.after(now.since(since) / CONGESTED_SLOWDOWN),
            _ => now,
        }
    }
}

/// A usage for each [`Bottleneck`].
pub(crate) type Usages = [Usage; Bottleneck::ALL.len()];

/// What the sender of a message has recently published.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sender {
    pub(crate) stream: Usages,
    /// All streams of its application at this daemon, or those of its session if it has no name.
    pub(crate) application: Usages,
}

/// Decides which messages pass a bottleneck.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// What has passed within the window, which shows what the links carry.
    carried: Usage,
    /// What has been taken from each reserve.
    taken: Usages,
}

impl Throttle {
    /// Checks that a message of `size` may pass. Call [`Self::charge`] if it is then published.
    pub(crate) fn check(&self, size: u32, sender: &Sender, path: Path, now: Millis) -> Result<(), Bottleneck> {
        for bottleneck in [Bottleneck::Mesh, Bottleneck::Links].into_iter().filter(|bottleneck| path.has(*bottleneck)) {
            let recent = |usages: &Usages| usages[bottleneck as usize].bytes(path.clock(bottleneck, now));
            let reserve = self.reserve_bytes(bottleneck, path, now);
            let needed = needed_bytes(reserve, size, recent(&sender.stream), recent(&sender.application));
            if recent(&self.taken) + needed > reserve {
                return Err(bottleneck);
            }
        }
        Ok(())
    }

    pub(crate) fn charge(&mut self, size: u32, sender: &mut Sender, path: Path, now: Millis) {
        if !path.is_window_full {
            self.carried.add(cost(size), now);
        }
        for bottleneck in Bottleneck::ALL {
            let add = |usages: &mut Usages| usages[bottleneck as usize].add(cost(size), path.clock(bottleneck, now));
            add(&mut sender.stream);
            add(&mut sender.application);
            if path.has(bottleneck) {
                let bytes = cost_in(self.reserve_bytes(bottleneck, path, now), size);
                self.taken[bottleneck as usize].add(bytes, path.clock(bottleneck, now));
            }
        }
    }

    fn reserve_bytes(&self, bottleneck: Bottleneck, path: Path, now: Millis) -> u64 {
        let bytes = match bottleneck {
            // Even with a small log, the largest messages must be able to take turns.
            Bottleneck::Links => self.carried.bytes(now).min(path.max_lead_bytes.max(4 * MAX_MESSAGE_BYTES as u64)),
            // The lead and the reserves of all daemons together fill three quarters of a log at most.
            Bottleneck::Mesh => 2 * path.max_lead_bytes / path.daemons.max(4),
        };
        bytes.max(MIN_RESERVE_BYTES)
    }
}

fn cost(size: u32) -> u64 {
    u64::from(size).max(MIN_COST_BYTES)
}

/// A message counts for half of a reserve at most, so that no size is locked out.
fn cost_in(reserve: u64, size: u32) -> u64 {
    cost(size).min(reserve / 2)
}

/// How much of a reserve must be free for a message, given the recent bytes of its stream and its application.
fn needed_bytes(reserve: u64, size: u32, stream: u64, application: u64) -> u64 {
    let own = stream + cost_in(reserve, size);
    // An application with many topics or pods leaves half of the reserve to the others.
    let siblings = application.saturating_sub(own).min(reserve / 2);
    // Ever new senders leave some of it to smaller messages.
    let margin = (4 * cost(size)).min(reserve / 8);
    own + siblings + margin
}

/// The answer to a message of `size` that was not admitted, behind so many unanswered ones of its stream.
pub(crate) fn rejection(bottleneck: Bottleneck, size: u32, unanswered: usize) -> Rejection {
    let retry_after_ms = match bottleneck {
        // This answer follows those to the earlier messages, so the link may be idle when it arrives.
        Bottleneck::Links if unanswered > 0 => 5,
        Bottleneck::Links => 100,
        // A client that doesn't ask first uploads the whole message with each attempt.
        Bottleneck::Mesh => (60 * u64::from(chunk_count(size))).max(250),
    };
    Rejection::retry_after(Status::QuotaExhausted, throttling_advice(bottleneck), retry_after_ms)
        .capped_by(Setting::BurstFrames)
}

/// Why publishers are throttled, and what helps, in the words that they get themselves.
#[must_use]
pub fn throttling_advice(bottleneck: Bottleneck) -> &'static str {
    match bottleneck {
        Bottleneck::Links => LINKS_FULL,
        Bottleneck::Mesh => MESH_LAGS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: Path = Path {
        is_window_full: false,
        congested_since: None,
        max_lead_bytes: 8 << 20,
        daemons: 5,
        flow_usage: Usage::NONE,
    };
    const CONGESTED: Path = Path { congested_since: Some(Millis(0)), ..OPEN };

    /// Clients take a longer wait for a debt.
    #[test]
    fn no_wait_exceeds_a_second() {
        for bottleneck in [Bottleneck::Links, Bottleneck::Mesh] {
            assert!(rejection(bottleneck, 1 << 20, 0).retry_after_ms <= 1_000);
        }
    }

    fn offer(throttle: &mut Throttle, size: u32, sender: &mut Sender, path: Path, now: Millis) -> bool {
        let passes = throttle.check(size, sender, path, now).is_ok();
        if passes {
            throttle.charge(size, sender, path, now);
        }
        passes
    }

    #[test]
    fn a_quiet_application_passes_beside_a_flood_on_ever_new_streams() {
        for path in [CONGESTED, Path { is_window_full: true, ..OPEN }] {
            let mut throttle = Throttle::default();
            let mut flood = Sender::default();
            let mut quiet = Sender::default();
            let mut passed = 0;
            throttle.charge(8 << 20, &mut flood, OPEN, Millis(0));
            for now in (0..20_000).step_by(10).map(Millis) {
                flood.stream = Usages::default();
                passed += u64::from(offer(&mut throttle, 10_000, &mut flood, path, now));
                if now.0 % 1_000 == 0 {
                    throttle.charge(1 << 20, &mut Sender::default(), OPEN, now);
                    assert!(offer(&mut throttle, 10_000, &mut quiet, path, now), "{path:?} at {now:?}");
                }
            }
            assert!((100..1_500).contains(&passed), "{path:?}: {passed} of 2,000");
        }
    }

    #[test]
    fn a_heavier_sender_needs_more_of_the_reserve_to_be_free() {
        for (case, size, stream, application, needed) in [
            ("a first message", 2_000, 0, 0, 10_000),
            ("a steady sender", 2_000, 16_000, 16_000, 26_000),
            ("a new topic of a flood", 2_000, 0, 9_000_000, 410_000),
            ("a message beyond the reserve", 1_000_000, 0, 0, 500_000),
            ("a second one", 1_000_000, 1_000_000, 1_000_000, 1_500_000),
        ] {
            assert_eq!(needed_bytes(800_000, size, stream, application), needed, "{case}");
        }
    }

    #[test]
    fn a_flood_stays_heavy_while_it_waits_but_not_for_ever() {
        let mut throttle = Throttle::default();
        let mut flood = Sender::default();
        throttle.charge(8 << 20, &mut flood, OPEN, Millis(0));
        for (now, expected) in [(0, Err(Bottleneck::Mesh)), (60_000, Err(Bottleneck::Mesh)), (240_000, Ok(()))] {
            assert_eq!(throttle.check(1 << 20, &flood, CONGESTED, Millis(now)), expected, "{now}");
        }
    }
}
