//! Decides when a mesh may say that it has lost writes. A mesh says so by moving its `remembers_since` forward, and is
//! then no longer expected to have earlier writes. If it could do that at any time, it could hide every loss from the
//! checker. So the checker allows it only around the faults that the simulation has really caused.
//!
//! The manual names these faults: all daemons stop, one crashes while another is away, or one ends or starts while the
//! others can't hear it. One crash in a healthy mesh, a rolling restart and a cut are not among them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use overlay_protocol::time::Millis;

use crate::simulator::clock::UNIX_MS;
use crate::simulator::daemon::Stage;
use crate::simulator::ground_truth::{CURRENT_MS, RECOVERY_MS};
use crate::simulator::network::Host;
use crate::simulator::world::World;

/// A new mesh may say that it remembers since any time until this long after it is ready.
const START_MS: u64 = 1_000;
/// A fault is seen up to this long after it has happened.
const OBSERVATION_LAG_MS: u64 = 100;

/// A daemon's process, as it was last seen.
#[derive(Clone, Copy)]
struct Process {
    /// The offset of its monotonic clock. It identifies the process, because the next one on its host has another
    /// offset.
    clock_offset: Millis,
    is_draining: bool,
}

/// Observes the faults of a simulation, and records the periods in which they may have lost writes.
pub(super) struct AllowedLosses {
    /// The periods of simulated time in which `remembers_since` may lie. The first is the start of the mesh. Each other
    /// one begins with a fault, and is extended until at most one daemon is down and the others can hear each other.
    periods: Vec<RangeInclusive<u64>>,
    /// The most by which the wall clock of a daemon is wrong.
    clock_error_ms: u64,
    processes: BTreeMap<Host, Process>,
    /// Until when each daemon counts as away. That includes the first seconds after it has returned.
    away_until: BTreeMap<Host, u64>,
    /// The daemons that are away after a crash.
    crashed: BTreeSet<Host>,
    /// Until when daemons may not have heard each other.
    obstructed_until: Option<u64>,
}

fn processes(world: &World) -> BTreeMap<Host, Process> {
    let mut processes = BTreeMap::new();
    for (host, daemon) in &world.daemons {
        let clock_offset = daemon.clock.at(0).now;
        let is_draining = daemon.stage != Stage::Running;
        processes.insert(*host, Process { clock_offset, is_draining });
    }
    processes
}

impl AllowedLosses {
    /// Begins to observe a mesh that has just started.
    pub(super) fn new(world: &World, clock_error_ms: u64) -> Self {
        Self {
            periods: vec![0..=world.now() + START_MS],
            clock_error_ms,
            processes: processes(world),
            away_until: BTreeMap::new(),
            crashed: BTreeSet::new(),
            obstructed_until: None,
        }
    }

    /// Records that a daemon is about to be killed. That counts as a crash even if it has begun to drain.
    pub(super) fn handle_crash(&mut self, host: Host) {
        if let Some(process) = self.processes.get_mut(&host) {
            process.is_draining = false;
        }
    }

    /// Looks for faults in the world. Call it before and after time passes.
    pub(super) fn observe(&mut self, world: &World) {
        let now = world.now();
        let is_obstructed = world.is_cut || !world.paused.is_empty();
        if is_obstructed {
            self.obstructed_until = Some(now + CURRENT_MS);
        }
        let may_have_lost = self.observe_processes(world);
        let is_whole = !is_obstructed && world.members().iter().all(|host| self.processes.contains_key(host));
        let is_recovering = is_whole || world.connectivity.lacks_only_one();
        // The first period is the start of the mesh, which later faults don't prolong.
        let fault_periods = &mut self.periods[1..];
        let open_period = fault_periods.last_mut().filter(|period| period.contains(&now));
        let recovered_at = now + RECOVERY_MS;
        if let Some(period) = open_period {
            if may_have_lost || !is_recovering {
                *period = *period.start()..=recovered_at;
            }
        } else if may_have_lost {
            let earliest_fault_at = now.saturating_sub(OBSERVATION_LAG_MS);
            self.periods.push(earliest_fault_at..=recovered_at);
        }
    }

    /// Finds the processes that have ended or started since the last call. Returns whether that may have lost writes.
    fn observe_processes(&mut self, world: &World) -> bool {
        let now = world.now();
        let before = std::mem::replace(&mut self.processes, processes(world));
        let mut may_have_lost = false;
        for host in world.members() {
            let old = before.get(&host);
            let new = self.processes.get(&host);
            let has_changed = old.map(|process| process.clock_offset) != new.map(|process| process.clock_offset);
            if has_changed && self.may_lose(host, old, now) {
                may_have_lost = true;
            }
            if has_changed && old.is_some_and(|process| !process.is_draining) {
                self.crashed.insert(host);
            }
            if new.is_some() && !has_changed && !self.is_away(host, now) {
                self.crashed.remove(&host);
            }
            if has_changed || new.is_none() {
                self.away_until.insert(host, now + CURRENT_MS);
            }
        }
        may_have_lost
    }

    /// Whether a change of the process on `host` may have lost writes. `ended` is the process that ran there before. It
    /// is None if the host had no process, and one has now started.
    fn may_lose(&self, host: Host, ended: Option<&Process>, now: u64) -> bool {
        let was_obstructed = self.obstructed_until.is_some_and(|until| now <= until);
        if was_obstructed {
            return true;
        }
        let mut other_processes = self.processes.keys().filter(|other| **other != host);
        let Some(ended) = ended else {
            // A daemon that starts alone begins with no values.
            return other_processes.next().is_none();
        };
        // A daemon that has only just returned may not have got the values yet.
        let was_last_holder = other_processes.all(|other| self.is_away(*other, now));
        let is_another_away = self.away_until.keys().any(|other| *other != host && self.is_away(*other, now));
        let has_crashed = !ended.is_draining;
        let has_another_crashed = self.crashed.iter().any(|other| *other != host && self.is_away(*other, now));
        was_last_holder || (has_crashed && is_another_away) || has_another_crashed
    }

    fn is_away(&self, host: Host, now: u64) -> bool {
        self.away_until.get(&host).is_some_and(|until| now <= *until)
    }

    /// Whether a daemon may say that the mesh remembers only since this time.
    pub(super) fn allows(&self, remembers_since_unix_ms: u64) -> bool {
        // The daemon's clock may be wrong, so its Unix time stands for a range of simulated times.
        let earliest = remembers_since_unix_ms.saturating_sub(UNIX_MS + self.clock_error_ms);
        let latest = (remembers_since_unix_ms + self.clock_error_ms).saturating_sub(UNIX_MS);
        self.periods.iter().any(|period| *period.start() <= latest && earliest <= *period.end())
    }
}
