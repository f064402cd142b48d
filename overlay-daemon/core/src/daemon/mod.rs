//! The state machine of one daemon. It handles incoming frames and timeouts, and decides which frames to send.
//!
//! A [`Daemon`] has no sockets and no clock. The *shell*, which is the tokio code that owns both, calls:
//!
//! 1. The `handle_*` method for what happened: a connection has authenticated ([`Daemon::handle_open`]), a
//!    frame arrived ([`Daemon::handle_frame`]), a writer has sent its batch ([`Daemon::handle_sent`]), or a
//!    connection is gone ([`Daemon::handle_closed`]).
//! 2. [`Daemon::handle_timeout`], when [`Daemon::poll_timeout`] is due.
//! 3. [`Daemon::poll_transmit`] until it returns None. Each batch goes to its session's writer, which gets
//!    the next one only after [`Daemon::handle_sent`].
//! 4. [`Daemon::poll_output`] until it returns None. The shell carries out each [`Output`].
//!
//! ```
//! use overlay_core::daemon::{NewSession, Daemon, Output, SessionId};
//! use overlay_protocol::config::{DaemonConfig, KeyExchange, PeersConfig, Profile, Tls, Token, FORMAT};
//! use overlay_protocol::control::{Hello, HelloReply, json, parse};
//! use overlay_protocol::frame::{AppProto, Flags, Frame};
//! use overlay_protocol::identity::{Incarnation, TenantId};
//! use overlay_protocol::time::{Millis, Time};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let listen = "127.0.0.1:9500".parse()?;
//! # let tls = Tls { certificate: "".into(), key: "".into(), ca: "".into(), key_exchange: KeyExchange::RequireHybrid };
//! # let token = Token { keys: "".into(), file: "".into() };
//! # let config = DaemonConfig::with_defaults(Profile::Micronode, listen, listen, tls, token, "".into());
//! let peers = PeersConfig::new("mesh-0", vec![]);
//! let identity = "spiffe://example.org/ns/default/overlaynode/mesh".parse()?;
//! let time = Time { now: Millis(0), unix_ms: 1_700_000_000_000 };
//! let mut daemon = Daemon::new(config, &peers, identity, Incarnation(1), time.now);
//!
//! // A local client connects and says HELLO.
//! let client = SessionId(1);
//! assert!(daemon.handle_open(client, NewSession::local(Millis(3_000)), time.now));
//! let hello = Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 1, json(&Hello::default()));
//! daemon.handle_frame(client, hello, None, time);
//!
//! // The shell sends the answer, and learns that the session is established.
//! let (to, batch) = daemon.poll_transmit(time.now).ok_or("nothing to send")?;
//! assert_eq!((to, batch[0].code), (client, 200));
//! assert!(parse::<HelloReply>(&batch[0].payload).is_some());
//! daemon.handle_sent(client, time.now);
//! assert_eq!(daemon.poll_output(), Some(Output::Established(client)));
//! # Ok(())
//! # }
//! ```
//!
//! # Terms
//!
//! | Term | Meaning |
//! | --- | --- |
//! | session | An authenticated connection with a client or a peer. Its first request is HELLO. Parameters named `id` identify a session. |
//! | stream | The frames of a session that share a `corr_id`, from the frame with the flag START to the frame with END. |
//! | renewal | A START with a new token and a new `corr_id`, which takes over the state of an open stream. |
//! | peer | Another daemon that the peers file lists. It is *connected* if it has a session, and *ready* if gossip flows in both directions. |
//! | link | The gossip session with a peer. |
//! | application | A client identity that the configuration gives a name. All other clients are *unnamed*. |
//! | engine | A state machine for one kind of data: messages ([`crate::gossip`]), values ([`crate::values`]) or objects ([`crate::objects`]). The `Daemon` owns the first two. The shell runs the object engine on another thread. |
//! | record | The binary payload of a frame. A field named `records` holds the version of their format. |
//! | incarnation | A random number that identifies one process of a daemon. |
//! | current, doubt | A daemon is *current* unless it has a *doubt*: a reason why it may be missing data. |
//! | working memory | The part of the memory budget that stored objects and values leave, for sessions, queues and messages. |
//! | shed | To reject writes, because the daemon is overloaded. Reads are still served. |
//! | drain | The graceful shutdown: see [`Daemon::handle_drain`]. |
//! | confirm | A peer *confirms* a published message when it has a copy. The publisher's answer waits for that. |
//! | upload | A message of over 64 KiB, which arrives as a `Begin` record followed by chunks. |
//! | slot | One unit of a limit on requests in flight. |
//! | pending | A request is *pending* while the value or object engine has yet to answer it. |
//! | useless | A frame is *useless* if it costs work and carries no data: see [`overlay_protocol::flood`]. |
//! | transfer session | A second session with a peer, which carries only objects. |
//! | tick | The housekeeping that runs once a second. |
//! | I-6, G-6, F6 | Rows of `tests/REQUIREMENTS.md` and `tests/ATTACKS.md`. |
//!
//! # Modules
//!
//! [`Daemon`] dispatches each input, and coordinates the modules that it concerns. Those up to `publish` own most of the
//! state, and each depends only on earlier ones:
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `model` | requests, inputs and outputs |
//! | `state` | sessions with their outboxes, and the accounting of memory and quotas |
//! | `limits` | whether a session, request or stream may start, and how fast a session may send |
//! | `peers` | the sessions with peers, for gossip and for objects |
//! | `members` | the view of the whole mesh, and warnings about it |
//! | `streams` | the delivery to subscribers, the input of the object engine, and the end of a stream |
//! | `publish` | assembling a published message, and answering its publisher |
//! | `handlers`, `queries`, `report` | the methods of [`Daemon`] that are not in this file |

