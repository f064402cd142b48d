//! What a scenario can do to the daemons and the network: start, stop, crash and pause a daemon, cut links, and set
//! clocks. Each method also tells the checks what it has done.

use std::collections::BTreeSet;

use overlay_protocol::config::PeersConfig;

use super::daemon::{SimulatedDaemon, peers_file};
use super::network::{Crash, Host, Input};
use super::process_set::ProcessSet;
use super::world::{Frozen, World};

/// When a daemon that thaws handles its timers: before or after all that has arrived meanwhile.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timers {
    First,
    Last,
}

impl World {
    /// Puts the daemons on Kubernetes nodes, before they start.
    pub(super) fn place(&mut self, nodes: &[usize]) {
        self.nodes = nodes.to_vec();
    }

    fn peers_file(&self, host: Host) -> PeersConfig {
        PeersConfig { exclude_own_zone: self.excludes_own_zone, ..peers_file(host, &self.plan[host], &self.newcomers) }
    }

    /// Starts a daemon, unless it runs or never returns.
    pub(super) fn start(&mut self, host: Host) {
        if self.daemons.contains_key(&host) || self.never_returns == Some(host) {
            return;
        }
        trace!(self.network, "daemon {host} has the peers {:?}", self.plan[host]);
        let config = self.configs[host].clone();
        let peers = self.peers_file(host);
        let is_first_start = self.truth.latest_process(host) == ProcessSet::EMPTY;
        let mut daemon = SimulatedDaemon::start(host, config, &peers, &mut self.network, &mut self.truth);
        if is_first_start && self.newcomers.contains(&host) {
            let process = self.truth.latest_process(host);
            self.truth.added.add(process);
        }
        if let Some(node) = self.nodes.get(host) {
            daemon.core.set_node(format!("node-{node}"));
        }
        if let Some(zone) = self.zones.get(host) {
            daemon.core.set_zone(format!("zone-{zone}"));
        }
        if let Some(amnesia_ms) = self.amnesia_ms {
            let mut limits = self.configs[host].value_limits();
            limits.max_ttl_ms = amnesia_ms;
            limits.imposed_ttl_ms = limits.imposed_ttl_ms.and(Some(amnesia_ms));
            daemon.core.set_value_limits(limits);
        }
        if let Some(error_ms) = self.clock_errors.get(host) {
            daemon.clock.set_error(*error_ms);
        }
        self.daemons.insert(host, daemon);
        self.wake(host);
        self.update_connectivity();
    }

    pub(super) fn start_all(&mut self) {
        for host in self.members() {
            self.start(host);
        }
    }

    /// Runs until every daemon has a session with each of its peers, and is ready.
    pub(super) fn await_ready(&mut self) {
        self.run_until("all daemons are ready", |world| {
            world.daemons.values().all(|daemon| daemon.has_all_sessions() && !daemon.is_starting(world.now()))
        });
    }

    /// Gives a running daemon the peers that the plan has for it now.
    pub(super) fn reload_peers(&mut self, host: Host) {
        trace!(self.network, "daemon {host} gets the peers {:?}", self.plan[host]);
        let peers = self.peers_file(host);
        self.daemons.get_mut(&host).unwrap().set_peers(&peers, self.network.now);
        self.wake(host);
        self.update_connectivity();
    }

    /// Lets the running members read their peers files, one after the other in a random order.
    pub(super) fn reload_all_peers(&mut self) {
        let mut running = self.members();
        running.retain(|host| self.daemons.contains_key(host));
        for host in self.shuffled(running) {
            // A draining daemon may have ended while the others read their files.
            if self.daemons.contains_key(&host) {
                self.reload_peers(host);
            }
            self.run_within(0..300);
        }
    }

    /// Grows the plan to this many members, and names the added ones as newcomers in all peers files. It does not start
    /// them.
    pub(super) fn announce_newcomers(&mut self, members: usize) {
        self.newcomers.extend(self.plan.len()..members);
        self.replan(members);
        self.reload_all_peers();
    }

    /// Makes ordinary members of the newcomers up to the first that is not ready, as the operator does.
    pub(super) fn promote_ready_newcomers(&mut self) {
        let is_ready = |host: &Host| self.daemons.get(host).is_some_and(|daemon| !daemon.is_starting(self.now()));
        let remaining: BTreeSet<Host> = self.newcomers.iter().copied().skip_while(is_ready).collect();
        if remaining != self.newcomers {
            self.newcomers = remaining;
            self.replan(self.plan.len());
            self.reload_all_peers();
        }
    }

    pub(super) fn shuffled(&mut self, hosts: impl IntoIterator<Item = Host>) -> Vec<Host> {
        let mut hosts = Vec::from_iter(hosts);
        self.random().shuffle(&mut hosts);
        hosts
    }

