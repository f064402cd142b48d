//! The processes of a simulation, and all that a scenario can do to them.

use std::collections::{BTreeMap, BTreeSet};

use super::application::{Application, Source};
use super::audit::Audit;
use super::clock::Jump;
use super::connection::{Connection, Settings};
use super::daemon::{Daemon, Stage, default_config, peers_file};
use super::ledger::{Gaps, Ledger, Serial};
use super::network::{Host, Input, MAX_DAEMONS, MAX_HOSTS, Network};
use super::publisher::{Habit, Publisher};
use super::random::Random;
use super::subscriber::Subscriber;
use super::values::ValueClient;
use crate::config::DaemonConfig;
use crate::identity::TenantId;
use crate::topology::plan;

/// Timeouts in a row after which a process is taken to spin.
const MAX_OVERDUE: u32 = 200;

/// An application: the host of its process, and its index there.
pub(super) type ApplicationId = (Host, usize);

/// The daemons that a client is configured with.
#[derive(Clone, Copy)]
pub(super) enum At {
    Only(Host),
    /// All, and this one first.
    First(Host),
}

#[derive(Default)]
struct Timer {
    at: Option<u64>,
    overdue: u32,
}

pub(super) struct World {
    pub(super) network: Network,
    pub(super) ledger: Ledger,
    pub(super) audit: Audit,
    pub(super) daemons: BTreeMap<Host, Daemon>,
    pub(super) publishers: BTreeMap<Host, Publisher>,
    pub(super) subscribers: BTreeMap<Host, Subscriber>,
    pub(super) value_clients: BTreeMap<Host, ValueClient>,
    /// By how much each daemon's clock is ahead when it starts. Without an entry, it is wrong by up to a day.
    pub(super) clock_errors: Vec<i64>,
    /// The peers of each member of the mesh.
    pub(super) plan: Vec<BTreeSet<Host>>,
    /// The members that peers files name as newcomers.
    pub(super) newcomers: BTreeSet<Host>,
    /// The configuration with which each daemon starts.
    pub(super) configs: Vec<DaemonConfig>,
    /// The node of each daemon, as far as they have one.
    pub(super) nodes: Vec<usize>,
    /// The tenant of the clients that are added from now on.
    pub(super) tenant: TenantId,
    pub(super) is_cut: bool,
    /// The paused daemons, and what waits for them.
    pub(super) paused: BTreeMap<Host, Vec<Input>>,
    timers: Vec<Timer>,
    fanout: u32,
}

impl World {
    /// A mesh whose daemons are not started yet. With a `fanout` of 2, it is a ring.
    pub(super) fn new(random: Random, members: usize, fanout: u32, gaps: Gaps) -> Self {
        let mut world = Self {
            network: Network::new(random),
            ledger: Ledger::new(gaps),
            audit: Audit::default(),
            daemons: BTreeMap::new(),
            publishers: BTreeMap::new(),
            subscribers: BTreeMap::new(),
            value_clients: BTreeMap::new(),
            clock_errors: Vec::new(),
            plan: Vec::new(),
            newcomers: BTreeSet::new(),
            configs: vec![default_config(); MAX_DAEMONS],
            nodes: Vec::new(),
            tenant: TenantId(0),
            is_cut: false,
            paused: BTreeMap::new(),
            timers: (0..MAX_HOSTS).map(|_| Timer::default()).collect(),
            fanout,
        };
        world.replan(members);
        world
    }

    pub(super) fn now(&self) -> u64 {
        self.network.now
    }

    pub(super) fn random(&mut self) -> &mut Random {
        &mut self.network.random
    }

    pub(super) fn run(&mut self, ms: u64) {
        let until = self.now() + ms;
        while self.now() < until {
            let stop = until.min(self.audit.next_at(self.now()));
            while let Some((host, input)) = self.network.next(stop) {
                let is_timeout = matches!(input, Input::Timeout);
                if !is_timeout || self.timers[host].at.take_if(|at| *at == self.network.now).is_some() {
                    self.dispatch(host, input);
                }
            }
            self.check();
        }
    }

