//! The hub's state: the node, and the channels of all sessions.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use foldhash::fast::RandomState;
use overlay_core::config::PeerIndex;
use overlay_core::frame::AppProto;
use overlay_core::node::{ApplicationStats, Arrival, Node, Output, SessionId};
use overlay_core::time::{Millis, Time};
use overlay_sync::ReadGate;
use tokio::sync::watch;
use tokio::time::Instant;

use super::heartbeat::Heartbeat;
use super::input::{BatchSender, Input, Peers, ReadinessState};
use super::outages::Outages;
use crate::metrics::{ActiveSession, Metrics};
use overlay_transport::clock::Clock;
use overlay_transport::credentials::KeyExchangeGroup;

/// The capacity that the table of sessions keeps when most sessions are gone.
const MIN_TABLE_CAPACITY: usize = 256;

/// The hub's side of one session.
struct SessionHandle {
    /// `None` while the writer is sending a batch.
    writer: Option<BatchSender>,
    gate: Arc<ReadGate>,
    group: Option<KeyExchangeGroup>,
    /// Set once the session is active.
    active: Option<ActiveSession>,
}

pub(super) struct HubState {
    node: Node,
    clock: Clock,
    /// The moment from which [`Arrival::received_at`] counts.
    origin: Instant,
    /// When this turn began.
    time: Time,
    metrics: Arc<Metrics>,
    peers: Peers,
    outages: Outages,
    heartbeat: watch::Sender<Heartbeat>,
    last_heartbeat: Heartbeat,
    /// Something besides HELLO and pings has happened since.
    has_news: bool,
    sessions: HashMap<SessionId, SessionHandle, RandomState>,
    /// What the metrics already include.
    application_stats: Vec<ApplicationStats>,
}

impl HubState {
    pub(super) fn new(
        node: Node,
        clock: Clock,
        metrics: Arc<Metrics>,
        peers: Peers,
        heartbeat: watch::Sender<Heartbeat>,
    ) -> Self {
        let sessions = HashMap::default();
        Self {
            node,
            clock,
            origin: clock.instant_at(Millis(0)),
            time: clock.time(),
            last_heartbeat: Heartbeat::default(),
            has_news: true,
            metrics,
            peers,
            outages: Outages::default(),
            heartbeat,
            sessions,
            application_stats: Vec::new(),
        }
    }

    pub(super) fn poll_object_events(&mut self) -> Vec<overlay_core::transfer::Event> {
        self.node.poll_object_events()
    }

    /// Begins a turn. `read_bytes` is the memory of all read buffers.
    pub(super) fn begin_turn(&mut self, read_bytes: u64) {
        self.time = self.clock.time();
        self.node.handle_reader_memory(read_bytes);
    }

    pub(super) fn handle_readiness(&mut self, ReadinessState { report, shedding, expiry }: ReadinessState) {
        self.node.handle_readiness(report, shedding);
        self.node.handle_credential_expiry(expiry);
    }

    pub(super) fn handle_idle_writer(&mut self, id: SessionId, writer: BatchSender) {
        // Of a closed session, `writer` is dropped, which ends the writer.
        let Some(session) = self.sessions.get_mut(&id) else { return };
        session.writer = Some(writer);
        self.node.handle_sent(id, self.time.now);
    }

    pub(super) fn handle_input(&mut self, input: Input) {
        self.has_news |= !matches!(&input, Input::Frame { frame, .. } if frame.app == AppProto::CONTROL);
        match input {
            Input::Connected { id, session, group, writer, gate } => {
                // Added first, because the node may send HELLO at once.
                self.sessions.insert(id, SessionHandle { writer: Some(writer), gate, group, active: None });
                if !self.node.handle_open(id, session, self.time.now) {
                    self.remove_session(id);
                }
            }
            Input::Frame { id, frame, grant, received, memory } => {
                let may_establish = frame.app == AppProto::CONTROL;
                let arrival = Arrival { time: self.time, received_at: received.duration_since(self.origin) };
                self.node.handle_frame(id, frame, grant, arrival);
                drop(memory);
                if may_establish {
                    self.open_gate(id);
                }
            }
            Input::NotDecompressed(id, frame, rejection) => {
                self.node.handle_corrupt_payload(id, frame, &rejection, self.time);
            }
            Input::FramingError(id, status) => self.node.handle_framing_error(id, status),
            Input::Disconnected(id, reason) => {
                self.node.handle_disconnected(id, &reason);
                self.remove_session(id);
            }
            Input::DialFailed(peer, error) => self.node.handle_dial_failed(peer, error),
            Input::Keys { generation, token_keys, peer_tokens } => {
                self.node.handle_keys(generation, token_keys);
                self.node.handle_token(peer_tokens);
            }
            Input::Objects(commands, stats) => self.node.handle_object_commands(commands, stats),
            Input::LostObjects(lost) => self.node.handle_lost_objects(&lost, self.time),
            Input::Config(config) => self.node.handle_config(&config, self.time.now),
            Input::Peers(peers) => self.replace_peers(peers),
            Input::Drain => self.node.handle_drain(),
            Input::CloseSessions => self.node.handle_shutdown(),
        }
    }

    fn replace_peers(&mut self, peers: Peers) {
        // Pending outputs refer to the old table.
        self.apply_outputs();
        self.peers = peers;
        self.node.handle_peers(self.peers.table.clone(), self.time);
        for (index, connected) in self.peers.table.indices().zip(&self.peers.connected) {
            connected.send_replace(self.node.is_peer_connected(index));
        }
    }

