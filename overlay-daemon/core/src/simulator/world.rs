//! The event loop of a simulation. It passes each input from the network to its process, keeps the timer of each
//! process, and stops at least once a second to run the checks.
//!
//! A scenario acts between two calls of [`World::run`], with the methods of `faults.rs` and `clients.rs`. It ends with
//! those of `verdict.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use overlay_protocol::config::DaemonConfig;
use overlay_protocol::identity::TenantId;
use overlay_protocol::topology::plan_with_newcomers;

use super::audit::Audit;
use super::connectivity::{Connectivity, MeshView};
use super::daemon::{SimulatedDaemon, Stage, default_config};
use super::ground_truth::{Gaps, GroundTruth};
use super::network::{Crash, Delivery, Host, Input, MAX_GROWN_DAEMONS, MAX_HOSTS, Network};
use super::process_set::ProcessSet;
use super::publisher::Publisher;
use super::random::Random;
use super::subscriber::Subscriber;
use super::value_client::ValueClient;

const CHECK_INTERVAL_MS: u64 = 1_000;
/// A process spins if its next timeout is already due after this many timeouts in a row.
const MAX_OVERDUE: u32 = 200;

/// The daemons that a client is configured with.
#[derive(Clone, Copy)]
pub(super) enum At {
    Only(Host),
    /// All daemons, of which it tries this one first.
    First(Host),
}

/// The timer of a process. The network's queue may hold older timeouts too, which are ignored.
#[derive(Clone, Copy, Default)]
struct Timer {
    at: Option<u64>,
    /// After how many timeouts in a row the next one was already due.
    overdue: u32,
}

/// A daemon that is paused.
pub(super) struct Frozen {
    pub(super) since: u64,
    pub(super) waiting: Vec<Input>,
}

/// The network, the processes and the ground truth of one simulation.
pub(super) struct World {
    pub(super) network: Network,
    pub(super) truth: GroundTruth,
    pub(super) connectivity: Connectivity,

    pub(super) daemons: BTreeMap<Host, SimulatedDaemon>,
    pub(super) publishers: BTreeMap<Host, Publisher>,
    pub(super) subscribers: BTreeMap<Host, Subscriber>,
    pub(super) value_clients: BTreeMap<Host, ValueClient>,
    timers: [Timer; MAX_HOSTS],

    /// The peers of each member of the mesh.
    pub(super) plan: Vec<BTreeSet<Host>>,
    fanout: u32,
    /// The members that peers files name as newcomers.
    pub(super) newcomers: BTreeSet<Host>,
    /// The configuration with which each daemon starts.
    pub(super) configs: Vec<DaemonConfig>,
    /// How far each daemon's clock is ahead when it starts. Without an entry, it is wrong by up to a day.
    pub(super) clock_errors: Vec<i64>,
    /// The lifetime that amnesia imposes on values, in place of 30 days.
    pub(super) amnesia_ms: Option<u64>,
    /// The Kubernetes node of each daemon that has one.
    pub(super) nodes: Vec<usize>,
    /// The zone of each daemon that has one.
    pub(super) zones: Vec<usize>,
    /// Whether the peers files that daemons read from now on have the rule for zones.
    pub(super) excludes_own_zone: bool,
    /// The tenant of the clients that are added from now on.
    pub(super) tenant: TenantId,

    /// The daemon that never starts again once it has ended.
    pub(super) never_returns: Option<Host>,
    pub(super) is_cut: bool,
    /// Whether publishers may offer more than the mesh carries. Subscriptions need not be current meanwhile.
    pub(super) is_overloaded: bool,
    /// The paused daemons.
    pub(super) paused: BTreeMap<Host, Frozen>,
}

impl World {
    /// A mesh whose daemons are not started yet. With a `fanout` of 2, it is a ring.
    pub(super) fn new(random: Random, members: usize, fanout: u32, gaps: Gaps) -> Self {
        let mut world = Self {
            network: Network::new(random),
            truth: GroundTruth::new(gaps),
            connectivity: Connectivity::default(),
            daemons: BTreeMap::new(),
            publishers: BTreeMap::new(),
            subscribers: BTreeMap::new(),
            value_clients: BTreeMap::new(),
            timers: [Timer::default(); MAX_HOSTS],
            plan: Vec::new(),
            fanout,
            newcomers: BTreeSet::new(),
            configs: vec![default_config(); members.max(MAX_GROWN_DAEMONS)],
            clock_errors: Vec::new(),
            amnesia_ms: None,
            nodes: Vec::new(),
            zones: Vec::new(),
            excludes_own_zone: false,
            tenant: TenantId(0),
            never_returns: None,
            is_cut: false,
            is_overloaded: false,
            paused: BTreeMap::new(),
        };
        world.replan(members);
        world
    }

    pub(super) fn now(&self) -> u64 {
        self.network.now
    }

    /// The generator of the scenario. What depends on the behaviour of a process draws from a [`Random::stream`].
    pub(super) fn random(&mut self) -> &mut Random {
        &mut self.network.random
    }

    pub(super) fn members(&self) -> Vec<Host> {
        (0..self.plan.len()).collect()
    }

    /// Plans the mesh for this many members. Running daemons learn of it by [`Self::reload_peers`].
    pub(super) fn replan(&mut self, members: usize) {
        self.plan.clear();
        let first_newcomer = self.newcomers.first().map(|host| *host as u32);
        for peers in plan_with_newcomers(members as u32, self.fanout, first_newcomer) {
            self.plan.push(peers.iter().map(|peer| *peer as Host).collect());
        }
        self.update_connectivity();
    }