    pub(super) fn run_within(&mut self, ms: std::ops::Range<u64>) {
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

    fn dispatch(&mut self, host: Host, input: Input) {
        if let Some(waiting) = self.paused.get_mut(&host) {
            return waiting.push(input);
        }
        let network = &mut self.network;
        let ledger = &mut self.ledger;
        let is_timeout = matches!(input, Input::Timeout);
        let due = if let Some(daemon) = self.daemons.get_mut(&host) {
            daemon.handle(input, network, ledger);
            ledger.heard_by_survivors |= daemon.heard;
            if daemon.stage == Stage::Stopped {
                ledger.handle_drained(host);
                return self.remove(host, false);
            }
            daemon.poll_timeout()
        } else if let Some(publisher) = self.publishers.get_mut(&host) {
            publisher.handle(input, network, ledger);
            publisher.poll_timeout()
        } else if let Some(subscriber) = self.subscribers.get_mut(&host) {
            subscriber.handle(input, network, ledger);
            subscriber.poll_timeout()
        } else if let Some(client) = self.value_clients.get_mut(&host) {
            client.handle(input, network);
            client.poll_timeout()
        } else {
            None
        };
        let (Some(due), timer) = (due, &mut self.timers[host]) else { return };
        if is_timeout {
            timer.overdue = if due <= network.now { timer.overdue + 1 } else { 0 };
            assert!(timer.overdue < MAX_OVERDUE, "{}: the timeout of host {host} is always due", network.now);
        }
        let due = due.max(network.now + u64::from(is_timeout));
        if timer.at.is_none_or(|at| due < at) {
            timer.at = Some(due);
            network.wake(host, due);
        }
    }

    /// Lets a process act on what a scenario has changed.
    pub(super) fn wake(&mut self, host: Host) {
        self.dispatch(host, Input::Timeout);
    }

    /// Puts the daemons on nodes, before they start.
    pub(super) fn place(&mut self, nodes: &[usize]) {
        self.nodes = nodes.to_vec();
    }

    /// The members on a node.
    pub(super) fn on_node(&self, node: usize) -> Vec<Host> {
        self.members().into_iter().filter(|host| self.nodes.get(*host) == Some(&node)).collect()
    }

    /// Whether a daemon lets another one confirm its messages, even after it has met all its peers.
    pub(super) fn may_confirm(&self, origin: Host, peer: Host) -> bool {
        let shares_node = self.nodes.get(origin).is_some_and(|node| self.nodes.get(peer) == Some(node));
        // Two newcomers may do so only after an introduction. The witnesses judge what they accept.
        let are_newcomers = self.newcomers.contains(&origin) && self.newcomers.contains(&peer);
        !are_newcomers && (!shares_node || self.nodes.iter().max() < Some(&2))
    }

    pub(super) fn members(&self) -> Vec<Host> {
        (0..self.plan.len()).collect()
    }

    /// Plans the mesh for so many members. Running daemons learn of it by [`Self::reload_peers`].
    pub(super) fn replan(&mut self, members: usize) {
        let plan = plan(members as u32, self.fanout);
        self.plan = plan.iter().map(|peers| peers.iter().map(|peer| *peer as Host).collect()).collect();
        self.survey();
    }

    pub(super) fn reload_peers(&mut self, host: Host) {
        trace!(self.network, "daemon {host} gets the peers {:?}", self.plan[host]);
        let file = peers_file(host, &self.plan[host], &self.newcomers);
        self.daemons.get_mut(&host).unwrap().set_peers(&file, self.network.now);
        self.wake(host);
        self.survey();
    }

    /// Starts a daemon, unless it runs.
    pub(super) fn start(&mut self, host: Host) {
        if !self.daemons.contains_key(&host) {
            let config = self.configs[host].clone();
            let file = peers_file(host, &self.plan[host], &self.newcomers);
            trace!(self.network, "daemon {host} has the peers {:?}", self.plan[host]);
            let mut daemon = Daemon::start(host, config, &file, &mut self.network, &mut self.ledger);
            if let Some(node) = self.nodes.get(host) {
                daemon.node.set_node(format!("node-{node}"));
            }
            self.clock_errors.get(host).into_iter().for_each(|error_ms| daemon.clock.set_error(*error_ms));
            self.daemons.insert(host, daemon);
            self.wake(host);
            self.survey();
        }
    }

    pub(super) fn start_all(&mut self) {
        self.members().into_iter().for_each(|host| self.start(host));
    }

    /// Runs until every daemon has a session with each of its peers, and is ready.
    pub(super) fn await_ready(&mut self) {
        self.run_until("all daemons are ready", |world| {
            let is_starting = |daemon: &Daemon| daemon.node.is_starting(daemon.clock.at(world.now()).now);
            world.daemons.values().all(|daemon| daemon.has_all_sessions() && !is_starting(daemon))
        });
    }

    /// Sends SIGTERM.
    pub(super) fn terminate(&mut self, host: Host) {
        if let Some(daemon) = self.daemons.get_mut(&host).filter(|_| !self.paused.contains_key(&host)) {
            trace!(self.network, "daemon {host} gets SIGTERM");
            daemon.terminate(self.network.now);
            self.wake(host);
            self.survey();
        }
    }

    pub(super) fn stop(&mut self, host: Host) {
        self.terminate(host);
        self.run_until("a daemon has stopped", |world| !world.daemons.contains_key(&host));
    }

    /// Kills a daemon. If `is_silent`, its whole machine fails, and no connection is reset.
    pub(super) fn crash(&mut self, host: Host, is_silent: bool) {
        trace!(self.network, "daemon {host} crashes, silently: {is_silent}");
        if is_silent {
            self.ledger.handle_cut(self.network.now);
        }
        self.remove(host, is_silent);
    }

    fn remove(&mut self, host: Host, is_silent: bool) {
        self.check_lost();
        if self.daemons.remove(&host).is_some() {
            trace!(self.network, "daemon {host} is gone");
            self.ledger.handle_end(host);
            self.paused.remove(&host);
            self.network.kill(host, is_silent);
            self.survey();
        }
    }

    /// Freezes a daemon. Its clocks go on, and its kernel takes what arrives.
    pub(super) fn pause(&mut self, host: Host) {
        if self.daemons.contains_key(&host) {
            trace!(self.network, "daemon {host} is paused");
            self.paused.entry(host).or_default();
            self.ledger.handle_cut(self.network.now);
            self.network.set_paused(host, true);
            self.survey();
        }
    }

    /// Lets a paused daemon go on, with its timers or with its sockets first.
    pub(super) fn unpause(&mut self, host: Host) {
        let Some(mut waiting) = self.paused.remove(&host) else { return };
        trace!(self.network, "daemon {host} goes on");
        self.network.set_paused(host, false);
        waiting.retain(|input| !matches!(input, Input::Timeout));
        let timers_at = self.random().pick(&[0, waiting.len()]);
        waiting.insert(timers_at, Input::Timeout);
        self.survey();
        waiting.into_iter().for_each(|input| self.dispatch(host, input));
    }

    pub(super) fn cut(&mut self, side: &[Host], other: &[Host]) {
        self.cut_one_way(side, other);
        self.cut_one_way(other, side);
    }

    pub(super) fn cut_one_way(&mut self, from: &[Host], to: &[Host]) {
        trace!(self.network, "{from:?} cannot reach {to:?}");
        from.iter().for_each(|from| to.iter().for_each(|to| self.network.block(*from, *to)));
        self.is_cut = true;
        self.ledger.handle_cut(self.network.now);
        self.survey();
    }

    pub(super) fn heal(&mut self) {
        if std::mem::take(&mut self.is_cut) {
            trace!(self.network, "the network heals");
            self.network.heal();
            self.survey();
        }
    }

    pub(super) fn settings(&self, at: At) -> Settings {
        let host = MAX_DAEMONS + self.publishers.len() + self.subscribers.len() + self.value_clients.len();
        let (addresses, first) = match at {
            At::Only(daemon) => (vec![daemon], daemon),
            At::First(daemon) => ((0..MAX_DAEMONS).collect(), daemon),
        };
        Settings { host, tenant: self.tenant, addresses, preferred: Some(first) }
    }

    pub(super) fn add_publisher(&mut self, topic: &'static str, at: At, habit: Option<Habit>) -> Host {
        let settings = self.settings(at);
        let host = settings.host;
        let mut publisher = Publisher::new(Connection::new(settings, 0), topic, &mut self.network);
        publisher.habit = habit.map(|habit| (habit, self.now()));
        self.publishers.insert(host, publisher);
        self.wake(host);
        host
    }

    /// Gives a publisher a message, without waiting for anything.
    pub(super) fn send(&mut self, publisher: Host, size: usize) -> Serial {
        let serial = self.publishers.get_mut(&publisher).unwrap().publish(size, &self.network, &mut self.ledger);
        self.wake(publisher);
        serial
    }

    /// Publishes messages one after the other, and waits until each is accepted.
    pub(super) fn publish(&mut self, publisher: Host, count: usize, size: usize) {
        for _ in 0..count {
            let serial = self.send(publisher, size);
            self.run_until("a message is accepted", |world| world.ledger.messages[serial].accepted_at.is_some());
        }
    }

    /// Adds an application that uses the library.
    pub(super) fn add_follower(&mut self, topics: &'static [&'static str], at: At) -> ApplicationId {
        let host = self.add_subscriber(None, at);
        self.add_application(host, topics)
    }