    /// Removes a session, and ends its reader and writer.
    fn remove_session(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.remove(&id) {
            // The reader discards what the client still sends.
            session.gate.pause_until(Millis::NEVER.0);
        }
        shrink(&mut self.sessions);
    }

    /// Opens the gate of a session whose HELLO was just accepted.
    fn open_gate(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get(&id).filter(|session| session.active.is_none())
            && self.node.is_established(id)
        {
            session.gate.set_established();
        }
    }

    /// Ends a turn: handles timeouts, sends batches to idle writers, applies outputs and publishes the
    /// heartbeat. Returns when the next turn is due, even if nothing happens.
    pub(super) fn finish_turn(&mut self) -> Millis {
        let time = self.time;
        if self.node.poll_timeout().is_some_and(|at| at <= time.now) {
            self.node.handle_timeout(time);
        }
        while let Some((id, batch)) = self.node.poll_transmit(time.now) {
            if let Some(writer) = self.sessions.get_mut(&id).and_then(|session| session.writer.take()) {
                // If the writer is gone, `Input::Disconnected` follows.
                let _disconnected = writer.send(batch);
            }
        }
        self.apply_outputs();
        let drained = self.node.is_draining() && self.node.is_drained();
        self.publish_state(time.now, drained);
        self.node.poll_timeout().unwrap_or(Millis::NEVER).min(self.next_heartbeat())
    }

    fn next_heartbeat(&self) -> Millis {
        // Starting and shedding can end without any input.
        let may_change = self.last_heartbeat.is_starting || self.node.is_shedding();
        Heartbeat::due_after(self.last_heartbeat.at, self.has_news || may_change)
    }

    fn apply_outputs(&mut self) {
        while let Some(output) = self.node.poll_output() {
            self.apply_output(output);
        }
    }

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
            // Scaling causes that for a moment.
            Output::UnlistedDaemon { name, identity, has_lasted: false } => tracing::info!(
                name,
                identity,
                "a daemon that is not in the peers file takes this one for its peer: its messages are rejected"
            ),
            // A daemon that stops ends its own sessions, and serves no reader any more.
            Output::Current(_) if self.node.is_draining() => {}
            Output::Current(doubt) => self.outages.handle_doubt(doubt, self.time.now),
            Output::RequestEnded { route, received_at } => {
                let latency = self.origin.elapsed().saturating_sub(received_at);
                self.metrics.latency(route).observe(latency.as_secs_f64());
            }
            Output::Rejected(reason) => self.metrics.rejected(reason).inc(),
            Output::PauseReading(id, until) => {
                if let Some(session) = self.sessions.get(&id) {
                    session.gate.pause_until(until.0);
                }
            }
            Output::Established(id) => {
                if let Some(session) = self.sessions.get_mut(&id) {
                    session.active = Some(self.metrics.sessions.activate(session.group));
                }
            }
        }
    }

    fn peer_name(&self, peer: PeerIndex) -> &str {
        self.peers.table.get(peer).map_or("", |peer| &peer.name)
    }

    fn log_lasting_outages(&mut self, now: Millis) {
        let Self { outages, peers, node, .. } = self;
        outages.retain_peers(|name| peers.table.iter().any(|(at, peer)| peer.name == name && !node.is_peer_ready(at)));
        if !node.is_draining() {
            outages.handle_timeout(now);
        }
    }

    fn publish_state(&mut self, now: Millis, drained: bool) {
        self.metrics.gossip.update(self.node.gossip_frames(), self.node.gossip_stats());
        let last = self.last_heartbeat;
        let empty = self.node.is_draining() && !self.node.has_sessions();
        // The rest costs more than a turn.
        if now < self.next_heartbeat() && (drained, empty) == (last.is_drained, last.is_empty) {
            return;
        }
        for (gauge, value) in self.peers.inflight.iter().zip(self.node.requests_in_flight()) {
            gauge.set(i64::from(value));
        }
        if !self.node.application_stats().eq(&self.application_stats) {
            let stats: Vec<_> = self.node.application_stats().cloned().collect();
            self.metrics.applications.update(&self.application_stats, &stats);
            self.application_stats = stats;
        }
        let values = self.node.value_stats();
        self.metrics.values.update(values);
        self.outages.handle_value_losses(values.losses);
        self.metrics.saturation.set_memory(self.node.memory_used());
        self.metrics.saturation.set_limits(self.node.limits());
        self.metrics.gossip.set_history(self.node.history_ms(now), self.node.max_lag_ms(now));
        self.metrics.gossip.set_doubt(self.node.doubt());
        self.metrics.gossip.set_peers(self.peers.table.iter().count(), self.node.ready_peers());
        self.log_lasting_outages(now);
        self.has_news = false;
        self.last_heartbeat = Heartbeat {
            at: now,
            queue_utilization: self.node.queue_utilization(),
            memory_utilization: self.node.memory_utilization(),
            ready_peers: self.node.ready_peers(),
            has_configured_peers: self.node.has_configured_peers(),
            is_starting: self.node.is_starting(now),
            lacks_session: self.node.lacks_session(),
            is_drained: drained,
            is_empty: empty,
        };
        self.heartbeat.send_replace(self.last_heartbeat);
    }
}

/// Frees memory of a table that is mostly empty. The new capacity is twice what is needed, so that this
/// happens seldom.
fn shrink<K: Eq + Hash, V>(table: &mut HashMap<K, V, RandomState>) {
    if table.capacity() > 4 * table.len().max(MIN_TABLE_CAPACITY) {
        table.shrink_to(2 * table.len().max(MIN_TABLE_CAPACITY));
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
