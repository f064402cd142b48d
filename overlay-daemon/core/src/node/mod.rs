//! The state machine of one daemon: what each frame does, what is sent next, and when to look again.
//!
//! It has no sockets and no clock. The shell around it calls:
//!
//! 1. The `handle_*` method for what happened: a connection has authenticated ([`Node::handle_open`]), a
//!    frame arrived ([`Node::handle_frame`]), a writer has sent its batch ([`Node::handle_sent`]), or a
//!    connection is gone ([`Node::handle_closed`]).
//! 2. [`Node::handle_timeout`], when [`Node::poll_timeout`] is due.
//! 3. [`Node::poll_transmit`] until it returns None. Each batch goes to its session's writer, which gets
//!    the next one only after [`Node::handle_sent`].
//! 4. [`Node::poll_output`] until it returns None, and does what it says.
//!
//! ```
//! use overlay_core::config::{DaemonConfig, KeyExchange, PeersConfig, Profile, Tls, Token, FORMAT};
//! use overlay_core::control::{Hello, HelloReply, json, parse};
//! use overlay_core::frame::{AppProto, Flags, Frame};
//! use overlay_core::identity::{Incarnation, TenantId};
//! use overlay_core::node::{NewSession, Node, Output, SessionId};
//! use overlay_core::time::{Millis, Time};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let listen = "127.0.0.1:9500".parse()?;
//! # let tls = Tls { certificate: "".into(), key: "".into(), ca: "".into(), key_exchange: KeyExchange::RequireHybrid };
//! # let token = Token { keys: "".into(), file: "".into() };
//! # let config = DaemonConfig::with_defaults(Profile::Micronode, listen, listen, tls, token, "".into());
//! let peers = PeersConfig { format: FORMAT, name: "mesh-0".into(), peers: vec![] };
//! let identity = "spiffe://example.org/ns/default/overlaynode/mesh".parse()?;
//! let time = Time { now: Millis(0), unix_ms: 1_700_000_000_000 };
//! let mut node = Node::new(config, &peers, identity, Incarnation(1), time.now);
//!
//! // A local client connects and says HELLO.
//! let client = SessionId(1);
//! assert!(node.handle_open(client, NewSession::local(Millis(3_000)), time.now));
//! let hello = Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 1, json(&Hello::default()));
//! node.handle_frame(client, hello, None, time);
//!
//! // The shell sends the answer, and learns that the session is established.
//! let (to, batch) = node.poll_transmit(time.now).ok_or("nothing to send")?;
//! assert_eq!((to, batch[0].code), (client, 200));
//! assert!(parse::<HelloReply>(&batch[0].payload).is_some());
//! node.handle_sent(client, time.now);
//! assert_eq!(node.poll_output(), Some(Output::Established(client)));
//! # Ok(())
//! # }
//! ```
//!
//! A frame goes through the modules in this order:
//!
//! | Module | Decides |
//! | --- | --- |
//! | `admission`, `shares` | whether a session, stream or write may start |
//! | `peering` | which sessions are with peers |
//! | `peer_health` | whether messages can be exchanged with them, and if not, why |
//! | `streams` | what a START opens, and where the frames of a stream go |
//! | `renewal`, `token_expiry` | how a stream goes on with a new token, or ends with the old one |
//! | `publisher`, `publish` | when a message is complete and whose turn it is, and passes it to [`crate::gossip`] |
//! | `topic_table`, `subscribe` | who gets a message, now or when there is room |
//! | `object_streams`, `transfer_sessions` | what goes to [`crate::transfer`], and which sessions that needs |
//! | `flow_control` | how fast a session may go |
//! | `sessions` | what is sent next, and how much memory is left |

mod session_limits;
mod shares;
mod publisher;
mod session_state;
mod sessions;
mod admission;
mod peer_health;
mod placement;
mod peering;
mod streams;
mod renewal;
mod token_expiry;
mod publish;
mod topic_table;
mod gossip_output;
mod answers;
mod subscribe;
mod object_streams;
mod transfer_sessions;
mod stream_end;
mod flow_control;
mod queries;
mod report;

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::backoff::Jitter;
use crate::config::{DaemonConfig, PeerIndex, PeersConfig};
use crate::control::{Hello, HelloReply, USER_AGENT};
use crate::counts::Cause;
use crate::frame::{AppProto, Flags, Frame};
use crate::gossip::Engine;
use crate::grant::{Grant, Principal};
use crate::identity::{Incarnation, SpiffeId};
use crate::memory::QUIC_BYTES;
use crate::message::MessageId;
use crate::readiness::ReadinessReport;
use crate::session::{Event, Role, Session, State, TimerAction, Timers};
use crate::status::{Reason, Rejection, Status};
use crate::time::{Millis, Time};
use crate::transfer;
use crate::transport::Transport;

