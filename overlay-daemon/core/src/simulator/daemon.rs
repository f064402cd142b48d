//! The shell around a [`Node`]: sockets, dialers, and the steps of stopping as in `src/run/daemon.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::clock::Clock;
use super::dialer::{Dialer, HANDSHAKE_TIMEOUT_MS};
use super::excuses::Retention;
use super::ledger::Ledger;
use super::network::{Heard, Host, Input, MAX_DAEMONS, Network, Socket};
use crate::config::{
    DaemonConfig, Drain, FORMAT, KeyExchange, Peer, PeerIndex, PeerTable, PeersConfig, Profile, Tls, Token,
};
use crate::frame::{AppProto, Flags, Frame};
use crate::grant::{Claims, Grant, LOCAL_SUBJECT, ObjectRights, Principal, SignedBy, TokenKey, ValueRights};
use crate::identity::{Incarnation, SpiffeId, TenantId, TopicFilter};
use crate::message::MessageId;
use crate::node::{NewSession, Node, Output, SessionId};
use crate::readiness::{Condition, ReadinessReport};
use crate::record::Record;
use crate::transport::Transport;

pub(super) fn default_config() -> DaemonConfig {
    let any = "127.0.0.1:1".parse().unwrap();
    let tls =
        Tls { certificate: "c".into(), key: "k".into(), ca: "a".into(), key_exchange: KeyExchange::RequireHybrid };
    let token = Token { keys: "k".into(), file: "t".into() };
    DaemonConfig::with_defaults(Profile::Micronode, any, any, tls, token, "s".into())
}

fn name(host: Host) -> String {
    format!("mesh-{host}")
}

fn identity(host: Host) -> SpiffeId {
    format!("spiffe://example.org/ns/a/overlaynode/mesh/pod/{}", name(host)).parse().unwrap()
}

fn peer(host: &Host) -> Peer {
    Peer { name: name(*host), address: host.to_string(), identity: identity(*host), transport: Transport::Tcp }
}

fn principal(host: Host) -> Principal {
    if host < MAX_DAEMONS { Principal::Certificate(identity(host)) } else { Principal::Local }
}

/// A token that allows everything, and is valid whatever a clock says.
fn grant(holder: Host) -> Grant {
    let mesh = identity(0).without_pod();
    let claims = Claims {
        aud: mesh.clone(),
        sub: if holder < MAX_DAEMONS { mesh.to_string() } else { LOCAL_SUBJECT.into() },
        tenants: vec![TenantId(0), TenantId(1)],
        publish: vec![TopicFilter::all()],
        subscribe: vec![TopicFilter::all()],
        objects: ObjectRights::default(),
        values: ValueRights::all(),
        admin: false,
        nbf: 0,
        exp: u64::MAX / 1000,
    };
    Grant::new(claims, SignedBy { key: TokenKey([7; 32]), generation: 1 }, &mesh, &principal(holder), 0).unwrap()
}

/// The peers file of a daemon. `newcomers` are those of the whole mesh.
pub(super) fn peers_file(host: Host, peers: &BTreeSet<Host>, newcomers: &BTreeSet<Host>) -> PeersConfig {
    let own_newcomers = newcomers.iter().filter(|other| **other == host || peers.contains(other));
    PeersConfig {
        format: FORMAT,
        name: name(host),
        newcomers: own_newcomers.map(|other| name(*other)).collect(),
        peers: peers.iter().map(peer).collect(),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Running,
    /// It got SIGTERM, and drains at this time.
    Unready(u64),
    /// It drains until this time at most.
    Draining(u64),
    Stopped,
}

/// Frames that a daemon has sent to other daemons.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    /// Pings and their answers.
    pub(super) pings: u64,
    pub(super) others: u64,
    /// The bytes of all of them.
    pub(super) bytes: u64,
}

pub(super) struct Daemon {
    pub(super) node: Node,
    pub(super) clock: Clock,
    pub(super) stage: Stage,
    pub(super) heard: Heard,
    pub(super) traffic: Traffic,
    host: Host,
    drain: Drain,
    table: PeerTable,
    dialers: BTreeMap<PeerIndex, Dialer>,
    /// The host at the other end of each socket.
    sockets: BTreeMap<Socket, Host>,
    /// The peer whose gossip came last. If a publisher gets 200 now, that peer has confirmed its message.
    last_speaker: Option<Host>,
}

