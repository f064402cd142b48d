//! Connects the [`Daemon`], which decides everything but performs no I/O, to the tasks that read and write sockets.
//!
//! A write to a socket for each frame would be slow, and waiting for one socket would delay all other sessions. So the
//! hub works in *turns*, and never waits within a turn:
//!
//! 1. [`HubState::begin_turn`] reads the clock once for the whole turn.
//! 2. The `handle_*` methods pass the waiting inputs to the core.
//! 3. [`HubState::finish_turn`] hands a batch of frames to each idle writer, and carries out the core's other outputs.
//!
//! For example, ten small messages for one subscriber arrive in a turn. If the subscriber's writer task is idle, it
//! gets them as one batch. If the writer is still sending, the messages stay in the core until the writer is done.
//!
//! Other tasks can't read the core. So the hub regularly publishes a [`Heartbeat`], a snapshot of the core's state for
//! the readiness monitor and the drain, and updates the metrics.
//!
//! Each session has a *reader* task, which sends its frames to the hub as `Input`s, and a *writer* task. A session is
//! *established* once the core has accepted its first request, HELLO.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use foldhash::fast::RandomState;
use overlay_core::daemon::{ApplicationStats, Arrival, Daemon, Output, SessionId};
use overlay_protocol::config::PeerIndex;
use overlay_protocol::frame::AppProto;
use overlay_protocol::time::{Millis, Time};
use overlay_shared_state::ReadControl;
use overlay_transport::credentials::KeyExchangeGroup;
use overlay_transport::system::clock::Clock;
use tokio::sync::watch;
use tokio::time::Instant;

use super::heartbeat::Heartbeat;
use super::input::{BatchSender, Input, Peers, ReadinessState};
use super::outages::Outages;
use crate::metrics::{ActiveSession, Metrics};

/// The capacity that the table of sessions keeps when most sessions are gone.
const MIN_TABLE_CAPACITY: usize = 256;

/// The hub's connection to the reader task and the writer task of one session.
struct SessionHandle {
    /// The channel for the writer's next batch. `None` while the writer is sending a batch.
    idle_writer: Option<BatchSender>,
    /// Tells the reader whether HELLO was accepted, and until when to pause.
    read_control: Arc<ReadControl>,
    /// The TLS key exchange, for the metrics. `None` on the Unix socket.
    key_exchange: Option<KeyExchangeGroup>,
    /// Counts the session in the metrics until it is dropped. `None` until the session is established.
    active: Option<ActiveSession>,
}

/// The core, and the channels and metrics that its outputs go to.
pub(super) struct HubState {
    daemon: Daemon,
    clock: Clock,
    /// The moment from which [`Arrival::received_at`] counts.
    clock_origin: Instant,
    /// When this turn began.
    time: Time,
    metrics: Arc<Metrics>,
    /// The configured peers, with a gauge for each and the channels to its *dialer*, the task that connects to it.
    peers: Peers,
    /// Decides when problems, such as an unreachable peer, are logged.
    outages: Outages,
    heartbeat: watch::Sender<Heartbeat>,
    /// The latest value that was sent on `heartbeat`.
    last_heartbeat: Heartbeat,
    /// Whether any input but a control frame, such as HELLO or a ping, has arrived since the last heartbeat.
    /// Without activity, heartbeats are published less often.
    has_activity: bool,
    sessions: HashMap<SessionId, SessionHandle, RandomState>,
    /// The applications' totals at the last export. Only applications whose totals differ are exported again.
    exported_application_stats: Vec<ApplicationStats>,
}

impl HubState {
    pub(super) fn new(
        daemon: Daemon,
        clock: Clock,
        metrics: Arc<Metrics>,
        peers: Peers,
        heartbeat: watch::Sender<Heartbeat>,
    ) -> Self {
        Self {
            daemon,
            clock,
            clock_origin: clock.instant_at(Millis(0)),
            time: clock.time(),
            last_heartbeat: Heartbeat::default(),
            has_activity: true,
            metrics,
            peers,
            outages: Outages::default(),
            heartbeat,
            sessions: HashMap::default(),
            exported_application_stats: Vec::new(),
        }
    }

    /// Takes the core's events for the thread that transfers objects. That thread's commands come back as
    /// `Input::Objects`.
    pub(super) fn poll_object_events(&mut self) -> Vec<overlay_core::objects::Event> {
        self.daemon.poll_object_events()
    }

    pub(super) fn spare_memory(&self) -> u64 {
        self.daemon.spare_memory()
    }

    pub(super) fn max_unread_bytes(&self) -> u64 {
        self.daemon.max_unread_bytes()
    }

