//! A [`Daemon`] has no sockets and no clock, so it needs a shell. This one connects it to the simulated network, dials
//! its peers, and stops it in the same steps as the daemon's `src/run/daemon.rs`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use overlay_protocol::config::{
    DaemonConfig, Drain, KeyExchange, Peer, PeerIndex, PeerTable, PeersConfig, Profile, Readiness, Tls, Token,
};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::Incarnation;
use overlay_protocol::message::MessageId;
use overlay_protocol::record::Record;
use overlay_protocol::report::Condition;
use overlay_protocol::transport::Transport;

use super::clock::Clock;
use super::credentials::{daemon_name, grant, identity, is_daemon, principal};
use super::dialer::{Dialer, HANDSHAKE_TIMEOUT_MS, LONG_LIFETIME_MS};
use super::ground_truth::{GroundTruth, Retention};
use super::network::{Host, Input, Network, Socket};
use super::process_set::ProcessSet;
use super::refusals::Refusals;
use crate::daemon::{Daemon, NewSession, Output, SessionId};
use crate::readiness::{Observations, ReadinessReport, ReadinessTracker, Shedding};

/// A busy daemon updates its readiness this often.
const HEARTBEAT_MS: u64 = 200;

/// The defaults of a daemon. Its addresses and paths are never used.
pub(super) fn default_config() -> DaemonConfig {
    let address = "127.0.0.1:1".parse().unwrap();
    let tls =
        Tls { certificate: "c".into(), key: "k".into(), ca: "a".into(), key_exchange: KeyExchange::RequireHybrid };
    let token = Token { keys: "k".into(), file: "t".into() };
    DaemonConfig::with_defaults(Profile::Micronode, address, address, tls, token, "s".into())
}

/// The peers file of a daemon. `newcomers` are those of the whole mesh.
pub(super) fn peers_file(host: Host, peers: &BTreeSet<Host>, newcomers: &BTreeSet<Host>) -> PeersConfig {
    let own_newcomers = newcomers.iter().copied().filter(|other| *other == host || peers.contains(other));
    PeersConfig {
        newcomers: own_newcomers.map(daemon_name).collect(),
        ..PeersConfig::new(daemon_name(host), peers.iter().copied().map(peer_entry).collect())
    }
}

fn peer_entry(host: Host) -> Peer {
    Peer { name: daemon_name(host), address: host.to_string(), identity: identity(host), transport: Transport::Tcp }
}

fn dialer_for(peer: &Peer) -> Dialer {
    Dialer::new(peer.address.parse().unwrap())
}

fn session_of(socket: Socket) -> SessionId {
    SessionId(socket.0 as u64)
}

fn socket_of(session: SessionId) -> Socket {
    Socket(session.0 as usize)
}

/// How far a daemon has come in stopping.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Running,
    /// It got SIGTERM and reports that it is not ready, but still serves.
    Unready {
        drains_at: u64,
    },
    /// It accepts no connections, and finishes what it has begun.
    Draining {
        deadline: u64,
    },
    Stopped,
}

/// What a daemon has sent to other daemons.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    /// Pings and their answers.
    pub(super) pings: u64,
    /// All other frames.
    pub(super) others: u64,
    /// How many of the others are about values.
    pub(super) values: u64,
    /// How many of the others tell of the health of daemons and links.
    pub(super) members: u64,
    /// The bytes of both kinds.
    pub(super) bytes: u64,
}

pub(super) struct SimulatedDaemon {
    pub(super) core: Daemon,
    pub(super) clock: Clock,
    pub(super) stage: Stage,
    /// The processes that it has heard of, including its own.
    pub(super) heard: ProcessSet,
    pub(super) traffic: Traffic,
    pub(super) refusals: Refusals,
    /// None unless the scenario is about overload.
    readiness: Option<ReadinessTracker>,
    next_heartbeat_at: u64,
    /// What its readiness probe says, if it tracks its readiness.
    pub(super) is_ready: bool,
    /// For how long the certificates of each session that it dials are still valid.
    pub(super) session_lifetime_ms: u64,
    host: Host,
    drain: Drain,
    peer_table: PeerTable,
    dialers: BTreeMap<PeerIndex, Dialer>,
    /// The host at the other end of each socket.
    remote_hosts: BTreeMap<Socket, Host>,
    /// The peer whose gossip came last. If a publisher gets 200 now, that peer has confirmed its message.
    last_gossip_from: Option<Host>,
}