use admission::{MAX_REJECTED_SESSIONS, OUT_OF_MEMORY};
use peer_health::PeerHealthTable;
use peering::Peering;
use session_state::{ClientRecords, SessionKind, SessionState, StreamKind};
use sessions::SessionTable;
use subscribe::Subscriptions;
use token_expiry::StreamTokens;

pub use admission::STOPPING;
pub use peer_health::PeerProblem;
pub use report::CredentialExpiry;
pub use sessions::BATCH_BYTES;
pub use shares::ApplicationStats;

/// Identifies a session. Numbers are never used again by the same process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// A connection that has authenticated its other end.
#[derive(Clone, Debug)]
pub struct NewSession {
    /// Who is at the other end.
    pub principal: Principal,
    /// The configured peer that was dialed, if this daemon dialed.
    pub dialed_peer: Option<PeerIndex>,
    /// Whether it was dialed for [`Output::DialTransfers`].
    pub is_for_transfers: bool,
    /// None for the Unix socket.
    pub transport: Option<Transport>,
    /// The key exchange's name in reports: `hybrid`, `classical` or `none`.
    pub key_exchange: &'static str,
    /// When HELLO must be answered. It counts from the connection's first moment, so the TLS handshake
    /// has used some of the time.
    pub handshake_deadline: Millis,
}

impl NewSession {
    /// A connection of a local client through the Unix socket.
    #[must_use]
    pub const fn local(handshake_deadline: Millis) -> Self {
        Self {
            principal: Principal::Local,
            dialed_peer: None,
            is_for_transfers: false,
            transport: None,
            key_exchange: "none",
            handshake_deadline,
        }
    }

    /// Bytes that the transport buffers in this process: QUIC's windows. TCP's are the kernel's.
    fn transport_bytes(&self) -> u64 {
        match self.transport {
            Some(Transport::Quic) => QUIC_BYTES,
            Some(Transport::Tcp | Transport::Tor) | None => 0,
        }
    }
}

/// Something that the shell must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Close a connection, after its writer has sent what it was given.
    Close(SessionId),
    /// Note whether a configured peer has a session.
    PeerStatus {
        /// The peer.
        peer: PeerIndex,
        /// Whether it has one.
        connected: bool,
    },
    /// Dial a second session with a peer, for objects, unless that is being done.
    DialTransfers(PeerIndex),
    /// Log that messages can be exchanged with a peer again, or for the first time.
    PeerReady(PeerIndex),
    /// Log a problem with a peer.
    PeerProblem {
        /// The peer.
        peer: PeerIndex,
        /// What is wrong.
        problem: PeerProblem,
    },
    /// Log that a daemon takes this one for its peer, but isn't configured here.
    UnlistedDaemon {
        /// The name that it gave itself.
        name: String,
        /// Its identity.
        identity: String,
    },
    /// Log that the daemon is current again, or why it is not.
    Current(Option<Cause>),
    /// Count a rejection.
    Rejected(Reason),
    /// Note that HELLO was answered.
    Established(SessionId),
    /// Read nothing from a session until then; [`Millis::NEVER`] means never again.
    PauseReading(SessionId, Millis),
}

/// What the daemon as a whole can take.
#[derive(Debug, Default)]
struct Load {
    readiness: ReadinessReport,
    expiry: Option<CredentialExpiry>,
    shedding: bool,
    draining: bool,
    /// Why it was last reported not to be current.
    cause: Option<Cause>,
}

/// The state machine of a daemon. See the [module's documentation](self) for the order of calls.
#[derive(Debug)]
pub struct Node {
    config: DaemonConfig,
    peering: Peering,
    health: PeerHealthTable,
    sessions: SessionTable,
    tokens: StreamTokens,
    subscriptions: Subscriptions,
    engine: Engine,
    /// Messages that no peer has confirmed yet, and the sessions that wait for that.
    unconfirmed: BTreeSet<(MessageId, SessionId)>,
    objects: object_streams::ObjectQueue,
    transfers: transfer_sessions::TransferSessions,
    load: Load,
    /// Bytes of the shell's read buffers.
    reader_memory: u64,
    jitter: Jitter,
    /// When stalled uploads, removed peers and the like are looked for.
    housekeeping_at: Millis,
}