    /// Adds a process without applications. With `live_topics`, it is a sidecar.
    pub(super) fn add_subscriber(&mut self, live_topics: Option<&[&str]>, at: At) -> Host {
        let settings = self.settings(at);
        let host = settings.host;
        self.subscribers.insert(host, Subscriber::new(settings, live_topics, &mut self.network));
        host
    }

    pub(super) fn add_application(&mut self, host: Host, topics: &'static [&'static str]) -> ApplicationId {
        let index = self.subscribers.get_mut(&host).unwrap().add_application(topics);
        self.wake(host);
        (host, index)
    }

    pub(super) fn applications(&self) -> Vec<ApplicationId> {
        let of =
            |(host, subscriber): (&Host, &Subscriber)| std::iter::repeat(*host).zip(0..subscriber.applications.len());
        self.subscribers.iter().flat_map(of).collect()
    }

    pub(super) fn application(&mut self, (host, index): ApplicationId) -> &mut Application {
        &mut self.subscribers.get_mut(&host).unwrap().applications[index]
    }

    /// Ends the subscription of an application. It resumes after `for_ms`.
    pub(super) fn leave(&mut self, (host, index): ApplicationId, for_ms: u64) {
        self.subscribers.get_mut(&host).unwrap().leave(index, for_ms, &self.network, &mut self.ledger);
        self.wake(host);
    }

    /// Lets an application that is away resume now.
    pub(super) fn resume(&mut self, id: ApplicationId) {
        if let Source::Away(at) = &mut self.application(id).source {
            *at = 0;
        }
        self.wake(id.0);
    }

    /// Ends the sessions of a client. It goes on at this daemon, if it is configured with it and reaches it.
    pub(super) fn move_client(&mut self, client: Host, daemon: Host) {
        trace!(self.network, "client {client} moves to daemon {daemon}");
        match self.publishers.get_mut(&client) {
            Some(publisher) => publisher.move_to(daemon, &mut self.network),
            None => self.subscribers.get_mut(&client).unwrap().move_to(daemon, &mut self.network),
        }
        self.wake(client);
    }

    /// Sets the wall clock of a daemon or subscriber.
    pub(super) fn jump_clock(&mut self, host: Host) {
        trace!(self.network, "the clock of host {host} jumps");
        if let Some(daemon) = self.daemons.get_mut(&host) {
            daemon.clock.jump(&mut self.network.random);
        }
        if let Some(subscriber) = self.subscribers.get_mut(&host) {
            let jump = Jump { at: self.network.now, by_ms: subscriber.clock.jump(&mut self.network.random) };
            for application in &mut subscriber.applications {
                application.jumps.push(jump);
            }
        }
    }
}
