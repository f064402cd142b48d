//! Whether the daemon is ready, and whether it sheds writes (I-6, G-3).
//!
//! The shell reports what it observes, at least once a second. [`ReadinessTracker`] turns that into named
//! conditions with reasons. Under pressure, writes are rejected first and `/readyz` fails later. Both recover
//! together, well below the level at which they began, so that they don't flap. Shedding can't always get a daemon that
//! far down, for example if its sessions alone take more. So both also recover after [`MAX_HOLD_MS`] below the level at
//! which shedding begins.
//!
//! ```
//! use overlay_core::readiness::{Observations, ReadinessTracker};
//! use overlay_protocol::config::Readiness;
//! use overlay_protocol::time::{Millis, Time};
//!
//! let time = Time { now: Millis(0), unix_ms: 1_700_000_000_000 };
//! let mut tracker = ReadinessTracker::new(Readiness::default()); // sheds at 80 %, unready at 90 %
//! let observed = Observations { listeners: true, memory_percent: 85, ..Observations::default() };
//! let report = tracker.handle_observations(&observed, time);
//! assert!(report.ready && tracker.shedding().is_on());
//! ```

use overlay_protocol::config::Readiness;
use overlay_protocol::report::{Condition, PeerCount};
use overlay_protocol::time::{Millis, Time};

/// Whether the daemon is ready, and why not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadinessReport {
    /// Whether every condition holds.
    pub ready: bool,
    /// Whether the daemon has once been ready with a session to some peer and to each that is known to run, or has
    /// stopped waiting for that.
    /// Until then it may depend on the very daemon that a rolling restart stops next.
    pub has_joined: bool,
    /// All conditions.
    pub conditions: Vec<Condition>,
}

impl ReadinessReport {
    /// Whether SIGTERM has come.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.conditions.iter().any(|condition| condition.name == DRAINING && !condition.ok)
    }
}

const DRAINING: &str = "draining";

/// What the shell observes of the daemon.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observations {
    /// Whether every listener is bound, and none has failed to accept in the last second because file
    /// descriptors or memory ran out.
    pub listeners: bool,
    /// Milliseconds by which the hub's heartbeat is late.
    pub hub_silence_ms: u64,
    /// Why certificates, trust bundle or token keys are not valid.
    pub credentials_error: Option<&'static str>,
    /// Why the key files are not in use as they are. The daemon stays ready, since the previous keys go on.
    pub keys_error: Option<&'static str>,
    /// Why the configuration files are not in use as they are. The daemon stays ready, since the previous
    /// configuration goes on.
    pub config_error: Option<&'static str>,
    /// Why peers can't be dialed over Tor. The daemon stays ready, since others can be.
    pub proxy_error: Option<String>,
    /// [`Daemon::queue_utilization`](crate::daemon::Daemon::queue_utilization).
    pub queues_percent: u8,
    /// [`Daemon::memory_utilization`](crate::daemon::Daemon::memory_utilization).
    pub memory_percent: u8,
    /// How many of the allowed file descriptors are in use, 0 to 100.
    pub descriptors_percent: u8,
    /// [`Daemon::ready_peers`](crate::daemon::Daemon::ready_peers).
    pub ready_peers: u32,
    /// Whether any peer is configured.
    pub has_configured_peers: bool,
    /// [`Daemon::is_starting`](crate::daemon::Daemon::is_starting).
    pub is_starting: bool,
    /// [`Daemon::lacks_session`](crate::daemon::Daemon::lacks_session).
    pub lacks_session: bool,
    /// Whether SIGTERM has come.
    pub draining: bool,
}

/// The hub is not well if it is silent for so long.
const MAX_HUB_SILENCE_MS: u64 = 1_000;
/// How long after its start a daemon waits for sessions with all running peers. That outlasts a DNS cache of 30 s and
/// the longest pause between two dials.
pub const JOIN_TIMEOUT_MS: u64 = 90_000;

/// For how long a resource below `shed_at_percent` keeps a daemon overloaded, at most.
pub const MAX_HOLD_MS: u64 = 30_000;

/// Whether a daemon sheds writes, and why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shedding {
    /// Writes are accepted.
    #[default]
    Off,
    /// Only memory is short. Deletions free memory, so they are still accepted.
    ForMemory,
    /// Queues or file descriptors are short.
    ForLoad,
}

impl Shedding {
    /// Whether writes are rejected with 503.
    #[must_use]
    pub fn is_on(self) -> bool {
        self != Self::Off
    }
}

/// The overload of one resource. Each has its own, so that a resource that never reached the threshold does not prolong
/// the overload of another.
#[derive(Debug, Default)]
struct Pressure {
    /// When shedding ends at the latest. None if the resource causes no shedding.
    sheds_until: Option<Millis>,
    is_unready: bool,
}

impl Pressure {
    fn update(&mut self, percent: u8, config: &Readiness, now: Millis) {
        if percent >= config.shed_at_percent {
            self.sheds_until = Some(now.after(MAX_HOLD_MS));
        } else if percent < config.recover_at_percent || self.sheds_until.is_none_or(|until| until <= now) {
            *self = Self::default();
        }
        self.is_unready |= percent >= config.unready_at_percent;
    }

    fn sheds(&self) -> bool {
        self.sheds_until.is_some()
    }
}