impl Node {
    /// A daemon without sessions. `incarnation` is random, and seeds the jitter of its retries.
    #[must_use]
    pub fn new(
        config: DaemonConfig,
        peers: &PeersConfig,
        identity: SpiffeId,
        incarnation: Incarnation,
        now: Millis,
    ) -> Self {
        let (peering, own) = (Peering::new(identity, incarnation, peers), (incarnation, peers.name.as_str().into()));
        Self {
            engine: Engine::new(own, config.gossip.clone(), &config.overlay.tenants, peering.names(), now),
            peering,
            health: PeerHealthTable::default(),
            sessions: SessionTable::new(&config, now),
            tokens: StreamTokens::default(),
            subscriptions: Subscriptions::default(),
            unconfirmed: BTreeSet::new(),
            objects: Default::default(),
            transfers: Default::default(),
            load: Load::default(),
            reader_memory: 0,
            jitter: Jitter::new(incarnation.0),
            housekeeping_at: now.next_tick(),
            config,
        }
    }

    /// Applies the settings of `new` that can change while the daemon runs: see
    /// [`DaemonConfig::with_live_settings`].
    pub fn handle_config(&mut self, new: &DaemonConfig, now: Millis) {
        self.config = self.config.with_live_settings(new);
        self.engine.handle_config(&self.config.gossip);
        self.sessions.handle_config(&self.config, now);
        self.update_other_memory();
        self.objects.push(transfer::Event::Limits(self.config.object_limits()));
        self.close_removed_clients();
        self.update_patience();
    }

    /// Sets the daemon's readiness, and whether it sheds writes.
    pub fn handle_readiness(&mut self, readiness: ReadinessReport, shedding: bool) {
        if readiness.is_stopping() {
            self.engine.handle_leaving();
        }
        self.load.readiness = readiness;
        self.load.shedding = shedding;
    }

    /// Sets the bytes that the shell's read buffers take.
    pub fn handle_reader_memory(&mut self, bytes: u64) {
        self.reader_memory = bytes;
        self.update_other_memory();
    }

    /// Tells the sessions what objects, messages and read buffers leave of the memory budget.
    fn update_other_memory(&mut self) {
        let budget = self.config.overlay.memory_bytes;
        // Objects that are kept may exceed a budget that was lowered.
        let limit = budget.saturating_sub(self.objects.stats.memory_bytes).max(budget / 8);
        self.sessions
            .set_memory(limit, (self.engine.memory() + self.objects.bytes()).saturating_add(self.reader_memory));
    }

    /// Adds a session. One that can't be admitted gets a rejection as the answer to its HELLO. If too
    /// many already wait for that, this returns false, and the connection is to be closed.
    pub fn handle_open(&mut self, id: SessionId, new: NewSession, now: Millis) -> bool {
        let rejection = self.admit_session(&new, now).err();
        if let Some(rejection) = &rejection
            && (new.dialed_peer.is_some() || self.sessions.rejected() >= MAX_REJECTED_SESSIONS)
        {
            self.sessions.count_rejection(rejection.status.reason());
            return false;
        }
        let role = if new.dialed_peer.is_some() { Role::Dialer } else { Role::Acceptor };
        let idle_timeout_ms = self.config.idle_timeout_ms(new.transport);
        let timers = Timers { handshake_deadline: new.handshake_deadline, idle_timeout_ms };
        let mut protocol = Session::new(role, timers, now);
        let daemon = (!new.is_for_transfers).then(|| self.peering.hello().clone());
        let hello = Hello { ua: Some(USER_AGENT.into()), daemon, records: None };
        let hello = protocol.handle_connected(&hello, now);
        let transport_bytes = new.transport_bytes();
        let mut state = SessionState::new(protocol, new, &self.config, now);
        state.rejection = rejection;
        self.sessions.insert(id, state, self.config.gossip.lane_depth_frames, transport_bytes);
        if let Some(hello) = hello {
            self.sessions.push(id, hello);
        }
        true
    }

    /// Removes a session whose connection is closed.
    pub fn handle_closed(&mut self, id: SessionId) {
        if let Some(state) = self.sessions.get(id) {
            for (corr_id, stream) in state.protocol.streams() {
                if let StreamKind::Subscribe(subscription) = &stream.kind {
                    self.subscriptions.topics.remove(stream.tenant, subscription.topics(), (id, corr_id));
                } else if stream.app == AppProto::OBJECTS {
                    self.objects.push(transfer::Event::Closed(object_streams::stream_id(id, corr_id)));
                }
            }
            if !state.is_client() {
                self.transfers.remove(id);
            }
        }
        self.subscriptions.remove_session(id);
        self.tokens.remove_session(id);
        self.peering.forget_session(id);
        let state = self.sessions.remove(id);
        if let Some(peer) = state.as_ref().and_then(SessionState::peer) {
            self.remove_peer(peer);
        }
    }