    /// Lets this much time pass.
    pub(super) fn run(&mut self, ms: u64) {
        let until = self.now() + ms;
        while self.now() < until {
            let stop_at = until.min(self.next_check_at());
            while let Some(delivery) = self.network.next(stop_at) {
                self.deliver(delivery);
            }
            self.check();
        }
    }

    /// Lets a random time pass.
    pub(super) fn run_within(&mut self, ms: Range<u64>) {
        let ms = self.random().within(ms);
        self.run(ms);
    }

    /// Runs until `is_done`, which must not take longer than a minute.
    pub(super) fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.now() + 60_000;
        while !is_done(self) {
            assert!(self.now() < deadline, "{}: waited in vain until {what}", self.now());
            self.run(50);
        }
    }

    /// Lets a process act on what a scenario has changed.
    pub(super) fn wake(&mut self, host: Host) {
        self.dispatch(host, Input::Timeout);
    }

    fn deliver(&mut self, Delivery { host, input }: Delivery) {
        if matches!(input, Input::Timeout) {
            let timer = &mut self.timers[host];
            if timer.at != Some(self.network.now) {
                return;
            }
            timer.at = None;
        }
        self.dispatch(host, input);
    }

    /// Gives the process of a host an input, and sets its timer.
    pub(super) fn dispatch(&mut self, host: Host, input: Input) {
        if let Some(frozen) = self.paused.get_mut(&host) {
            frozen.waiting.push(input);
            return;
        }
        let is_timeout = matches!(input, Input::Timeout);
        let Some(due) = self.step_process(host, input) else { return };
        if is_timeout {
            self.check_not_spinning(host, due);
            // Time must pass between two timeouts, or the simulation would stand still.
            self.set_timer(host, due.max(self.now() + 1));
        } else {
            self.set_timer(host, due.max(self.now()));
        }
    }

    /// Lets the process of a host handle an input. Returns when its next timeout is due.
    fn step_process(&mut self, host: Host, input: Input) -> Option<u64> {
        let network = &mut self.network;
        let truth = &mut self.truth;
        if let Some(daemon) = self.daemons.get_mut(&host) {
            daemon.handle(input, network, truth);
            truth.heard_by_survivors.add(daemon.heard);
            if daemon.stage == Stage::Stopped {
                truth.handle_drained(host);
                // To the network, an exit is the same as the crash of a process.
                self.remove_daemon(host, Crash::Process);
                return None;
            }
            daemon.poll_timeout()
        } else if let Some(publisher) = self.publishers.get_mut(&host) {
            publisher.handle(input, network, truth);
            publisher.poll_timeout()
        } else if let Some(subscriber) = self.subscribers.get_mut(&host) {
            subscriber.handle(input, network, truth);
            subscriber.poll_timeout(network.now)
        } else if let Some(client) = self.value_clients.get_mut(&host) {
            client.handle(input, network);
            client.poll_timeout()
        } else {
            None
        }
    }

    fn check_not_spinning(&mut self, host: Host, next_timeout: u64) {
        let now = self.now();
        let timer = &mut self.timers[host];
        timer.overdue = if next_timeout <= now { timer.overdue + 1 } else { 0 };
        assert!(timer.overdue < MAX_OVERDUE, "{now}: the timeout of host {host} is always due");
    }

    /// Sets the timer of a host, unless it fires earlier anyway.
    fn set_timer(&mut self, host: Host, due: u64) {
        let timer = &mut self.timers[host];
        if timer.at.is_none_or(|at| due < at) {
            timer.at = Some(due);
            self.network.wake(host, due);
        }
    }

    /// Ends the process of a daemon, if it runs.
    pub(super) fn remove_daemon(&mut self, host: Host, crash: Crash) {
        // The daemon's counters end with it.
        self.check_loss_counters();
        let Some(_ended) = self.daemons.remove(&host) else { return };
        trace!(self.network, "daemon {host} is gone");
        self.truth.handle_end(host, self.network.now);
        self.paused.remove(&host);
        self.network.kill(host, crash);
        self.update_connectivity();
    }

    /// Works out anew who hears whom. Call it after each change of the daemons or the network.
    pub(super) fn update_connectivity(&mut self) {
        let mesh = MeshView {
            network: &self.network,
            daemons: &self.daemons,
            plan: &self.plan,
            newcomers: &self.newcomers,
            nodes: &self.nodes,
            zones: &self.zones,
            has_faults: self.is_cut || self.is_overloaded || !self.paused.is_empty(),
        };
        self.connectivity.update(&mesh, &mut self.truth);
        self.truth.heard_by_survivors = ProcessSet::EMPTY;
        for daemon in self.daemons.values() {
            self.truth.heard_by_survivors.add(daemon.heard);
        }
    }

    /// The checks run at each full second, and at each deadline of the promise.
    fn next_check_at(&self) -> u64 {
        let next_second = (self.now() + 1).next_multiple_of(CHECK_INTERVAL_MS);
        match self.connectivity.next_deadline(self.now()) {
            Some(deadline) => deadline.min(next_second),
            None => next_second,
        }
    }

    fn check(&mut self) {
        let now = self.now();
        self.connectivity.advance(now, &mut self.truth);
        let mut audit =
            Audit { now, members: self.plan.len(), connectivity: &self.connectivity, truth: &mut self.truth };
        for subscriber in self.subscribers.values_mut() {
            audit.check(subscriber);
        }
    }

    /// Checks that no daemon counts a lost message, unless the scenario allows a gap.
    pub(super) fn check_loss_counters(&self) {
        if self.truth.allows_gap(|_| true) {
            return;
        }
        for (host, daemon) in &self.daemons {
            assert_eq!(daemon.core.gossip_stats().lost, 0, "{}: daemon {host} counts losses", self.now());
        }
    }
}