    /// Begins a turn. `read_bytes` is the memory of all read buffers, which counts against the core's memory budget.
    pub(super) fn begin_turn(&mut self, read_bytes: u64) {
        self.time = self.clock.time();
        self.daemon.handle_reader_memory(read_bytes);
    }

    /// Passes on the readiness monitor's latest result: whether to shed writes, and when the credentials expire.
    pub(super) fn handle_readiness(&mut self, ReadinessState { report, shedding, expiry }: ReadinessState) {
        self.daemon.handle_readiness(report, shedding);
        self.daemon.handle_credential_expiry(expiry);
    }

    /// A session's writer has sent its batch, and waits for the next batch on the channel `writer`.
    pub(super) fn handle_idle_writer(&mut self, id: SessionId, writer: BatchSender) {
        // If the session is closed, this drops the channel, which ends the writer task.
        let Some(session) = self.sessions.get_mut(&id) else { return };
        session.idle_writer = Some(writer);
        self.daemon.handle_sent(id, self.time.now);
    }

    /// Passes one input to the core. Any frames in response wait for [`Self::finish_turn`].
    pub(super) fn handle_input(&mut self, input: Input) {
        // An idle daemon exchanges pings too. Control frames must not make its heartbeats more frequent.
        let is_control_frame = matches!(&input, Input::Frame { frame, .. } if frame.app == AppProto::CONTROL);
        if !is_control_frame {
            self.has_activity = true;
        }
        match input {
            Input::Connected { id, session, group, writer, read_control } => {
                // Add the handle even if the core refuses the session: `remove_session` needs the handle to pause the
                // session's reader.
                let handle =
                    SessionHandle { idle_writer: Some(writer), read_control, key_exchange: group, active: None };
                self.sessions.insert(id, handle);
                let is_open = self.daemon.handle_open(id, session, self.time.now);
                if !is_open {
                    self.remove_session(id);
                }
            }
            Input::Frame { id, frame, grant, received, memory, is_uploading } => {
                let arrival = Arrival { time: self.time, received_at: received.duration_since(self.clock_origin) };
                self.daemon.handle_frame(id, frame, grant, arrival);
                // The core has taken the frame, so its bytes no longer count as the readers' memory.
                drop(memory);
                if is_uploading && let Some(session) = self.sessions.get(&id) {
                    session.read_control.set_awaited_bytes(self.daemon.awaited_bytes(id));
                }
                // HELLO is a control frame, so other frames can skip this lookup.
                if is_control_frame {
                    self.set_established_after_hello(id);
                }
            }
            Input::NotDecompressed(id, frame, rejection) => {
                self.daemon.handle_corrupt_payload(id, frame, &rejection, self.time);
            }
            Input::FramingError(id, status) => self.daemon.handle_framing_error(id, status),
            Input::Disconnected(id, reason) => {
                self.daemon.handle_disconnected(id, &reason);
                self.remove_session(id);
            }
            Input::DialFailed(peer, error) => self.daemon.handle_dial_failed(peer, &error),
            Input::Keys { generation, token_keys, peer_token } => {
                self.daemon.handle_keys(generation, token_keys);
                self.daemon.handle_token(peer_token);
            }
            Input::Objects(commands, stats) => self.daemon.handle_object_commands(commands, stats),
            Input::LostObjects(lost) => self.daemon.handle_lost_objects(&lost, self.time),
            Input::Config(config) => self.daemon.handle_config(&config, self.time.now),
            Input::Peers(peers) => self.replace_peers(peers),
            Input::Drain => self.daemon.handle_drain(),
            Input::CloseSessions => self.daemon.handle_shutdown(),
        }
    }

    /// Switches to a new table of configured peers.
    fn replace_peers(&mut self, peers: Peers) {
        // Pending outputs name peers by their index in the old table.
        self.apply_outputs();
        self.peers = peers;
        self.daemon.handle_peers(self.peers.table.clone(), self.time);
        // Tell each peer's dialer whether a session exists already.
        for (index, connected) in self.peers.table.indices().zip(&self.peers.connected) {
            connected.send_replace(self.daemon.is_peer_connected(index));
        }
    }

    /// Removes a session, and ends its reader and writer.
    fn remove_session(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.remove(&id) {
            // An endless pause makes the reader discard any bytes that the client still sends.
            session.read_control.pause_until(Millis::NEVER.0);
        }
        shrink(&mut self.sessions);
    }

    /// Tells a session's reader if the core has just accepted the session's HELLO.
    ///
    /// The reader decompresses payloads only in an established session, and the client may send a compressed frame as
    /// soon as it has the answer. So the reader must know before the answer is sent. [`Output::Established`] would be
    /// too late, because outputs are applied after the batches have gone to the writers.
    fn set_established_after_hello(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get(&id)
            && session.active.is_none()
            && self.daemon.is_established(id)
        {
            session.read_control.set_established();
        }
    }