    /// The bytes of a session are not a frame, or there is no memory for the rest of it. The session is
    /// rejected and closed.
    pub fn handle_framing_error(&mut self, id: SessionId, status: Status) {
        let rejection = match status {
            Status::Unavailable => OUT_OF_MEMORY,
            Status::PayloadTooLarge => Rejection::new(status, "a frame has at most 1 MiB"),
            _ => Rejection::new(status, "the bytes are not an OAP/1 frame"),
        };
        self.sessions.reject_session(id, &rejection);
    }

    /// A frame arrived. `token` is the verified capability token of a START.
    pub fn handle_frame(&mut self, id: SessionId, frame: Frame, token: Option<Result<Grant, Rejection>>, time: Time) {
        let header = frame.header();
        let Some(event) = self.process_frame(id, frame, &header, time) else { return };
        if header.app == AppProto::CONTROL
            && let Some(peer) = self.sessions.get(id).and_then(SessionState::peer)
        {
            self.engine.handle_activity(peer.link, time.now);
        }
        match event {
            Event::Ignored => {
                self.sessions.count_useless(id, 1);
                self.sessions.schedule(id); // after a pong, the next ping is due earlier than the end was
            }
            Event::Ping(ping) => {
                self.sessions.count_useless(id, 1);
                // A copy, since a slice would keep the whole read buffer alive.
                let pong = Frame::response(&ping, 200, true, Bytes::copy_from_slice(&ping.payload));
                self.sessions.push(id, pong);
                self.tell_progress(id, time.now);
            }
            Event::Hello(frame, hello) => self.handle_hello(id, &frame, hello, time),
            Event::HelloAccepted(reply) => {
                self.sessions.output(Output::Established(id));
                self.sessions.schedule(id);
                self.handle_peer_hello(id, reply.daemon, time);
            }
            Event::HelloRejected(rejection) => {
                if let Some(peer) = self.peer_of(id) {
                    self.note_problem(peer, PeerProblem::of_hello(&rejection));
                }
                self.sessions.close(id, None);
            }
            Event::Start(start) => self.handle_start(id, &start, token, time),
            Event::Request(frame) => self.handle_request(id, frame, time),
            Event::End(frame) => {
                self.sessions.count_useless(id, 1);
                self.handle_end(id, &frame);
            }
            Event::Response(frame) if frame.app == AppProto::OBJECTS => self.handle_link_response(id, frame),
            Event::Response(frame) => {
                self.sessions.count_useless(id, 1);
                self.handle_gossip_response(id, &frame, time);
            }
        }
        self.acknowledge(id, &header);
        self.check_flood(id, time.now);
    }

    /// A frame arrived whose payload could not be decompressed, and is missing. The frame is rejected,
    /// and with it the upload that it belongs to.
    pub fn handle_corrupt_payload(&mut self, id: SessionId, frame: Frame, rejection: &Rejection, time: Time) {
        let header = frame.header();
        match self.process_frame(id, frame, &header, time) {
            Some(Event::Start(_)) => self.sessions.reject(id, &header, rejection, true),
            Some(Event::Request(_)) => {
                self.reject_upload(id, header.corr_id);
                match self.sessions.stream_kind_mut(id, header.corr_id) {
                    Some(StreamKind::Publish { .. }) => self.reject_message(id, header.corr_id, rejection.clone()),
                    Some(StreamKind::Objects) => self.reset_stream(id, header.corr_id, rejection),
                    _ => self.sessions.reject(id, &header, rejection, false),
                }
            }
            Some(Event::End(_)) => self.handle_end(id, &header),
            Some(_) => self.sessions.count_useless(id, 1),
            None => return,
        }
        self.acknowledge(id, &header);
        self.check_flood(id, time.now);
    }

    /// What a frame means in its session. An illegal one is rejected here.
    fn process_frame(&mut self, id: SessionId, frame: Frame, header: &Frame, time: Time) -> Option<Event> {
        let state = self.sessions.open_mut(id)?;
        let was_handshake = state.protocol.state() == State::Handshake;
        match state.protocol.handle_frame(frame, time.now) {
            Ok(event) => Some(event),
            Err(rejection) => {
                // END must not close another, open stream of the same number.
                let is_new = state.protocol.stream(header.corr_id).is_none();
                self.sessions.reject(id, header, &rejection, is_new && header.flags.has(Flags::START));
                if was_handshake {
                    self.sessions.close_when_sent(id);
                }
                self.check_flood(id, time.now);
                None
            }
        }
    }