mod model;
mod state;
mod limits;
mod peers;
mod members;
mod streams;
mod publish;
mod handlers;
mod queries;
mod report;

use std::collections::BTreeSet;

pub use members::Overload;
pub use model::events::{Arrival, CredentialExpiry, GossipFrames, NewSession, Output, SessionId};
pub use model::peer_problem::{ConnectionProblem, PeerProblem, PeerRejection};
use overlay_protocol::config::{DaemonConfig, PeerIndex, PeerTable, PeersConfig};
use overlay_protocol::control::{Hello, USER_AGENT};
use overlay_protocol::counts::Cause;
use overlay_protocol::frame::{AppProto, Frame};
use overlay_protocol::grant::{PeerToken, TokenKey};
use overlay_protocol::identity::{Incarnation, SpiffeId};
use overlay_protocol::limits::working_memory;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::session::{Role, Session, Timers};
use overlay_protocol::status::Status;
use overlay_protocol::time::{Millis, Time};
pub use state::sessions::BATCH_BYTES;

use self::handlers::pings::HeldPongs;
use self::limits::admission::{MAX_REJECTED_SESSIONS, OUT_OF_MEMORY, admit_session, close_removed_clients};
use self::members::Members;
use self::peers::peer_health::EndingSession;
use self::peers::peering::Peering;
use self::peers::transfer_sessions::TransferSessions;
use self::publish::publishing::Publishing;
use self::state::context::Context;
use self::state::session_state::SessionState;
use self::streams::subscriptions::ReviewTrigger;
use self::streams::tables::Streams;
use self::streams::token_expiry::KEY_REMOVED;
pub use crate::admission::shares::ApplicationStats;
pub use crate::admission::throttle::throttling_advice;
use crate::memory::{HistoryMemory, OtherUsage, max_history_bytes};
use crate::objects::{Event, Naming};
use crate::readiness::{ReadinessReport, Shedding};
pub use crate::route::Route;
use crate::routine::STOPPING;

/// The latest facts that the `Daemon` and the shell have reported to each other.
#[derive(Debug, Default)]
struct Observed {
    /// The shell's last verdict on readiness, for the `Daemon`'s report.
    readiness: ReadinessReport,
    /// When this daemon's certificate and token expire, for the `Daemon`'s report.
    expiry: Option<CredentialExpiry>,
    /// Bytes of the shell's read buffers.
    reader_memory: u64,
    /// How many sessions were refused for lack of memory.
    sessions_without_memory: u64,
    /// The cause in the last [`Output::Current`]. None means that the daemon was current.
    cause: Option<Cause>,
}