    /// Sends SIGTERM to a daemon, unless it is paused.
    pub(super) fn terminate(&mut self, host: Host) {
        if self.paused.contains_key(&host) {
            return;
        }
        let Some(daemon) = self.daemons.get_mut(&host) else { return };
        trace!(self.network, "daemon {host} gets SIGTERM");
        daemon.terminate(self.network.now);
        self.wake(host);
        self.update_connectivity();
    }

    /// Sends SIGTERM to a daemon, and runs until it has ended.
    pub(super) fn stop(&mut self, host: Host) {
        self.terminate(host);
        self.run_until("a daemon has stopped", |world| !world.daemons.contains_key(&host));
    }

    /// Kills a daemon.
    pub(super) fn crash(&mut self, host: Host, crash: Crash) {
        let is_silent = crash == Crash::Machine;
        trace!(self.network, "daemon {host} crashes, silently: {is_silent}");
        if is_silent {
            self.truth.handle_cut(self.network.now);
        }
        self.remove_daemon(host, crash);
    }

    /// Kills several daemons at the same moment.
    pub(super) fn crash_together(&mut self, hosts: &[Host], crash: Crash) {
        for &host in hosts {
            self.crash(host, crash);
        }
    }

    /// The members on a Kubernetes node.
    pub(super) fn on_node(&self, node: usize) -> Vec<Host> {
        self.members().into_iter().filter(|host| self.nodes.get(*host) == Some(&node)).collect()
    }

    /// Freezes a daemon, as SIGSTOP does. Its clocks go on, and its kernel takes what arrives.
    pub(super) fn pause(&mut self, host: Host) {
        if !self.daemons.contains_key(&host) {
            return;
        }
        trace!(self.network, "daemon {host} is paused");
        self.paused.entry(host).or_insert(Frozen { since: self.network.now, waiting: Vec::new() });
        self.truth.handle_cut(self.network.now);
        self.network.pause(host);
        self.update_connectivity();
    }

    /// Lets a paused daemon go on. It handles its timers either before or after all that has arrived meanwhile.
    pub(super) fn unpause(&mut self, host: Host) {
        if self.paused.contains_key(&host) {
            let timers = self.random().stream("pauses").pick(&[Timers::First, Timers::Last]);
            self.thaw(host, timers);
        }
    }

    /// As [`Self::unpause`], in a certain order.
    pub(super) fn thaw(&mut self, host: Host, timers: Timers) {
        let Frozen { since, mut waiting } = self.paused.remove(&host).unwrap();
        self.truth.freezes.push(since..self.network.now);
        trace!(self.network, "daemon {host} goes on");
        self.network.unpause(host);
        waiting.retain(|input| !matches!(input, Input::Timeout));
        let timeout_index = if timers == Timers::First { 0 } else { waiting.len() };
        waiting.insert(timeout_index, Input::Timeout);
        self.update_connectivity();
        for input in waiting {
            self.dispatch(host, input);
        }
    }

    pub(super) fn unpause_all(&mut self) {
        for host in self.members() {
            self.unpause(host);
        }
    }

    /// Cuts all links between two groups of hosts.
    pub(super) fn cut(&mut self, side: &[Host], other_side: &[Host]) {
        self.cut_one_way(side, other_side);
        self.cut_one_way(other_side, side);
    }

    pub(super) fn cut_one_way(&mut self, senders: &[Host], receivers: &[Host]) {
        trace!(self.network, "{senders:?} cannot reach {receivers:?}");
        for &from in senders {
            for &to in receivers {
                self.network.block(from, to);
            }
        }
        self.is_cut = true;
        self.truth.handle_cut(self.network.now);
        self.update_connectivity();
    }

    /// Ends all cuts, but leaves one daemon cut off from the other members.
    pub(super) fn heal_except(&mut self, host: Host) {
        let mut others = self.members();
        others.retain(|other| *other != host);
        self.heal();
        self.cut(&[host], &others);
    }

    /// Ends all cuts.
    pub(super) fn heal(&mut self) {
        if !self.is_cut {
            return;
        }
        trace!(self.network, "the network heals");
        self.is_cut = false;
        self.network.heal();
        self.update_connectivity();
    }

    /// Sets the wall clock of a daemon or a subscriber to a random time.
    pub(super) fn jump_clock(&mut self, host: Host) {
        trace!(self.network, "the clock of host {host} jumps");
        if let Some(daemon) = self.daemons.get_mut(&host) {
            daemon.clock.jump(self.network.random.stream("clocks"));
        }
        if let Some(subscriber) = self.subscribers.get_mut(&host) {
            subscriber.jump_clock(&mut self.network);
        }
    }
}
