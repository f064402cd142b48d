//! The simulator: daemons, clients and the wires between them. A frame takes a millisecond.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::config::{KeyExchange, Peer, Profile, Tls, Token};
use overlay_protocol::control::{Operation, json};
use overlay_protocol::grant::{Claims, LOCAL_SUBJECT, SignedBy, TokenKey};
use overlay_protocol::identity::{TenantId, TopicFilter};
use overlay_protocol::transport::Transport;

use super::*;

pub(super) const TOPIC: &str = "news";
pub(super) const UNIX_MS: u64 = 1_700_000_000_000;
/// When the simulation begins. Like a daemon's clock, it has times for what happened before.
pub(super) const START: Millis = Millis(86_400_000);
pub(super) const SIGNED_BY: SignedBy = SignedBy { key: TokenKey([7; 32]), generation: 1 };

/// One end of a wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct End {
    daemon: usize,
    session: SessionId,
}

pub(super) struct Sim {
    pub(super) daemons: Vec<Daemon>,
    now: u64,
    next: u64,
    wires: BTreeMap<End, End>,
    in_flight: Vec<(u64, End, Frame)>,
    clients: BTreeMap<End, Vec<Frame>>,
    stalled: BTreeSet<End>,
    /// Sessions that got invalid bytes and are not closed yet.
    corrupted: BTreeSet<End>,
    /// Whether the other end does not notice a close. What it sends is lost.
    pub(super) half_open: bool,
    blackholed: BTreeSet<usize>,
    /// How many records of the kind Members each daemon has got.
    pub(super) member_records: BTreeMap<usize, usize>,
    /// The milliseconds that frames from one daemon to another take, if not 1.
    pub(super) delays: BTreeMap<(usize, usize), u64>,
    /// Until when each session is not read.
    paused: BTreeMap<End, Millis>,
    rejected: BTreeMap<(usize, Reason), u64>,
    latencies_ms: BTreeMap<(usize, Route), Vec<u64>>,
    /// The first daemon's engine of objects, if a test has started it.
    object_engine: Option<crate::objects::Engine>,
    /// What each daemon has logged of its peers.
    peer_logs: BTreeMap<usize, Vec<String>>,
    /// Whether the tokens of peers are rejected.
    pub(super) reject_starts: bool,
    /// The wall-clock time at which the simulation begins. A test may change it.
    pub(super) unix_zero: u64,
    /// When the tokens of peers expire, in seconds since 1970.
    pub(super) peers_expire: u64,
    /// The tenants that the tokens of peers allow.
    pub(super) peer_tenants: Vec<TenantId>,
}

pub(super) fn identity(daemon: usize) -> SpiffeId {
    format!("spiffe://example.org/ns/a/overlaynode/mesh/pod/mesh-{daemon}").parse().unwrap()
}

pub(super) fn address(daemon: usize) -> String {
    format!("mesh-{daemon}:1")
}

impl Sim {
    pub(super) fn new(daemons: usize) -> Self {
        Self::with(daemons, |_| {})
    }

    pub(super) fn with(count: usize, change: impl Fn(&mut DaemonConfig)) -> Self {
        let daemons = (0..count).map(|n| {
            let any = "127.0.0.1:1".parse().unwrap();
            let tls = Tls {
                certificate: "c".into(),
                key: "k".into(),
                ca: "a".into(),
                key_exchange: KeyExchange::RequireHybrid,
            };
            let token = Token { keys: "k".into(), file: "t".into() };
            let mut config = DaemonConfig::with_defaults(Profile::Micronode, any, any, tls, token, "s".into());
            change(&mut config);
            let others = (0..count).filter(|other| *other != n);
            let peers = others
                .map(|p| Peer {
                    name: format!("mesh-{p}"),
                    address: address(p),
                    identity: identity(p),
                    transport: Transport::Tcp,
                })
                .collect();
            let peers = PeersConfig::new(format!("mesh-{n}"), peers);
            Daemon::new(config, &peers, identity(n), Incarnation(n as u64 + 1), START)
        });
        Self {
            daemons: daemons.collect(),
            now: START.0,
            next: 1,
            wires: BTreeMap::new(),
            in_flight: Vec::new(),
            clients: BTreeMap::new(),
            stalled: BTreeSet::new(),
            corrupted: BTreeSet::new(),
            half_open: false,
            blackholed: BTreeSet::new(),
            member_records: BTreeMap::new(),
            delays: BTreeMap::new(),
            paused: BTreeMap::new(),
            rejected: BTreeMap::new(),
            latencies_ms: BTreeMap::new(),
            object_engine: None,
            peer_logs: BTreeMap::new(),
            reject_starts: false,
            unix_zero: UNIX_MS,
            peers_expire: u64::MAX / 1000,
            peer_tenants: vec![TenantId(0)],
        }
    }