/// The state machine of a daemon. See the [module's documentation](self) for the order of calls.
#[derive(Debug)]
pub struct Daemon {
    cx: Context,
    peering: Peering,
    transfers: TransferSessions,
    streams: Streams,
    publishing: Publishing,
    held_pongs: HeldPongs,
    members: Members,
    observed: Observed,
    next_tick_at: Millis,
}

impl Daemon {
    /// A daemon without sessions. `incarnation` is random, and seeds the jitter of its retries.
    #[must_use]
    pub fn new(
        config: DaemonConfig,
        peers: &PeersConfig,
        identity: SpiffeId,
        incarnation: Incarnation,
        now: Millis,
    ) -> Self {
        let cx = Context::new(config, peers, identity, incarnation, now);
        Self {
            peering: Peering::new(incarnation, &cx.peers),
            cx,
            streams: Streams::default(),
            publishing: Publishing::default(),
            held_pongs: HeldPongs::default(),
            members: Members::default(),
            transfers: TransferSessions::default(),
            observed: Observed::default(),
            next_tick_at: now.next_tick(),
        }
    }

    /// Applies the settings of `new` that can change while the daemon runs: see
    /// [`DaemonConfig::with_live_settings`].
    pub fn handle_config(&mut self, new: &DaemonConfig, now: Millis) {
        self.cx.config = self.cx.config.with_live_settings(new);
        self.cx.gossip.handle_config(&self.cx.config.gossip);
        self.cx.sessions.handle_config(&self.cx.config, now);
        self.cx.values.handle_limits(self.cx.config.value_limits());
        self.update_other_memory();
        self.streams.objects.push(Event::Limits(self.cx.config.object_limits()));
        close_removed_clients(&mut self.cx);
        // The time for which a peer may be silent is derived from the idle timeout, which may have changed.
        self.peering.update_silence_timeouts(&mut self.cx);
    }

    /// Sets the daemon's readiness, and whether it sheds writes.
    pub fn handle_readiness(&mut self, readiness: ReadinessReport, shedding: Shedding) {
        // Readiness shows SIGTERM before the drain begins. Peers are told now, so that daemons that stop together don't
        // hand their messages over to each other.
        if readiness.is_stopping() {
            self.cx.gossip.handle_leaving();
        }
        self.observed.readiness = readiness;
        self.cx.shedding = shedding;
    }

    /// Sets the bytes that the shell's read buffers take.
    pub fn handle_reader_memory(&mut self, bytes: u64) {
        self.observed.reader_memory = bytes;
        self.update_other_memory();
    }

    /// Updates the session table's view of the memory that sessions don't own. Call it when that memory changes.
    fn update_other_memory(&mut self) {
        let budget = self.cx.config.overlay.memory_bytes;
        let object_bytes = self.streams.objects.stats.memory_bytes;
        let limit = working_memory(budget, object_bytes, self.cx.values.footprint());
        let held = self.members.directory.memory() + self.cx.values.staged_bytes() + self.streams.objects.bytes();
        let held = held.saturating_add(self.observed.reader_memory);

        // The share decides how many ids are remembered. It follows the nominal size of values, which no version changes.
        let shed_at_percent = self.cx.config.readiness.shed_at_percent;
        let nominal_limit = working_memory(budget, object_bytes, self.cx.values.stored_bytes());
        let share = max_history_bytes(nominal_limit, shed_at_percent);
        let total = held.saturating_add(self.cx.sessions.pressing_bytes());
        let others = OtherUsage { steady: self.cx.sessions.steady_bytes(), total };
        self.cx.gossip.limit_history(HistoryMemory::new(share, limit, shed_at_percent, others));
        self.cx.sessions.set_memory(limit, held.saturating_add(self.cx.gossip.memory()));
    }