    fn handle_hello(&mut self, id: SessionId, frame: &Frame, hello: Hello, time: Time) {
        let Some(state) = self.sessions.get_mut(id) else { return };
        if let Some(rejection) = state.rejection.clone() {
            self.sessions.reject(id, frame, &rejection, true);
            return self.sessions.close_when_sent(id);
        }
        let reply = HelloReply::new(self.peering.hello().clone(), self.config.overlay.per_peer_inflight)
            .with_transports(&self.config.accepted_transports());
        let response = state.protocol.answer_hello(frame, &reply);
        state.records = hello.records.map(|version| ClientRecords::new(version, self.peering.identity()));
        self.sessions.push(id, response);
        self.sessions.output(Output::Established(id));
        self.sessions.schedule(id);
        self.handle_peer_hello(id, hello.daemon, time);
    }

    /// A writer has sent its batch and is idle.
    pub fn handle_sent(&mut self, id: SessionId, now: Millis) {
        self.sessions.handle_sent(id, now);
        self.catch_up(id, now);
        self.finish_subscriptions(id);
        self.sessions.resume_sending(id);
    }

    /// The next batch for an idle writer: frames in order, at most [`BATCH_BYTES`].
    pub fn poll_transmit(&mut self, now: Millis) -> Option<(SessionId, Vec<Frame>)> {
        self.engine.flush(&mut self.sessions);
        if self.load.draining && self.has_finished() {
            self.engine.leave(now, &mut self.sessions);
        }
        self.sessions.poll_transmit(now)
    }

    /// The next thing for the shell to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.sessions.poll_output()
    }

    /// A deadline passed.
    pub fn handle_timeout(&mut self, time: Time) {
        let now = time.now;
        while let Some(id) = self.sessions.pop_due(now) {
            self.handle_session_timeout(id, now);
        }
        let is_tick = now >= self.housekeeping_at;
        if is_tick {
            self.housekeeping_at = now.next_tick();
            self.reject_stalled_uploads(now);
            self.back_off_under_pressure(now);
            self.close_idle_under_pressure(now);
            self.close_removed_peers(now);
            self.retry_renewals(now);
            self.transfers.check_soon();
        }
        self.maintain_transfers();
        self.end_expired(time);
        self.engine.handle_timeout(now, &mut self.sessions);
        self.handle_gossip_output(now);
        if is_tick {
            self.review_subscriptions(false, now);
        }
        self.resume_subscriptions(now);
    }

    fn handle_session_timeout(&mut self, id: SessionId, now: Millis) {
        let Some(state) = self.sessions.get_mut(id) else { return };
        match state.protocol.handle_timeout(now) {
            Err(reason) => return self.close_silent(id, reason),
            Ok(TimerAction::Ping(frame)) => self.sessions.push(id, frame),
            Ok(TimerAction::Resume) => {
                self.open_gossip(id);
                self.renew_gossip(id);
            }
            Ok(TimerAction::OutOfStreamIds) => return self.sessions.close_when_sent(id),
            Ok(TimerAction::Nothing) => {}
        }
        self.sessions.resume_sending(id);
        self.sessions.schedule(id);
    }

    /// When [`Self::handle_timeout`] has something to do next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        [
            self.sessions.poll_timeout(),
            self.tokens.poll_timeout(),
            self.engine.poll_timeout(),
            self.subscriptions.poll_timeout(),
            self.transfers.is_due().then_some(Millis(0)),
            Some(self.housekeeping_at),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Starts the drain: no new sessions and writes. Subscriptions end after the messages that are
    /// queued for them.
    pub fn handle_drain(&mut self) {
        self.load.draining = true;
        self.objects.push(transfer::Event::Drain);
        self.end_subscriptions();
    }

    /// Whether the drain is complete: every frame was sent, every message has its answer, objects are handed over, and
    /// peers have the daemon's last word.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.has_finished() && self.engine.has_left()
    }

    fn has_finished(&self) -> bool {
        self.engine.unconfirmed() == 0 && self.sessions.all_sent() && !self.objects.stats.delays_drain
    }

    /// Closes every session, after the drain or when it takes too long.
    pub fn handle_shutdown(&mut self) {
        self.sessions.close_all();
    }
}

#[cfg(test)]
mod tests;
