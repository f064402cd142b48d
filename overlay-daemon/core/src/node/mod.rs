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
//! let peers = PeersConfig { format: FORMAT, name: "mesh-0".into(), newcomers: Vec::new(), peers: vec![] };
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
//! [`Node`] only passes each call on. The parts below own the state, and each uses only those before it:
//!
//! | Module | Decides |
//! | --- | --- |
//! | `request_kind`, `request`, `start_request` | which kind a request is, and which rules apply to it |
//! | `sessions`, `shares`, `context` | what is sent next, how much memory and quota are left, and what counts when a request ends |
//! | `admission`, `flow_control` | whether a session, request or stream may start, and how fast a session may go |
//! | `peer_health`, `gossip_streams` | whether messages can be exchanged with a peer, and if not, why |
//! | `placement`, `peering`, `transfer_sessions` | which sessions are with peers, for gossip and for objects |
//! | `topic_table`, `subscriptions` | who gets a message, now or when there is capacity |
//! | `token_expiry`, `object_queue`, `downloads`, `streams` | what waits for [`crate::transfer`], and when and how a stream ends |
//! | `publisher`, `answers`, `uploads`, `publishing` | when a message is complete, and when its publisher is answered |
//!
//! The methods of [`Node`] are here, and in `frames`, `start`, `value_streams`, `object_streams`, `pings`, `queries`
//! and `report`.

mod peer_problem;
mod request_kind;
mod request;
mod start_request;
mod events;
mod session_limits;
mod shares;
mod publisher;
mod session_state;
mod sessions;
mod context;
mod admission;
mod flow_control;
mod peer_health;
mod gossip_streams;
mod placement;
mod peering;
mod transfer_sessions;
mod topic_table;
mod subscriptions;
mod token_expiry;
mod object_queue;
mod downloads;
mod streams;
mod answers;
mod uploads;
mod publishing;
mod pings;
mod frames;
mod start;
mod value_streams;
mod object_streams;
mod queries;
mod report;

use std::collections::BTreeSet;

use self::admission::{MAX_REJECTED_SESSIONS, OUT_OF_MEMORY};
use self::context::Context;
use self::peer_health::Ending;
use self::peering::Peering;
use self::pings::HeldPongs;
use self::publishing::Publishing;
use self::session_state::SessionState;
use self::streams::Streams;
use self::token_expiry::{EXPIRED, KEY_REMOVED};
use self::transfer_sessions::TransferSessions;
use crate::config::{DaemonConfig, PeerIndex, PeerTable, PeersConfig};
use crate::control::{Hello, USER_AGENT};
use crate::counts::Cause;
use crate::frame::Frame;
use crate::grant::{PeerTokens, TokenKey};
use crate::identity::{Incarnation, SpiffeId};
use crate::memory::{max_history_bytes, working_memory};
use crate::readiness::{ReadinessReport, Shedding};
use crate::session::{Role, Session, TimerAction, Timers};
use crate::status::{Rejection, Status};
use crate::time::{Millis, Time};
use crate::transfer::{Event, Naming};

pub use crate::routine::STOPPING;
pub use events::{Arrival, CredentialExpiry, GossipFrames, NewSession, Output, SessionId};
pub use peer_problem::PeerProblem;
pub use request_kind::Route;
pub use sessions::BATCH_BYTES;
pub use shares::ApplicationStats;

/// What the shell has told the node, or was told by it.
#[derive(Debug, Default)]
struct Observed {
    readiness: ReadinessReport,
    expiry: Option<CredentialExpiry>,
    /// Bytes of the shell's read buffers.
    reader_memory: u64,
    /// Why the daemon was last reported not to be current.
    cause: Option<Cause>,
}