    /// Changes the configuration of every daemon, as a reload does.
    pub(super) fn configure(&mut self, change: impl Fn(&mut DaemonConfig)) {
        for daemon in &mut self.daemons {
            let mut config = daemon.cx.config.clone();
            change(&mut config);
            daemon.handle_config(&config, Millis(self.now));
        }
    }

    pub(super) fn clock(&self) -> Time {
        Time { now: Millis(self.now), unix_ms: self.unix_zero + self.elapsed_ms() }
    }

    /// Milliseconds since the simulation began.
    pub(super) fn elapsed_ms(&self) -> u64 {
        self.now - START.0
    }

    /// Whether a draining daemon has nothing left to send.
    pub(super) fn is_drained(&self, daemon: usize) -> bool {
        self.daemons[daemon].is_drained()
    }

    fn end(&mut self, daemon: usize) -> End {
        self.next += 1;
        End { daemon, session: SessionId(self.next) }
    }

    pub(super) fn full_mesh(&mut self) {
        for a in 0..self.daemons.len() {
            (a + 1..self.daemons.len()).for_each(|b| self.dial(a, b));
        }
        self.run(200);
    }

    pub(super) fn dial(&mut self, from: usize, to: usize) {
        let a = self.end(from);
        let b = self.end(to);
        self.wires.insert(a, b);
        self.wires.insert(b, a);
        let peer =
            self.daemons[from].cx.peers.iter().find(|(_, peer)| peer.address == address(to)).map(|(index, _)| index);
        let handshake_deadline = self.clock().now.after(3_000);
        let opening = |of, dialed| NewSession {
            principal: Principal::Certificate(identity(of)),
            dialed_peer: dialed,
            is_for_transfers: false,
            transport: Some(Transport::Quic),
            key_exchange: "hybrid",
            address: None,
            handshake_deadline,
        };
        let now = self.clock().now;
        assert!(self.daemons[to].handle_open(b.session, opening(from, None), now));
        assert!(self.daemons[from].handle_open(a.session, opening(to, peer), now));
    }

    /// Breaks every session between two daemons. Frames on the way are lost.
    pub(super) fn cut(&mut self, a: usize, b: usize) {
        let between = |x: &End, y: &End| (x.daemon, y.daemon) == (a, b) || (x.daemon, y.daemon) == (b, a);
        let ends: Vec<End> = self.wires.iter().filter(|(x, y)| between(x, y)).map(|(x, _)| *x).collect();
        ends.into_iter().for_each(|end| self.close(end));
    }

    /// From now on no frame between two daemons arrives, and neither notices.
    pub(super) fn blackhole(&mut self, a: usize, b: usize) {
        self.blackholed.extend([a, b]);
    }

    fn close(&mut self, end: End) {
        if let Some(other) = self.close_one(end) {
            self.close(other);
        }
    }

    /// Closes one end, and returns the other.
    fn close_one(&mut self, end: End) -> Option<End> {
        self.daemons[end.daemon].handle_disconnected(end.session, &"the connection was lost".into());
        self.in_flight.retain(|(_, to, _)| *to != end);
        self.corrupted.remove(&end);
        self.wires.remove(&end)
    }