    /// Lets the history give way to a new session or stream. By the next tick, a burst of them could cause shedding.
    fn shorten_history(&mut self, now: Millis) {
        self.update_other_memory();
        self.cx.gossip.evict(now);
        self.update_other_memory();
    }

    /// Adds a session. Returns false if the shell must close the connection instead.
    ///
    /// A session that is not admitted normally stays open, so that the answer to its HELLO can give the reason. It is
    /// closed at once if this daemon dialed it, or if too many rejected sessions are open already.
    pub fn handle_open(&mut self, id: SessionId, new: NewSession, now: Millis) -> bool {
        let rejection = admit_session(&mut self.cx, &new, now).err();
        self.observed.sessions_without_memory += u64::from(rejection == Some(OUT_OF_MEMORY));
        if let Some(rejection) = &rejection
            && (new.dialed_peer.is_some() || self.cx.sessions.rejected() >= MAX_REJECTED_SESSIONS)
        {
            // No rejection is sent, so it is counted here. Routine ones, such as "the daemon is stopping", don't count.
            self.cx.sessions.count_unless_routine(id, rejection);
            return false;
        }
        let role = if new.dialed_peer.is_some() { Role::Dialer } else { Role::Acceptor };
        let idle_timeout_ms = self.cx.config.idle_timeout_ms(new.transport);
        let timers = Timers { handshake_deadline: new.handshake_deadline, idle_timeout_ms };
        let mut protocol = Session::new(role, timers, now);

        // Only the dialer sends HELLO, so `hello_frame` is None for an acceptor. On a transfer session, the dialer
        // doesn't introduce itself as a daemon, or the peer would use the session for gossip.
        let daemon = (!new.is_for_transfers).then(|| self.cx.hello.clone());
        let hello = Hello { ua: Some(USER_AGENT.into()), daemon, records: None };
        let hello_frame = protocol.handle_connected(&hello, now);

        let transport_bytes = new.transport_bytes();
        let mut state = SessionState::new(protocol, new, &self.cx.config, now);
        state.rejection = rejection;
        self.cx.sessions.insert(id, state, self.cx.config.gossip.lane_depth_frames, transport_bytes);
        if let Some(frame) = hello_frame {
            self.cx.sessions.push(id, frame);
        }
        self.shorten_history(now);
        true
    }

    /// Removes a session whose connection is closed.
    pub fn handle_closed(&mut self, id: SessionId) {
        // Any session that this daemon has dialed, or has recognized as a peer's, may be one that transfers objects.
        if self.cx.sessions.get(id).is_some_and(|state| !state.is_client()) {
            self.transfers.remove(id);
        }
        self.streams.remove_session(&mut self.cx, id);
        // A held pong counts as a request in flight, which must end with its session.
        self.end_ping(id);
        self.peering.forget_session(id);
        let state = self.cx.sessions.remove(id);
        if let Some(peer) = state.as_ref().and_then(SessionState::peer) {
            self.peering.remove_peer(&mut self.cx, peer);
        }
    }

    /// Rejects and closes a session whose reader found invalid bytes, or had no memory for the rest of a frame.
    pub fn handle_framing_error(&mut self, id: SessionId, status: Status) {
        let rejection = match status {
            Status::Unavailable => OUT_OF_MEMORY,
            Status::PayloadTooLarge => Rejection::new(status, "a frame has at most 1 MiB"),
            _ => Rejection::new(status, "the bytes are not an OAP/1 frame"),
        };
        self.cx.sessions.reject_session(id, &rejection);
    }

    /// Handles a writer that has sent its batch, and refills the session's outbox.
    ///
    /// Values, subscriptions, a pong, and the END of a draining subscription may all have waited for that capacity.
    pub fn handle_sent(&mut self, id: SessionId, now: Millis) {
        self.cx.sessions.handle_sent(id, now);
        self.cx.values.handle_sent();
        self.streams.subscriptions.catch_up(&mut self.cx, id, now);
        self.release_pong(id, now);
        self.streams.finish_subscriptions(&mut self.cx, id);
        // This comes last, because it closes a closing session that has nothing left to send.
        self.cx.sessions.resume_sending(id);
    }