/// The state machine of a daemon. See the [module's documentation](self) for the order of calls.
#[derive(Debug)]
pub struct Node {
    cx: Context,
    peering: Peering,
    transfers: TransferSessions,
    streams: Streams,
    publishing: Publishing,
    held_pongs: HeldPongs,
    observed: Observed,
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
        let cx = Context::new(config, peers, (identity, incarnation), now);
        Self {
            peering: Peering::new(incarnation, &cx.peers),
            cx,
            streams: Streams::default(),
            publishing: Publishing::default(),
            held_pongs: HeldPongs::default(),
            transfers: TransferSessions::default(),
            observed: Observed::default(),
            housekeeping_at: now.next_tick(),
        }
    }

    /// Applies the settings of `new` that can change while the daemon runs: see
    /// [`DaemonConfig::with_live_settings`].
    pub fn handle_config(&mut self, new: &DaemonConfig, now: Millis) {
        self.cx.config = self.cx.config.with_live_settings(new);
        self.cx.engine.handle_config(&self.cx.config.gossip);
        self.cx.sessions.handle_config(&self.cx.config, now);
        self.cx.values.handle_limits(self.cx.config.value_limits());
        self.update_other_memory();
        self.streams.objects.push(Event::Limits(self.cx.config.object_limits()));
        admission::close_removed_clients(&mut self.cx);
        self.peering.update_silence_timeouts(&mut self.cx);
    }

    /// Sets the daemon's readiness, and whether it sheds writes.
    pub fn handle_readiness(&mut self, readiness: ReadinessReport, shedding: Shedding) {
        if readiness.is_stopping() {
            self.cx.engine.handle_leaving();
        }
        self.observed.readiness = readiness;
        self.cx.shedding = shedding;
    }

    /// Sets the bytes that the shell's read buffers take.
    pub fn handle_reader_memory(&mut self, bytes: u64) {
        self.observed.reader_memory = bytes;
        self.update_other_memory();
    }

    /// Tells the sessions what objects, messages, values and read buffers leave of the memory budget.
    fn update_other_memory(&mut self) {
        let budget = self.cx.config.overlay.memory_bytes;
        let limit = working_memory(budget, self.streams.objects.stats.memory_bytes, self.cx.values.stored_bytes());
        self.cx.engine.limit_history(max_history_bytes(limit, self.cx.config.readiness.shed_at_percent));
        let held = self.cx.engine.memory() + self.cx.values.staged_bytes() + self.streams.objects.bytes();
        self.cx.sessions.set_memory(limit, held.saturating_add(self.observed.reader_memory));
    }

    /// Adds a session. One that can't be admitted gets a rejection as the answer to its HELLO. If too
    /// many already wait for that, this returns false, and the connection is to be closed.
    pub fn handle_open(&mut self, id: SessionId, new: NewSession, now: Millis) -> bool {
        let rejection = admission::admit_session(&mut self.cx, &new, now).err();
        if let Some(rejection) = &rejection
            && (new.dialed_peer.is_some() || self.cx.sessions.rejected() >= MAX_REJECTED_SESSIONS)
        {
            self.cx.sessions.count_unless_routine(id, rejection);
            return false;
        }
        let role = if new.dialed_peer.is_some() { Role::Dialer } else { Role::Acceptor };
        let idle_timeout_ms = self.cx.config.idle_timeout_ms(new.transport);
        let timers = Timers { handshake_deadline: new.handshake_deadline, idle_timeout_ms };
        let mut protocol = Session::new(role, timers, now);
        let daemon = (!new.is_for_transfers).then(|| self.cx.hello.clone());
        let hello = Hello { ua: Some(USER_AGENT.into()), daemon, records: None };
        let hello = protocol.handle_connected(&hello, now);
        let transport_bytes = new.transport_bytes();
        let mut state = SessionState::new(protocol, new, &self.cx.config, now);
        state.rejection = rejection;
        self.cx.sessions.insert(id, state, self.cx.config.gossip.lane_depth_frames, transport_bytes);
        if let Some(hello) = hello {
            self.cx.sessions.push(id, hello);
        }
        true
    }

    /// Removes a session whose connection is closed.
    pub fn handle_closed(&mut self, id: SessionId) {
        if self.cx.sessions.get(id).is_some_and(|state| !state.is_client()) {
            self.transfers.remove(id);
        }
        self.streams.remove_session(&mut self.cx, id);
        self.end_ping(id);
        self.peering.forget_session(id);
        let state = self.cx.sessions.remove(id);
        if let Some(peer) = state.as_ref().and_then(SessionState::peer) {
            self.peering.remove_peer(&mut self.cx, peer);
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
        self.cx.sessions.reject_session(id, &rejection);
    }

    /// A writer has sent its batch and is idle.
    pub fn handle_sent(&mut self, id: SessionId, now: Millis) {
        self.cx.sessions.handle_sent(id, now);
        self.cx.values.handle_sent();
        self.streams.subscriptions.catch_up(&mut self.cx, id, now);
        self.release_pong(id, now);
        self.streams.finish_subscriptions(&mut self.cx, id);
        self.cx.sessions.resume_sending(id);
    }

    /// The next batch for an idle writer: frames in order, at most [`BATCH_BYTES`].
    pub fn poll_transmit(&mut self, now: Millis) -> Option<(SessionId, Vec<Frame>)> {
        self.flush_values(now);
        self.pass_on_large_values();
        self.cx.engine.flush(&mut self.cx.sessions);
        if self.cx.is_draining && self.has_finished() {
            self.cx.engine.leave(now, &mut self.cx.sessions);
        }
        self.cx.sessions.poll_transmit(now)
    }

    /// The next thing for the shell to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.cx.sessions.poll_output()
    }

    /// A deadline passed.
    pub fn handle_timeout(&mut self, time: Time) {
        let now = time.now;
        while let Some(id) = self.cx.sessions.pop_due(now) {
            self.handle_session_timeout(id, now);
        }
        let is_tick = now >= self.housekeeping_at;
        if is_tick {
            self.housekeeping_at = now.next_tick();
            self.cx.sessions.handle_tick(self.streams.objects.stats.sent_bytes);
            uploads::reject_stalled_uploads(&mut self.cx, now);
            self.peering.streams.back_off_under_pressure(&mut self.cx, now);
            admission::close_idle_under_pressure(&mut self.cx, now);
            self.peering.close_removed_peers(&mut self.cx, now);
            self.peering.streams.retry_renewals(&mut self.cx, now);
            self.transfers.check_soon();
        }
        if is_tick || !self.cx.values.has_ticked() {
            self.cx.values.tick(time);
            self.pass_on_large_values();
            if let Some(loaded) = self.cx.values.poll_loaded() {
                self.streams.objects.push(loaded);
            }
            self.streams.objects.set_peers(self.peering.object_peers(&self.cx));
        }
        self.transfers.maintain_transfers(&mut self.cx, self.peering.streams.token());
        while let Some(stream) = self.streams.tokens.pop_expired(time) {
            self.revoke(stream, &EXPIRED);
        }
        self.cx.engine.handle_timeout(now, &mut self.cx.sessions);
        self.handle_gossip_output(now);
        if is_tick {
            self.streams.subscriptions.review_subscriptions(&mut self.cx, false, now);
            self.release_pongs(now);
        }
        for id in self.streams.subscriptions.resume_subscriptions(&mut self.cx, now) {
            self.release_pong(id, now);
            self.streams.finish_subscriptions(&mut self.cx, id);
        }
    }

    fn handle_session_timeout(&mut self, id: SessionId, now: Millis) {
        let Some(state) = self.cx.sessions.get_mut(id) else { return };
        match state.protocol.handle_timeout(now) {
            Err(reason) => return self.peering.health.close_silent(&mut self.cx, id, reason),
            Ok(TimerAction::Ping(frame)) => self.cx.sessions.push(id, frame),
            Ok(TimerAction::Resume) => {
                self.peering.streams.open_gossip(&mut self.cx, id);
                self.peering.streams.renew_gossip(&mut self.cx, id);
            }
            Ok(TimerAction::OutOfStreamIds) => return self.cx.sessions.close_when_sent(id),
            Ok(TimerAction::Nothing) => {}
        }
        self.cx.sessions.resume_sending(id);
        self.cx.sessions.schedule(id);
    }

    /// When [`Self::handle_timeout`] has something to do next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        [
            self.cx.sessions.poll_timeout(),
            self.streams.tokens.poll_timeout(),
            self.cx.engine.poll_timeout(),
            self.streams.subscriptions.poll_timeout(),
            (self.transfers.is_due() || !self.cx.values.has_ticked()).then_some(Millis(0)),
            Some(self.housekeeping_at),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Starts the drain: no new sessions and writes. Subscriptions end after the messages that are
    /// queued for them.
    pub fn handle_drain(&mut self) {
        self.cx.is_draining = true;
        self.streams.objects.push(Event::Drain);
        self.cx.values.handle_drain(&STOPPING);
        for id in self.streams.subscriptions.end_subscriptions(&mut self.cx) {
            self.streams.finish_subscriptions(&mut self.cx, id);
        }
    }

    /// Whether the drain is complete: every frame was sent, every message has its answer, objects and values are handed over, and
    /// peers have the daemon's last word.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.has_finished() && self.cx.engine.has_left()
    }

    fn has_finished(&self) -> bool {
        let has_handed_over = self.cx.values.has_handed_over() && !self.streams.objects.stats.delays_drain;
        self.cx.engine.unconfirmed() == 0 && self.cx.sessions.all_sent() && has_handed_over
    }

    /// Closes every session, after the drain or when it takes too long.
    pub fn handle_shutdown(&mut self) {
        self.cx.sessions.close_all();
    }

    /// Removes a session whose connection is gone, for this reason. It doesn't count if this daemon closed it.
    pub fn handle_disconnected(&mut self, id: SessionId, reason: &str) {
        let ending = Ending::of(&self.cx, id);
        self.handle_closed(id);
        self.peering.health.note_ended(&mut self.cx, ending, reason);
    }

    /// Replaces the list of peers. A session whose peer is now another daemon is closed. One whose peer
    /// is no longer configured stays for as long as that peer may take to drain: it is probably
    /// stopping, and what it still accepts must find its way out. A daemon that dialed before it was
    /// configured here becomes a peer by the session that it has.
    pub fn handle_peers(&mut self, table: PeerTable, time: Time) {
        self.peering.replace_peers(&mut self.cx, table, time);
        self.streams.objects.set_peers(self.peering.object_peers(&self.cx));
    }

    /// Replaces this daemon's tokens for its peers. Open gossip streams are renewed with it, and rejected ones opened.
    pub fn handle_token(&mut self, tokens: impl Into<PeerTokens>) {
        self.peering.streams.set_tokens(&mut self.cx, tokens.into());
    }

    /// Replaces the trusted token keys. Streams whose token was signed with another key end.
    pub fn handle_keys(&mut self, generation: u64, keys: BTreeSet<TokenKey>) {
        for stream in self.streams.tokens.handle_keys(generation, keys) {
            self.revoke(stream, &KEY_REMOVED);
        }
    }

    /// Ends a stream whose token is no longer valid.
    fn revoke(&mut self, (id, corr_id): (SessionId, u64), rejection: &Rejection) {
        if let Some(app) = self.streams.reset_stream(&mut self.cx, id, corr_id, rejection.clone()) {
            self.peering.health.note_rejected_gossip(&mut self.cx, id, app, rejection);
        }
    }

    /// Delivers and confirms what the gossip engine has ready.
    fn handle_gossip_output(&mut self, now: Millis) {
        self.update_other_memory();
        if self.cx.engine.poll_news() {
            self.cx.values.handle_gossip_news();
            self.streams.subscriptions.review_subscriptions(&mut self.cx, true, now);
            let cause = self.cx.engine.doubt().map(|doubt| doubt.cause);
            if std::mem::replace(&mut self.observed.cause, cause) != cause {
                self.cx.sessions.output(Output::Current(cause));
            }
        }
        while let Some(delivery) = self.cx.engine.poll_delivery() {
            self.streams.subscriptions.deliver(&mut self.cx, &delivery);
        }
        while let Some((message, confirmed)) = self.cx.engine.poll_confirmation() {
            self.publishing.handle_confirmation(&mut self.cx, &mut self.streams, message, confirmed);
        }
    }

    /// The engine of objects has found that no daemon has these.
    pub fn handle_lost_objects(&mut self, lost: &[Naming], time: Time) {
        self.pass_on_large_values();
        self.cx.values.handle_lost_objects(lost, time);
    }

    /// Tells the engine of objects which ones the values name.
    fn pass_on_large_values(&mut self) {
        for event in self.cx.values.poll_object_events() {
            self.streams.objects.push(event);
        }
        if self.cx.values.names_objects() {
            self.transfers.want();
        }
    }

    /// A configured peer could not be dialed.
    pub fn handle_dial_failed(&mut self, peer: PeerIndex, error: String) {
        self.peering.health.note_problem(&mut self.cx, peer, PeerProblem::Unreachable(error));
    }

    /// Sets the label of the machine on which this daemon runs. Call it before the first session.
    pub fn set_node(&mut self, label: String) {
        self.cx.hello.node = Some(label);
    }

    /// Sets when this daemon's credentials expire.
    pub fn handle_credential_expiry(&mut self, expiry: CredentialExpiry) {
        self.observed.expiry = Some(expiry);
    }
}

#[cfg(test)]
mod tests;