impl Daemon {
    pub(super) fn start(
        host: Host,
        config: DaemonConfig,
        peers: &PeersConfig,
        network: &mut Network,
        ledger: &mut Ledger,
    ) -> Self {
        let clock = Clock::new(&mut network.random);
        let drain = config.drain.clone();
        let retention = Retention {
            ms: config.gossip.dedupe_window_ms,
            messages: config.gossip.dedupe_entries as usize,
            bytes: config.gossip.store_bytes,
        };
        let incarnation = Incarnation(network.random.within(1..u64::MAX));
        trace!(network, "daemon {host} starts as {incarnation:?} ({:x})", incarnation.0);
        let mut node = Node::new(config, peers, identity(host), incarnation, clock.at(network.now).now);
        node.handle_readiness(ReadinessReport { ready: true, has_joined: false, conditions: Vec::new() }, false);
        network.listen(host, true);
        let table = PeerTable::new(&peers.peers);
        Self {
            node,
            clock,
            stage: Stage::Running,
            heard: ledger.handle_start(host, retention),
            traffic: Traffic::default(),
            host,
            drain,
            dialers: table.iter().map(|(index, peer)| (index, Dialer::new(peer.address.parse().unwrap()))).collect(),
            table,
            sockets: BTreeMap::new(),
            last_speaker: None,
        }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = Host> {
        self.dialers.values().map(|dialer| dialer.peer)
    }

    /// Whether it dials a daemon, or still has a session with it.
    pub(super) fn is_linked_with(&self, other: Host) -> bool {
        self.peers().chain(self.sockets.values().copied()).any(|peer| peer == other)
    }

    pub(super) fn has_all_sessions(&self) -> bool {
        self.node.ready_peers() as usize == self.dialers.len()
    }

    pub(super) fn set_peers(&mut self, file: &PeersConfig, now: u64) {
        self.table.newcomers.clone_from(&file.newcomers);
        for index in self.table.update(&file.peers) {
            self.dialers.remove(&index);
            self.dialers.extend(self.table.get(index).map(|peer| (index, Dialer::new(peer.address.parse().unwrap()))));
        }
        self.node.handle_peers(self.table.clone(), self.clock.at(now));
    }

    /// SIGTERM.
    pub(super) fn terminate(&mut self, now: u64) {
        if self.stage == Stage::Running {
            let since_ms = self.clock.at(now).unix_ms;
            let draining = Condition { name: "draining", ok: false, reason: "it is stopping".into(), since_ms };
            self.node.handle_readiness(
                ReadinessReport { ready: false, has_joined: false, conditions: vec![draining] },
                false,
            );
            self.stage = Stage::Unready(now + self.drain.delay_ms);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let stage = match self.stage {
            Stage::Unready(at) | Stage::Draining(at) => Some(at),
            Stage::Running | Stage::Stopped => None,
        };
        let node = self.node.poll_timeout().map(|at| self.clock.when(at));
        self.dialers.values().filter_map(Dialer::poll_timeout).chain(stage).chain(node).min()
    }

    pub(super) fn handle(&mut self, input: Input, network: &mut Network, ledger: &mut Ledger) {
        let time = self.clock.at(network.now);
        match input {
            Input::Connected { socket, to, .. } => {
                let dialer = self.dialers.iter_mut().find(|(_, dialer)| dialer.peer == to);
                match dialer.and_then(|(index, dialer)| Some((*index, dialer.handle_connected(socket, network.now)?))) {
                    Some((index, deadline)) => self.open(socket, to, Some(index), deadline, network),
                    None => network.close(socket),
                }
            }
            Input::DialFailed(to) => {
                if let Some((index, dialer)) = self.dialers.iter_mut().find(|(_, dialer)| dialer.peer == to) {
                    dialer.handle_failure(network);
                    self.node.handle_dial_failed(*index, "no answer".into());
                }
            }
            Input::Accepted { socket, from } if network.is_open(socket) => {
                self.open(socket, from, None, network.now + HANDSHAKE_TIMEOUT_MS, network);
            }
            Input::Frame(socket, frame, heard) if network.is_open(socket) => {
                self.receive(socket, frame, heard, network)
            }
            Input::Sent(socket) if network.is_open(socket) => self.node.handle_sent(session(socket), time.now),
            Input::Closed(socket) if network.is_open(socket) => self.close(socket, network),
            Input::Timeout => self.handle_timeout(network),
            _ => {}
        }
        self.flush(network, ledger);
        if matches!(self.stage, Stage::Draining(until) if self.node.is_drained() || until <= network.now) {
            self.node.handle_shutdown();
            self.flush(network, ledger);
            self.stage = Stage::Stopped;
        }
    }

    fn handle_timeout(&mut self, network: &mut Network) {
        let time = self.clock.at(network.now);
        if self.node.poll_timeout().is_some_and(|at| at <= time.now) {
            self.node.handle_timeout(time);
        }
        if matches!(self.stage, Stage::Unready(at) if at <= network.now) {
            network.listen(self.host, false);
            self.node.handle_drain();
            self.stage = Stage::Draining(network.now + self.drain.timeout_ms);
        }
        self.dialers.values_mut().for_each(|dialer| dialer.dial_if_due(self.host, network));
    }

    fn open(&mut self, socket: Socket, other: Host, dialed: Option<PeerIndex>, deadline: u64, network: &mut Network) {
        let new = NewSession {
            principal: principal(other),
            dialed_peer: dialed,
            transport: (other < MAX_DAEMONS).then_some(Transport::Tcp),
            ..NewSession::local(self.clock.at(deadline).now)
        };
        self.sockets.insert(socket, other);
        if !self.node.handle_open(session(socket), new, self.clock.at(network.now).now) {
            self.close(socket, network);
        }
    }

    fn receive(&mut self, socket: Socket, frame: Frame, heard: Heard, network: &Network) {
        let from = self.sockets[&socket];
        if frame.app == AppProto::GOSSIP && frame.flags == Flags::REQ {
            (self.heard, self.last_speaker) = (self.heard | heard, Some(from));
        }
        let token = frame.flags.has(Flags::START).then(|| Ok(grant(from)));
        self.node.handle_frame(session(socket), frame, token, self.clock.at(network.now));
    }

    fn close(&mut self, socket: Socket, network: &mut Network) {
        network.close(socket);
        if let Some(other) = self.sockets.remove(&socket) {
            trace!(network, "daemon {} ends session {} with {other}", self.host, socket.0 / 2);
            self.node.handle_disconnected(session(socket), "the connection was lost");
            self.dialers.values_mut().for_each(|dialer| dialer.handle_closed(socket, network));
        }
    }

    /// Does what the node asks for, until it asks for nothing more.
    fn flush(&mut self, network: &mut Network, ledger: &mut Ledger) {
        let now = self.clock.at(network.now).now;
        loop {
            while let Some((id, frames)) = self.node.poll_transmit(now) {
                let socket = Socket(id.0 as usize);
                frames.iter().for_each(|frame| self.observe(self.sockets[&socket], frame, network, ledger));
                if network.send(socket, frames, self.heard) {
                    self.node.handle_sent(id, now);
                }
            }
            let Some(output) = self.node.poll_output() else { return };
            match output {
                Output::Close(id) => self.close(Socket(id.0 as usize), network),
                Output::PauseReading(id, until) => network.pause_reading(Socket(id.0 as usize), self.clock.when(until)),
                Output::PeerStatus { peer, connected } => {
                    trace!(network, "daemon {} has a session with {:?}: {connected}", self.host, self.host_of(peer));
                    self.dialers.entry(peer).and_modify(|dialer| dialer.is_connected = connected);
                }
                Output::Rejected(reason) => trace!(network, "daemon {} rejects: {reason:?}", self.host),
                _ => {}
            }
        }
    }

    fn host_of(&self, peer: PeerIndex) -> Option<Host> {
        self.dialers.get(&peer).map(|dialer| dialer.peer)
    }

    fn observe(&mut self, to: Host, frame: &Frame, network: &Network, ledger: &mut Ledger) {
        if super::trace_level() > 1 && frame.app != AppProto::CONTROL {
            let record = Record::decode(frame.payload.clone()).filter(|_| !frame.flags.has(Flags::START));
            let text = record.map_or_else(|| format!("{} {:?}", frame.code, frame.payload), |r| format!("{r:?}"));
            trace!(network, "  {} > {to}: {text:.900}", self.host);
        }
        if to < MAX_DAEMONS {
            *if frame.app == AppProto::CONTROL { &mut self.traffic.pings } else { &mut self.traffic.others } += 1;
            self.traffic.bytes += frame.wire_len() as u64;
        } else if let (AppProto::PUBSUB, 200, Ok(id)) = (frame.app, frame.code, frame.payload[..].try_into()) {
            ledger.handle_holders(MessageId(id), self.host, self.last_speaker);
        }
    }
}

fn session(socket: Socket) -> SessionId {
    SessionId(socket.0 as u64)
}