    /// Ends a turn: handles timeouts, sends batches to idle writers, applies outputs and publishes the
    /// heartbeat. Returns when the next turn is due, even if nothing happens.
    pub(super) fn finish_turn(&mut self) -> Millis {
        // Timeouts come first, so that the frames that they cause leave in this turn.
        let now = self.time.now;
        if self.daemon.poll_timeout().is_some_and(|deadline| deadline <= now) {
            self.daemon.handle_timeout(self.time);
        }
        self.send_batches(now);
        self.apply_outputs();
        self.publish_state(now);

        let node_deadline = self.daemon.poll_timeout().unwrap_or(Millis::NEVER);
        node_deadline.min(self.next_heartbeat())
    }

    /// Hands a batch to each idle writer whose session has frames to send.
    fn send_batches(&mut self, now: Millis) {
        while let Some((id, batch)) = self.daemon.poll_transmit(now) {
            let Some(session) = self.sessions.get_mut(&id) else { continue };
            // No batch is lost here: the core returns a session's next batch only after `handle_idle_writer`.
            if let Some(writer) = session.idle_writer.take() {
                // If the writer is gone, `Input::Disconnected` follows.
                let _disconnected = writer.send(batch);
            }
        }
    }

    /// When the next heartbeat is due. An idle hub publishes heartbeats less often.
    fn next_heartbeat(&self) -> Millis {
        // The startup phase and load shedding can end without any input, and readiness must follow soon.
        let may_change = self.last_heartbeat.is_starting || self.daemon.is_shedding();
        Heartbeat::due_after(self.last_heartbeat.at, self.has_activity || may_change)
    }

    fn apply_outputs(&mut self) {
        while let Some(output) = self.daemon.poll_output() {
            self.apply_output(output);
        }
    }

    /// Carries out one decision of the core: notifies a task, logs an event or updates a metric.
    fn apply_output(&mut self, output: Output) {
        match output {
            Output::Close(id) => self.remove_session(id),
            Output::PeerStatus { peer, connected } => {
                if let Some(sender) = self.peers.connected.get(peer.0) {
                    sender.send_replace(connected);
                }
            }
            Output::DialTransfers(peer) => {
                if let Some(dialer) = self.peers.wants_transfers.get(peer.0) {
                    dialer.notify_one();
                }
            }
            Output::PeerReady(peer) => {
                tracing::info!(peer = self.peer_name(peer), "messages can be exchanged with peer");
            }
            Output::PeerProblem { peer, problem } => {
                let name = self.peers.table.get(peer).map_or("", |peer| &peer.name);
                self.outages.handle_problem(name, &problem, self.time.now);
            }
            Output::UnlistedDaemon { name, identity, has_lasted: true } => tracing::warn!(
                name,
                identity,
                "a daemon that is not in the peers file has taken this one for its peer for a minute: list each in the \
                 other's file, or neither"
            ),
            // No warning yet: while the mesh is scaled, the peers files of two daemons briefly disagree.
            Output::UnlistedDaemon { name, identity, has_lasted: false } => tracing::info!(
                name,
                identity,
                "a daemon that is not in the peers file takes this one for its peer: its messages are rejected"
            ),
            Output::DuplicateName { name, incarnations } => tracing::warn!(
                name,
                incarnations = incarnations.map(String::from).join(" "),
                "two running daemons have the same name, so the loss of one can go unnoticed: stop one, or change \
                 `name` in its peers file"
            ),
            Output::Throttling(Some(bottleneck)) => tracing::warn!(
                reason = bottleneck.label(),
                detail = overlay_core::daemon::throttling_advice(bottleneck),
                "publishers have been throttled for a minute: `overlay-daemon members` shows the bottleneck"
            ),
            Output::Throttling(None) => tracing::info!("publishers are no longer throttled"),
            // A draining daemon closes its own sessions and serves no more readers, so falling behind is no outage.
            Output::Current(_) if self.daemon.is_draining() => {}
            Output::Current(doubt) => self.outages.handle_doubt(doubt, self.time.now),
            Output::RequestEnded { route, received_at } => {
                // Both durations count from `clock_origin`.
                let latency = self.clock_origin.elapsed().saturating_sub(received_at);
                self.metrics.latency(route).observe(latency.as_secs_f64());
            }
            Output::Rejected(reason) => self.metrics.rejected(reason).inc(),
            Output::PauseReading(id, until) => {
                if let Some(session) = self.sessions.get(&id) {
                    session.read_control.pause_until(until.0);
                }
            }
            Output::Established(id) => {
                if let Some(session) = self.sessions.get_mut(&id) {
                    session.active = Some(self.metrics.sessions.activate(session.key_exchange));
                }
            }
        }
    }