    /// The next batch for an idle writer: frames in order, at most [`BATCH_BYTES`] or a single larger frame.
    pub fn poll_transmit(&mut self, now: Millis) -> Option<(SessionId, Vec<Frame>)> {
        // The engines collect their output until now, so that it leaves in few frames.
        self.flush_values(now);
        self.pass_on_large_values();
        self.cx.gossip.flush(&mut self.cx.sessions);
        if self.cx.is_draining && self.has_finished_work() {
            // After `leave`, the gossip engine accepts and confirms nothing, so this call comes last in the drain. It
            // is repeated until the peers have all messages.
            self.cx.gossip.leave(now, &mut self.cx.sessions);
        }
        let (id, batch) = self.cx.sessions.poll_transmit(now)?;
        let gossip = batch.iter().filter(|frame| {
            frame.app == AppProto::GOSSIP && frame.payload.first() != Some(&crate::values::RECORD_KIND)
        });
        self.cx.gossip.count_output(gossip.map(|frame| frame.payload.len()).sum(), now);
        Some((id, batch))
    }

    /// The next thing for the shell to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.cx.sessions.poll_output()
    }

    /// Starts the drain: the daemon refuses new sessions and writes. Subscriptions end after the messages that are
    /// queued for them.
    ///
    /// The shell keeps driving the `Daemon` while the engines hand their data over to peers. It calls `handle_shutdown`
    /// once `is_drained` holds, or when the drain takes too long.
    pub fn handle_drain(&mut self) {
        self.cx.is_draining = true;
        self.streams.objects.push(Event::Drain);
        self.cx.values.handle_drain(&STOPPING);
        for id in self.streams.subscriptions.end_subscriptions(&mut self.cx) {
            self.streams.finish_subscriptions(&mut self.cx, id);
        }
    }

    /// Whether the drain is complete: no work is left, and the gossip engine has announced that this daemon leaves.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.has_finished_work() && self.cx.gossip.has_left()
    }

    /// Whether every message is confirmed, every frame is sent, and objects and values are handed over to peers.
    fn has_finished_work(&self) -> bool {
        // The object engine delays the drain while a client's request runs, or a peer may still take over an object.
        let has_handed_over = self.cx.values.has_handed_over() && !self.streams.objects.stats.delays_drain;
        self.cx.gossip.unconfirmed() == 0 && self.cx.sessions.all_sent() && has_handed_over
    }

    /// Closes every session, after the drain or when it takes too long.
    pub fn handle_shutdown(&mut self) {
        self.cx.sessions.close_all();
    }

    /// Like [`Self::handle_closed`], but also reports the loss of a peer. `reason` is ignored if this daemon closed the
    /// connection.
    pub fn handle_disconnected(&mut self, id: SessionId, reason: &ConnectionProblem) {
        // The facts about the session must be read before the session is removed.
        let ending = EndingSession::of(&self.cx, id);
        self.handle_closed(id);
        self.peering.health.note_ended(&mut self.cx, ending, reason);
    }

    /// Replaces the list of peers, and updates the existing sessions:
    ///
    /// - If a peer's name is now configured as another daemon, its session is closed.
    /// - If a peer is no longer configured, its session stays open for as long as a drain may take. The peer is
    ///   probably stopping, and must still be able to forward the writes that it accepts.
    /// - If a daemon dialed before it was configured here, its existing session becomes a peer session.
    pub fn handle_peers(&mut self, table: PeerTable, time: Time) {
        self.peering.replace_peers(&mut self.cx, table, time);
        self.streams.objects.set_peers(self.peering.object_peers(&self.cx));
    }

    /// Replaces the token that this daemon presents to peers. Renews open gossip streams, and retries rejected streams.
    pub fn handle_token(&mut self, token: PeerToken) {
        self.peering.streams.set_token(&mut self.cx, token);
    }

    /// Replaces the trusted token keys. Streams whose token was signed with another key end.
    ///
    /// `generation` numbers the sets of keys. The shell verifies tokens, and may use a new set before this call
    /// arrives. The number lets the `Daemon` tell a key of such a newer set from a removed key.
    pub fn handle_keys(&mut self, generation: u64, keys: BTreeSet<TokenKey>) {
        for stream in self.streams.tokens.handle_keys(generation, keys) {
            self.revoke(stream, &KEY_REMOVED);
        }
    }

    /// Ends a stream whose token has expired, or was signed with a key that is no longer trusted.
    fn revoke(&mut self, (id, corr_id): (SessionId, u64), rejection: &Rejection) {
        // `app` is the stream's protocol, if it was still open. Only gossip matters for the health of peers.
        if let Some(app) = self.streams.reset_stream(&mut self.cx, id, corr_id, rejection.clone()) {
            self.peering.health.note_rejected_gossip(&mut self.cx, id, app, rejection);
        }
    }

    /// Passes the gossip engine's output on to subscribers and publishers.
    fn handle_gossip_output(&mut self, now: Millis) {
        self.update_other_memory();

        // Subscriptions must learn of a change in the engine's view of the mesh before the next delivery.
        if self.cx.gossip.poll_news() {
            self.cx.values.handle_gossip_news();
            self.streams.subscriptions.review_subscriptions(&mut self.cx, ReviewTrigger::GossipNews, now);
            // The shell is notified only when the daemon becomes current, or its doubt gets another cause.
            let cause = self.cx.gossip.doubt().map(|doubt| doubt.cause);
            if cause != self.observed.cause {
                self.observed.cause = cause;
                self.cx.sessions.output(Output::Current(cause));
            }
        }
        while let Some(delivery) = self.cx.gossip.poll_delivery() {
            self.streams.subscriptions.deliver(&mut self.cx, &delivery);
        }
        while let Some((message, confirmed)) = self.cx.gossip.poll_confirmation() {
            self.publishing.handle_confirmation(&mut self.cx, &mut self.streams, message, confirmed);
        }
    }

    /// Notifies the value engine of objects that the object engine has searched for, and that no daemon has any more.
    /// The values that name these objects become tombstones.
    pub fn handle_lost_objects(&mut self, lost: &[Naming], time: Time) {
        // First register the values that have just arrived. If one of them names a lost object, its writer may have
        // uploaded the object again, and the value engine ignores the loss.
        self.pass_on_large_values();
        self.cx.values.handle_lost_objects(lost, time);
    }

    /// Tells the object engine which objects are in use. A large value is stored as an object, and refers to it by
    /// name.
    fn pass_on_large_values(&mut self) {
        for event in self.cx.values.poll_object_events() {
            self.streams.objects.push(event);
        }
        // Objects travel on separate sessions with the peers, which are opened only once objects are in use.
        if self.cx.values.names_objects() {
            self.transfers.enable();
        }
    }

    /// Records that a configured peer could not be dialed.
    pub fn handle_dial_failed(&mut self, peer: PeerIndex, error: &ConnectionProblem) {
        self.peering.health.note_problem(&mut self.cx, peer, PeerProblem::before_session("", error));
    }

    /// Sets the label of the machine on which this daemon runs, such as its Kubernetes node. Call it before the first
    /// session, because HELLO carries the label. Daemons use it to keep the two copies of a write on different
    /// machines.
    pub fn set_node(&mut self, label: String) {
        self.cx.hello.node = Some(label);
    }

    /// As [`Self::set_node`], for the zone. It affects writes only with [`PeersConfig::exclude_own_zone`].
    pub fn set_zone(&mut self, label: String) {
        self.cx.hello.zone = Some(label);
    }

    /// Lowers the number of origins that a position lists, and that of the flows which are remembered.
    #[cfg(test)]
    pub(crate) fn limit_tables(&mut self, origins: usize, flows: Option<usize>) {
        self.cx.gossip.limit_tables(origins, flows);
    }

    /// Sets when this daemon's credentials expire.
    pub fn handle_credential_expiry(&mut self, expiry: CredentialExpiry) {
        self.observed.expiry = Some(expiry);
    }
}

#[cfg(test)]
mod tests;