    /// A client disconnects.
    pub(super) fn disconnect(&mut self, daemon: usize, client: SessionId) {
        self.close(End { daemon, session: client });
    }

    /// Bytes that are not a frame arrive on a session. It gets an error and is closed.
    pub(super) fn send_invalid_bytes(&mut self, daemon: usize, session: SessionId, status: Status) {
        if self.daemons[daemon].cx.sessions.get(session).is_some() {
            self.corrupted.insert(End { daemon, session });
            self.daemons[daemon].handle_framing_error(session, status);
        }
    }

    /// Sessions that got invalid bytes, are read at their other end, and are still open.
    pub(super) fn open_after_invalid_bytes(&self) -> usize {
        self.corrupted.difference(&self.stalled).count()
    }

    /// A client on the Unix socket whose HELLO was sent.
    pub(super) fn client(&mut self, daemon: usize) -> SessionId {
        self.client_as(daemon, Principal::Local, &Hello::default())
    }

    /// A client that connects as `principal` and sends `hello`. The frames it gets are recorded, and it
    /// reacts to none.
    pub(super) fn client_as(&mut self, daemon: usize, principal: Principal, hello: &Hello) -> SessionId {
        let end = self.end(daemon);
        self.clients.insert(end, Vec::new());
        let now = self.clock().now;
        let opening = NewSession { principal, ..NewSession::local(now.after(3_000)) };
        assert!(self.daemons[daemon].handle_open(end.session, opening, now));
        let hello = Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 1, json(hello));
        self.client_sends(daemon, end.session, hello);
        end.session
    }

    pub(super) fn grant(&self) -> Grant {
        self.grant_with(SIGNED_BY, |_| {})
    }

    /// A grant for the local client, from claims that `change` edits.
    pub(super) fn grant_with(&self, signed_by: SignedBy, change: impl Fn(&mut Claims)) -> Grant {
        let mut claims = self.claims();
        change(&mut claims);
        Grant::new(claims, signed_by, &identity(0).without_pod(), &Principal::Local, UNIX_MS).unwrap()
    }

    /// The claims of a token for the local client.
    pub(super) fn claims(&self) -> Claims {
        Claims {
            aud: identity(0).without_pod(),
            sub: LOCAL_SUBJECT.into(),
            tenants: vec![TenantId(0)],
            publish: vec![TOPIC.parse().unwrap()],
            subscribe: vec![TOPIC.parse().unwrap()],
            objects: overlay_protocol::grant::ObjectRights::default(),
            values: overlay_protocol::grant::ValueRights::default(),
            admin: true,
            nbf: 0,
            exp: u64::MAX / 1000,
        }
    }

    pub(super) fn client_with_stream(&mut self, daemon: usize, open: &Operation) -> SessionId {
        self.client_with_grant(daemon, open, self.grant())
    }

    /// A client with a stream that this grant allows. The response to its HELLO is removed from its
    /// frames.
    pub(super) fn client_with_grant(&mut self, daemon: usize, open: &Operation, grant: Grant) -> SessionId {
        let client = self.client(daemon);
        let start = Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(0), 3, json(open));
        self.client_starts(daemon, client, start, Some(grant));
        self.run(5);
        self.clients.get_mut(&End { daemon, session: client }).unwrap().remove(0);
        client
    }

    /// A client with a subscription. The response to its HELLO is removed from its frames.
    pub(super) fn subscriber(&mut self, daemon: usize) -> SessionId {
        self.client_with_stream(daemon, &Operation::subscribe(vec![TOPIC.parse().unwrap()]))
    }

    /// A client with a publish stream.
    pub(super) fn publisher(&mut self, daemon: usize) -> SessionId {
        self.client_with_stream(daemon, &Operation::publish(TOPIC.parse().unwrap()))
    }

    pub(super) fn client_sends(&mut self, daemon: usize, client: SessionId, mut frame: Frame) {
        if frame.app == AppProto::PUBSUB {
            frame.corr_id = 3;
        }
        self.client_sends_frame(daemon, client, frame, None);
    }

    /// Passes a client's frame to the daemon, decompressed as by its reader.
    pub(super) fn client_sends_frame(
        &mut self,
        daemon: usize,
        client: SessionId,
        mut frame: Frame,
        grant: Option<Grant>,
    ) {
        let clock = self.clock();
        let daemon = &mut self.daemons[daemon];
        match overlay_protocol::compress::inflate_payload(
            &mut frame,
            daemon.is_established(client),
            overlay_protocol::compress::MAX_RATIO,
        ) {
            Ok(()) => daemon.handle_frame(client, frame, grant.map(Ok), clock),
            Err(rejection) => daemon.handle_corrupt_payload(client, frame, &rejection, clock),
        }
    }

    /// Until when a session is not read.
    pub(super) fn paused(&self, daemon: usize, session: SessionId) -> Option<Millis> {
        self.paused.get(&End { daemon, session }).copied()
    }

    pub(super) fn client_starts(&mut self, daemon: usize, client: SessionId, frame: Frame, grant: Option<Grant>) {
        let clock = self.clock();
        self.daemons[daemon].handle_frame(client, frame, grant.map(Ok), clock);
    }

    /// The frames that a client got so far.
    pub(super) fn client_frames(&self, daemon: usize, client: SessionId) -> Vec<Frame> {
        self.clients[&End { daemon, session: client }].clone()
    }

    /// Makes a client stop reading, or read again.
    pub(super) fn stall(&mut self, daemon: usize, client: SessionId, stalled: bool) {
        let end = End { daemon, session: client };
        if stalled {
            self.stalled.insert(end);
        } else if self.stalled.remove(&end) {
            let now = self.clock().now;
            self.daemons[daemon].handle_sent(client, now);
        }
    }

    pub(super) fn rejected(&self, daemon: usize, reason: Reason) -> u64 {
        self.rejected.get(&(daemon, reason)).copied().unwrap_or(0)
    }

    /// [`Self::rejected`], after pending output is handled.
    pub(super) fn rejected_after(&mut self, daemon: usize, reason: Reason) -> u64 {
        let clock = self.clock();
        self.transmit(daemon, clock);
        self.rejected(daemon, reason)
    }

    /// The latency of each request that has ended on a route.
    pub(super) fn latencies_ms(&self, daemon: usize, route: Route) -> &[u64] {
        self.latencies_ms.get(&(daemon, route)).map_or(&[], Vec::as_slice)
    }

    /// Lets a daemon without peers serve objects.
    pub(super) fn start_object_engine(&mut self) {
        let limits = self.daemons[0].cx.config.object_limits();
        self.object_engine = Some(crate::objects::Engine::new(Incarnation(1), 0, limits, None, self.clock()));
    }

    /// Lets `ms` milliseconds pass.
    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now += 1;
            let clock = self.clock();
            let due: Vec<_> = self.in_flight.extract_if(.., |(at, ..)| *at <= clock.now.0).collect();
            for (_, to, frame) in due {
                if frame.app == AppProto::GOSSIP
                    && matches!(Record::decode(frame.payload.clone()), Some(Record::Members(_)))
                {
                    *self.member_records.entry(to.daemon).or_default() += 1;
                }
                let grant = frame.flags.has(Flags::START).then(|| match self.reject_starts {
                    true => Err(Rejection::new(Status::Unauthorized, "the token's key is not known")),
                    false => Ok(self.peer_grant(to)),
                });
                self.daemons[to.daemon].handle_frame(to.session, frame, grant, clock);
            }
            if let Some(engine) = &mut self.object_engine {
                let outcome = engine.handle(self.daemons[0].poll_object_events(), clock);
                self.daemons[0].handle_object_commands(outcome.commands, outcome.stats);
            }
            for daemon in 0..self.daemons.len() {
                self.take_turn(daemon);
            }
        }
    }

    /// Lets a daemon handle what is due and send its frames, while no time passes.
    pub(super) fn take_turn(&mut self, daemon: usize) {
        let clock = self.clock();
        if self.daemons[daemon].poll_timeout().is_some_and(|at| at <= clock.now) {
            self.daemons[daemon].handle_timeout(clock);
        }
        self.transmit(daemon, clock);
    }

    fn transmit(&mut self, daemon: usize, clock: Time) {
        while let Some((session, frames)) = self.daemons[daemon].poll_transmit(clock.now) {
            let end = End { daemon, session };
            // A wire carries bytes: what arrives shares no memory with what was queued.
            let copy = |frame: Frame| Frame { payload: Bytes::copy_from_slice(&frame.payload), ..frame };
            let frames = frames.into_iter().map(copy);
            if let Some(received) = self.clients.get_mut(&end) {
                received.extend(frames);
            } else if let Some(to) = self
                .wires
                .get(&end)
                .filter(|to| !(self.blackholed.contains(&daemon) && self.blackholed.contains(&to.daemon)))
            {
                let delay_ms = self.delays.get(&(daemon, to.daemon)).unwrap_or(&1);
                self.in_flight.extend(frames.map(|frame| (clock.now.0 + delay_ms, *to, frame)));
            }
            if !self.stalled.contains(&end) {
                self.daemons[daemon].handle_sent(session, clock.now);
            }
        }
        while let Some(output) = self.daemons[daemon].poll_output() {
            match output {
                Output::Close(session) if self.half_open => drop(self.close_one(End { daemon, session })),
                Output::Close(session) => self.close(End { daemon, session }),
                Output::Rejected(reason) => *self.rejected.entry((daemon, reason)).or_default() += 1,
                Output::RequestEnded { route, received_at } => {
                    let latency_ms = clock.now.0.saturating_sub(received_at.as_millis() as u64);
                    self.latencies_ms.entry((daemon, route)).or_default().push(latency_ms);
                }
                Output::PauseReading(session, until) => drop(self.paused.insert(End { daemon, session }, until)),
                Output::DialTransfers(_) | Output::PeerStatus { .. } | Output::Established(_) | Output::Current(_) => {}
                Output::PeerReady(peer) => self.log(daemon, format!("{} is ready", self.peer_name(daemon, peer))),
                Output::PeerProblem { peer, problem } => {
                    self.log(daemon, format!("{}: {problem}", self.peer_name(daemon, peer)));
                }
                Output::DuplicateName { name, .. } => self.log(daemon, format!("{} runs twice", name.unwrap())),
                Output::Throttling(cause) => self.log(daemon, format!("throttling: {cause:?}")),
                Output::UnlistedDaemon { name, has_lasted: true, .. } => {
                    self.log(daemon, format!("{name} is still not listed"));
                }
                Output::UnlistedDaemon { name, .. } => self.log(daemon, format!("{name} is not listed")),
            }
        }
    }

    fn peer_name(&self, daemon: usize, peer: PeerIndex) -> String {
        self.daemons[daemon].cx.peers.get(peer).unwrap().name.clone()
    }

    fn log(&mut self, daemon: usize, line: String) {
        self.peer_logs.entry(daemon).or_default().push(line);
    }

    /// What a daemon has logged of its peers since the last call.
    pub(super) fn take_log(&mut self, daemon: usize) -> Vec<String> {
        self.peer_logs.remove(&daemon).unwrap_or_default()
    }

    fn peer_grant(&self, to: End) -> Grant {
        let daemon = identity(to.daemon).without_pod();
        let claims = Claims {
            aud: daemon.clone(),
            sub: daemon.to_string(),
            tenants: self.peer_tenants.clone(),
            publish: vec![TopicFilter::all()],
            subscribe: vec![],
            objects: overlay_protocol::grant::ObjectRights::default(),
            values: overlay_protocol::grant::ValueRights::default(),
            admin: false,
            nbf: 0,
            exp: self.peers_expire,
        };
        Grant::new(claims, SIGNED_BY, &daemon, &Principal::Certificate(identity(to.daemon)), 0).unwrap()
    }
}