/// Follows the conditions over time.
#[derive(Debug)]
pub struct ReadinessTracker {
    config: Readiness,
    queues: Pressure,
    memory: Pressure,
    descriptors: Pressure,
    /// When too few peers were first observed: [`Millis::NEVER`] while there are enough, and none until there have been.
    peers_lost_at: Option<Millis>,
    /// From when on the daemon counts as joined. None before the first observation.
    joined_at: Option<Millis>,
    previous: Vec<Condition>,
}

impl ReadinessTracker {
    /// Creates a tracker that has observed nothing.
    #[must_use]
    pub fn new(config: Readiness) -> Self {
        Self {
            config,
            queues: Pressure::default(),
            memory: Pressure::default(),
            descriptors: Pressure::default(),
            peers_lost_at: None,
            joined_at: None,
            previous: Vec::new(),
        }
    }

    /// Changes the thresholds. They apply from the next observations on.
    pub fn handle_config(&mut self, config: &Readiness) {
        if self.config != *config {
            self.config = config.clone();
        }
    }

    /// Updates the conditions.
    pub fn handle_observations(&mut self, observed: &Observations, time: Time) -> ReadinessReport {
        self.queues.update(observed.queues_percent, &self.config, time.now);
        self.memory.update(observed.memory_percent, &self.config, time.now);
        self.descriptors.update(observed.descriptors_percent, &self.config, time.now);
        let mut conditions = self.conditions(observed, time.now);
        for (index, condition) in conditions.iter_mut().enumerate() {
            let unchanged = self.previous.get(index).filter(|previous| previous.ok == condition.ok);
            condition.since_ms = unchanged.map_or(time.unix_ms, |previous| previous.since_ms);
        }
        self.previous.clone_from(&conditions);
        let ready = conditions.iter().all(|condition| condition.ok);
        let joined_at = self.joined_at.get_or_insert(time.now.after(JOIN_TIMEOUT_MS));
        let is_alone = observed.has_configured_peers && observed.ready_peers == 0;
        if ready && !observed.lacks_session && !is_alone {
            *joined_at = time.now.min(*joined_at);
        }
        ReadinessReport { ready, has_joined: *joined_at <= time.now, conditions }
    }

    /// Whether there are enough peers, or were until a moment ago.
    fn has_peers(&mut self, connected: u32, now: Millis) -> bool {
        if connected >= self.config.min_peers {
            self.peers_lost_at = Some(Millis::NEVER);
            return true;
        }
        self.peers_lost_at = self.peers_lost_at.map(|at| at.min(now));
        self.peers_lost_at.is_some_and(|at| now.since(at) < self.config.peer_loss_grace_ms)
    }

    fn conditions(&mut self, observed: &Observations, now: Millis) -> Vec<Condition> {
        let Observations { queues_percent, memory_percent, descriptors_percent, ready_peers, .. } = *observed;
        let has_peers = self.has_peers(ready_peers, now);
        let min_peers = self.config.min_peers;
        vec![
            condition("listeners", observed.listeners, "accepting connections fails"),
            condition("bus", observed.hub_silence_ms < MAX_HUB_SILENCE_MS, "the hub has not answered for a second"),
            detailed("config", true, observed.config_error.unwrap_or_default().to_owned()),
            transport(observed),
            detailed(
                "kms",
                observed.credentials_error.is_none(),
                observed.credentials_error.or(observed.keys_error).unwrap_or_default().to_owned(),
            ),
            detailed(
                "queues",
                !self.queues.is_unready && !self.memory.is_unready,
                format!("{queues_percent}% full, {memory_percent}% of memory used"),
            ),
            peers(has_peers, observed, min_peers),
            condition(
                "history",
                !observed.is_starting,
                "since its start, the daemon has not got recent messages and the values from its peers",
            ),
            detailed("descriptors", !self.descriptors.is_unready, format!("{descriptors_percent}% in use")),
            condition(DRAINING, !observed.draining, "the daemon is stopping"),
        ]
    }

    /// Whether writes are rejected with 503 now.
    #[must_use]
    pub fn shedding(&self) -> Shedding {
        if self.queues.sheds() || self.descriptors.sheds() {
            Shedding::ForLoad
        } else if self.memory.sheds() {
            Shedding::ForMemory
        } else {
            Shedding::Off
        }
    }
}

fn peers(ok: bool, observed: &Observations, needed: u32) -> Condition {
    let connected = observed.ready_peers;
    let count = PeerCount { connected, needed, lacks_all: observed.has_configured_peers && connected == 0 };
    let reason = format!("{connected} of at least {needed} peers{}", count.effect());
    Condition { peers: Some(count), ..detailed("peers", ok, reason) }
}

fn transport(observed: &Observations) -> Condition {
    let ok = observed.listeners && observed.credentials_error.is_none();
    let proxy_error = observed.proxy_error.as_deref().unwrap_or_default();
    detailed("transport", ok, if ok { proxy_error } else { "no session can be accepted or dialed" }.to_owned())
}

/// A condition that has a reason only if it does not hold.
fn condition(name: &'static str, ok: bool, reason: &str) -> Condition {
    detailed(name, ok, if ok { String::new() } else { reason.to_owned() })
}

fn detailed(name: &'static str, ok: bool, reason: String) -> Condition {
    Condition { name: name.into(), ok, reason, since_ms: 0, peers: None }
}

#[cfg(test)]
mod tests;