impl SimulatedDaemon {
    pub(super) fn start(
        host: Host,
        config: DaemonConfig,
        peers: &PeersConfig,
        network: &mut Network,
        truth: &mut GroundTruth,
    ) -> Self {
        let clock = Clock::new(network.random.stream("clocks"));
        let incarnation = Incarnation(network.random.stream("incarnations").within(1..u64::MAX));
        trace!(network, "daemon {host} starts as {incarnation:?} ({:x})", incarnation.0);
        let retention = Retention {
            ms: config.gossip.dedupe_window_ms,
            messages: config.gossip.dedupe_entries as usize,
            bytes: config.gossip.store_bytes,
        };
        let own_process = truth.handle_start(host, retention, network.now);

        let drain = config.drain.clone();
        let mut core = Daemon::new(config, peers, identity(host), incarnation, clock.at(network.now).now);
        core.limit_tables(truth.tables.subscriber.origins, truth.tables.daemon_flows);
        let report = ReadinessReport { ready: true, has_joined: false, conditions: Vec::new() };
        core.handle_readiness(report, Shedding::Off);
        network.listen(host);
        let mut peer_table = PeerTable::new(&peers.peers);
        peer_table.exclude_own_zone = peers.exclude_own_zone;
        let dialers = peer_table.iter().map(|(index, peer)| (index, dialer_for(peer))).collect();
        Self {
            core,
            clock,
            stage: Stage::Running,
            heard: own_process,
            traffic: Traffic::default(),
            refusals: Refusals::default(),
            readiness: None,
            next_heartbeat_at: 0,
            is_ready: true,
            session_lifetime_ms: LONG_LIFETIME_MS,
            host,
            drain,
            peer_table,
            dialers,
            remote_hosts: BTreeMap::new(),
            last_gossip_from: None,
        }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = Host> {
        self.dialers.values().map(|dialer| dialer.peer)
    }

    /// Whether its peers file has the rule for zones.
    pub(super) fn excludes_own_zone(&self) -> bool {
        self.peer_table.exclude_own_zone
    }

    /// Whether it dials a daemon, or still has a session with it.
    pub(super) fn is_linked_with(&self, other: Host) -> bool {
        self.peers().any(|peer| peer == other) || self.remote_hosts.values().any(|remote| *remote == other)
    }

    /// Its connections, each with the host at the other end.
    pub(super) fn sockets(&self) -> impl Iterator<Item = (Socket, Host)> {
        self.remote_hosts.iter().map(|(socket, host)| (*socket, *host))
    }

    /// Dials all its peers, although it may have sessions with them.
    pub(super) fn redial(&mut self, network: &mut Network) {
        for dialer in self.dialers.values_mut() {
            dialer.dial(self.host, network);
        }
    }

    pub(super) fn has_all_sessions(&self) -> bool {
        self.core.ready_peers() as usize == self.dialers.len()
    }

    pub(super) fn is_starting(&self, now: u64) -> bool {
        self.core.is_starting(self.clock.at(now).now)
    }

    /// Reloads the peers file.
    pub(super) fn set_peers(&mut self, file: &PeersConfig, now: u64) {
        self.peer_table.newcomers.clone_from(&file.newcomers);
        self.peer_table.exclude_own_zone = file.exclude_own_zone;
        let changed = self.peer_table.update(&file.peers);
        for index in changed {
            self.dialers.remove(&index);
            if let Some(peer) = self.peer_table.get(index) {
                self.dialers.insert(index, dialer_for(peer));
            }
        }
        self.core.handle_peers(self.peer_table.clone(), self.clock.at(now));
    }

    /// From now on, the daemon sheds writes and recovers by these thresholds.
    pub(super) fn track_readiness(&mut self, thresholds: Readiness) {
        self.readiness = Some(ReadinessTracker::new(thresholds));
    }

    fn update_readiness(&mut self, now: u64) {
        let Some(tracker) = &mut self.readiness else { return };
        if now < self.next_heartbeat_at {
            return;
        }
        self.next_heartbeat_at = now + HEARTBEAT_MS;
        let observed = Observations {
            listeners: true,
            queues_percent: self.core.queue_utilization(),
            memory_percent: self.core.memory_utilization(),
            ready_peers: self.core.ready_peers(),
            draining: self.stage != Stage::Running,
            ..Observations::default()
        };
        let report = tracker.handle_observations(&observed, self.clock.at(now));
        self.is_ready = report.ready;
        self.core.handle_readiness(report, tracker.shedding());
    }

    /// Handles SIGTERM.
    pub(super) fn terminate(&mut self, now: u64) {
        if self.stage != Stage::Running {
            return;
        }
        let since_ms = self.clock.at(now).unix_ms;
        let draining =
            Condition { name: "draining".into(), ok: false, reason: "it is stopping".into(), since_ms, peers: None };
        let report = ReadinessReport { ready: false, has_joined: false, conditions: vec![draining] };
        self.core.handle_readiness(report, Shedding::Off);
        self.stage = Stage::Unready { drains_at: now + self.drain.delay_ms };
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let next_stage = match self.stage {
            Stage::Unready { drains_at } => Some(drains_at),
            Stage::Draining { deadline } => Some(deadline),
            Stage::Running | Stage::Stopped => None,
        };
        let next_dial = self.dialers.values().filter_map(Dialer::poll_timeout).min();
        let core_timeout = self.core.poll_timeout().map(|at| self.clock.when(at));
        [next_stage, next_dial, core_timeout].into_iter().flatten().min()
    }

    pub(super) fn handle(&mut self, input: Input, network: &mut Network, truth: &mut GroundTruth) {
        match input {
            Input::Connected { socket, to, .. } => self.handle_connected(socket, to, network),
            Input::DialFailed { caller: peer } => self.handle_dial_failed(peer, network),
            Input::Accepted { socket, from } if network.is_open(socket) => {
                self.open(socket, from, None, network.now + HANDSHAKE_TIMEOUT_MS, network);
            }
            Input::Frame { socket, frame, heard } if network.is_open(socket) => {
                self.receive(socket, frame, heard, network, truth);
            }
            Input::Sent(socket) if network.is_open(socket) => {
                self.core.handle_sent(session_of(socket), self.clock.at(network.now).now);
            }
            Input::Closed(socket) if network.is_open(socket) => self.close(socket, network),
            Input::Timeout => self.handle_timeout(network),
            // This daemon has closed the socket meanwhile.
            Input::Accepted { .. } | Input::Frame { .. } | Input::Sent(_) | Input::Closed(_) => {}
        }
        self.update_readiness(network.now);
        self.flush(network, truth);
        self.stop_if_drained(network, truth);
    }

    fn stop_if_drained(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        let Stage::Draining { deadline } = self.stage else { return };
        if self.core.is_drained() || deadline <= network.now {
            self.core.handle_shutdown();
            self.flush(network, truth);
            self.stage = Stage::Stopped;
        }
    }

    fn handle_connected(&mut self, socket: Socket, peer: Host, network: &mut Network) {
        let Some((&index, dialer)) = self.dialers.iter_mut().find(|(_, dialer)| dialer.peer == peer) else {
            network.close(socket);
            return;
        };
        match dialer.handle_connected(socket, self.session_lifetime_ms, network) {
            Some(hello_deadline) => self.open(socket, peer, Some(index), hello_deadline, network),
            None => network.close(socket),
        }
    }

    fn handle_dial_failed(&mut self, peer: Host, network: &mut Network) {
        let Some((&index, dialer)) = self.dialers.iter_mut().find(|(_, dialer)| dialer.peer == peer) else { return };
        dialer.handle_failure(network);
        self.core.handle_dial_failed(index, &"no answer".into());
    }

    fn handle_timeout(&mut self, network: &mut Network) {
        let time = self.clock.at(network.now);
        if self.core.poll_timeout().is_some_and(|at| at <= time.now) {
            self.core.handle_timeout(time);
        }
        if matches!(self.stage, Stage::Unready { drains_at } if drains_at <= network.now) {
            network.stop_listening(self.host);
            self.core.handle_drain();
            self.stage = Stage::Draining { deadline: network.now + self.drain.timeout_ms };
        }
        for dialer in self.dialers.values_mut() {
            dialer.dial_if_due(self.host, network);
        }
    }

    fn open(
        &mut self,
        socket: Socket,
        remote: Host,
        dialed_peer: Option<PeerIndex>,
        hello_deadline: u64,
        network: &mut Network,
    ) {
        let session = NewSession {
            principal: principal(remote),
            dialed_peer,
            transport: is_daemon(remote).then_some(Transport::Tcp),
            ..NewSession::local(self.clock.at(hello_deadline).now)
        };
        self.remote_hosts.insert(socket, remote);
        let is_admitted = self.core.handle_open(session_of(socket), session, self.clock.at(network.now).now);
        if !is_admitted {
            self.close(socket, network);
        }
    }

    fn receive(
        &mut self,
        socket: Socket,
        frame: Frame,
        heard_by_sender: ProcessSet,
        network: &Network,
        truth: &mut GroundTruth,
    ) {
        let sender = self.remote_hosts[&socket];
        if frame.app == AppProto::GOSSIP && frame.flags == Flags::REQ {
            self.heard.add(heard_by_sender);
            self.last_gossip_from = Some(sender);
            if let Some(wire) = &mut truth.wire {
                wire.handle_gossip(sender, self.host, &frame.payload);
            }
        }
        let token = frame.flags.has(Flags::START).then(|| grant(sender, &frame.cap, self.clock, network.now));
        self.core.handle_frame(session_of(socket), frame, token, self.clock.at(network.now));
    }

    fn close(&mut self, socket: Socket, network: &mut Network) {
        network.close(socket);
        let Some(remote) = self.remote_hosts.remove(&socket) else { return };
        trace!(network, "daemon {} ends session {} with {remote}", self.host, socket.0 / 2);
        self.core.handle_disconnected(session_of(socket), &"the connection was lost".into());
        for dialer in self.dialers.values_mut() {
            dialer.handle_closed(socket, network);
        }
    }

    /// Does what the `Daemon` asks for, until it asks for nothing more.
    fn flush(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        loop {
            self.transmit(network, truth);
            let Some(output) = self.core.poll_output() else { break };
            self.handle_output(output, network);
        }
        self.refusals.check(network.now);
    }

    fn transmit(&mut self, network: &mut Network, truth: &mut GroundTruth) {
        let now = self.clock.at(network.now).now;
        while let Some((session, mut frames)) = self.core.poll_transmit(now) {
            let socket = socket_of(session);
            for frame in &mut frames {
                let receiver = self.remote_hosts[&socket];
                self.trace_frame(receiver, frame, network);
                self.record_frame(receiver, frame, truth);
                if frame.app == AppProto::GOSSIP {
                    // A log counts an evicted message against the memory budget while anything shares its bytes.
                    frame.payload = Bytes::copy_from_slice(&frame.payload);
                }
            }
            let is_taken = network.send(socket, frames, self.heard);
            if is_taken {
                self.core.handle_sent(session, now);
            }
        }
    }

    fn handle_output(&mut self, output: Output, network: &mut Network) {
        match output {
            Output::Close(session) => self.close(socket_of(session), network),
            Output::PauseReading(session, until) => network.pause_reading(socket_of(session), self.clock.when(until)),
            Output::PeerStatus { peer, connected } => {
                let peer_host = self.dialers.get(&peer).map(|dialer| dialer.peer);
                trace!(network, "daemon {} has a session with {peer_host:?}: {connected}", self.host);
                if let Some(dialer) = self.dialers.get_mut(&peer) {
                    dialer.is_connected = connected;
                }
            }
            Output::Rejected(reason) => {
                trace!(network, "daemon {} rejects: {reason:?}", self.host);
                self.refusals.handle_counted(reason);
            }
            _ => {}
        }
    }

    fn trace_frame(&self, receiver: Host, frame: &Frame, network: &Network) {
        if super::trace_level() < 2 || frame.app == AppProto::CONTROL {
            return;
        }
        let text = match Record::decode(frame.payload.clone()) {
            Some(record) if !frame.flags.has(Flags::START) => format!("{record:?}"),
            _ => format!("{} {:?}", frame.code, frame.payload),
        };
        trace!(network, "  {} > {receiver}: {text:.900}", self.host);
    }

    /// Counts a frame for a peer. Of a frame for a client, notes the message that it accepts or its refusal.
    fn record_frame(&mut self, receiver: Host, frame: &Frame, truth: &mut GroundTruth) {
        if is_daemon(receiver) {
            if frame.app == AppProto::CONTROL {
                self.traffic.pings += 1;
            } else {
                self.traffic.others += 1;
                self.traffic.values += u64::from(frame.payload.first() == Some(&crate::values::RECORD_KIND));
                self.traffic.members +=
                    u64::from(matches!(Record::decode(frame.payload.clone()), Some(Record::Members(_))));
            }
            self.traffic.bytes += frame.wire_len() as u64;
        } else if let Some(id) = accepted_message(frame) {
            truth.handle_confirmed(id, self.host, self.last_gossip_from);
        } else {
            self.refusals.handle_frame_to_client(frame);
        }
    }
}

/// The id of the message, if this frame tells a publisher that one is accepted.
fn accepted_message(frame: &Frame) -> Option<MessageId> {
    if frame.app != AppProto::PUBSUB || frame.code != 200 {
        return None;
    }
    frame.payload[..].try_into().ok().map(MessageId)
}