    fn peer_name(&self, peer: PeerIndex) -> &str {
        self.peers.table.get(peer).map_or("", |peer| &peer.name)
    }

    /// Warns of the outages that have lasted long enough, unless the daemon drains.
    fn log_lasting_outages(&mut self, now: Millis) {
        let Self { outages, peers, daemon, .. } = self;
        // A peer's outage ends when the peer is ready again, or is no longer configured.
        outages.retain_peers(|name| {
            peers.table.iter().any(|(index, peer)| peer.name == name && !daemon.is_peer_ready(index))
        });
        if !daemon.is_draining() {
            outages.handle_timeout(now);
        }
    }

    /// Updates gossip's counters in every turn, and the other metrics and the heartbeat when a heartbeat is due.
    fn publish_state(&mut self, now: Millis) {
        self.metrics.gossip.update(self.daemon.gossip_frames(), self.daemon.gossip_stats());

        // Collecting the other figures costs more than a whole turn, so that waits until a heartbeat is due. Only a
        // change in the state of a drain is published at once, because the shutdown waits for it.
        // Drained means that no work is left, and that the peers were told of this daemon's leaving.
        let is_drained = self.daemon.is_draining() && self.daemon.is_drained();
        let is_empty = self.daemon.is_draining() && !self.daemon.has_sessions();
        let last = self.last_heartbeat;
        let has_drain_changed = is_drained != last.is_drained || is_empty != last.is_empty;
        if now < self.next_heartbeat() && !has_drain_changed {
            return;
        }

        self.export_stats(now);
        self.log_lasting_outages(now);
        self.has_activity = false;
        self.last_heartbeat = Heartbeat {
            at: now,
            queue_utilization: self.daemon.queue_utilization(),
            memory_utilization: self.daemon.memory_utilization(),
            ready_peers: self.daemon.ready_peers(),
            has_configured_peers: self.daemon.has_configured_peers(),
            is_starting: self.daemon.is_starting(now),
            lacks_session: self.daemon.lacks_session(),
            is_drained,
            is_empty,
        };
        self.heartbeat.send_replace(self.last_heartbeat);
    }

    /// Copies the core's statistics into the metrics, and passes its losses and refusals to the log of outages.
    fn export_stats(&mut self, now: Millis) {
        for (gauge, value) in self.peers.inflight.iter().zip(self.daemon.requests_in_flight()) {
            gauge.set(i64::from(value));
        }
        if !self.daemon.application_stats().eq(&self.exported_application_stats) {
            let stats: Vec<_> = self.daemon.application_stats().cloned().collect();
            self.metrics.applications.update(&self.exported_application_stats, &stats);
            self.exported_application_stats = stats;
        }
        let values = self.daemon.value_stats();
        self.metrics.values.update(values);
        self.outages.handle_value_losses(values.losses);
        let refused_sessions = self.daemon.sessions_without_memory();
        self.metrics.saturation.set_memory_refusals(refused_sessions);
        self.outages.handle_memory_refusals(refused_sessions, now);
        self.metrics.saturation.set_memory(self.daemon.memory_used());
        self.metrics.saturation.set_limits(self.daemon.limits());
        self.metrics.gossip.set_history(self.daemon.history_ms(now), self.daemon.max_lag_ms(now));
        self.metrics.gossip.set_overload(self.daemon.overload());
        self.metrics.gossip.set_doubt(self.daemon.doubt());
        self.metrics.gossip.set_peers(self.peers.table.iter().count(), self.daemon.ready_peers());
    }
}

/// Frees the memory of a table that is mostly empty. The table keeps twice the needed capacity, so that it is seldom
/// reallocated.
fn shrink<K: Eq + Hash, V>(table: &mut HashMap<K, V, RandomState>) {
    let needed = table.len().max(MIN_TABLE_CAPACITY);
    if table.capacity() > 4 * needed {
        table.shrink_to(2 * needed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// F1: the memory of ten thousand sessions is freed in a few steps.
    #[test]
    fn f1_the_session_table_shrinks() {
        let mut table: HashMap<_, _, _> = (0..10_000).map(|n| (n, ())).collect();
        let mut capacity = table.capacity();
        let mut steps = 0;
        for n in 0..10_000 {
            table.remove(&n);
            shrink(&mut table);
            steps += usize::from(table.capacity() < capacity / 4 * 3);
            capacity = table.capacity();
            assert!(capacity <= 4 * table.len().max(MIN_TABLE_CAPACITY), "{capacity} for {}", table.len());
        }
        assert!((1..=5).contains(&steps), "{steps} steps");
    }
}
