//! The table of all sessions, with their outboxes, deadlines, quotas and memory.
//!
//! Every frame that leaves the daemon is queued here, so the accounting can't be bypassed. This file adds, finds,
//! schedules and closes sessions. The other methods of [`SessionTable`] are grouped by topic:
//!
//! | Module | Topic |
//! | --- | --- |
//! | `sending` | queueing frames, and handing batches to each session's writer task |
//! | `rejections` | sending and counting rejections |
//! | `requests` | quotas, and the requests that wait for an answer |
//! | `memory` | the memory budget |
//!
//! The table does no I/O. It queues an `Output` for the shell. So a session ends in three steps:
//!
//! 1. The table marks the session as closing, and queues `Output::Close`, at once or when the outbox is sent.
//! 2. The shell closes the connection, and tells the `Daemon`.
//! 3. The `Daemon` calls `remove`. Until then, the session keeps its entry and its memory.

mod sending;
mod rejections;
mod requests;
mod recent_batches;
mod memory;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use overlay_protocol::config::DaemonConfig;
use overlay_protocol::session::Stream;
use overlay_protocol::status::Reason;
use overlay_protocol::time::Millis;
use overlay_protocol::transport::Transport;
pub use sending::BATCH_BYTES;
pub(in crate::daemon) use sending::PARTIAL;

use self::recent_batches::RecentBatches;
use self::requests::PendingRequest;
use super::session_state::{PeerSession, SessionState, StreamKind};
use crate::admission::Scope;
use crate::admission::shares::SharedQuota;
use crate::daemon::model::events::{GossipFrames, Output, SessionId};
use crate::gossip::LinkId;
use crate::memory::MemoryBudget;
use crate::outbox::Outbox;

/// A session with its outbox and its accounting.
#[derive(Debug)]
struct Entry {
    state: SessionState,
    outbox: Outbox,
    writer: Writer,
    /// When the writer got its last batch.
    batch_at: Millis,
    /// Until when the writer gets small batches, because its link was slow to take one.
    slow_until: Millis,
    /// Whether the session is in [`SessionTable::sendable`].
    is_sendable: bool,
    /// Whether the session is closing. It takes no more messages, and closes at the latest when its outbox is empty.
    closing: bool,
    usage: Usage,
    /// The time under which `schedule` has last entered the session in [`SessionTable::deadlines`].
    deadline: Option<Millis>,
}

/// The state of the task that writes to a session's socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writer {
    Idle,
    Busy {
        /// Whether the batch contains events for a subscriber.
        /// Such a client is not evicted as idle, even if its subscription has ended.
        delivering: bool,
    },
}

/// Bytes that a session uses besides its outbox.
#[derive(Debug, Default)]
struct Usage {
    /// The transport's buffers in this process.
    transport: u64,
    /// The batch that the writer is sending.
    writing: u64,
    /// The announced sizes of open uploads.
    uploads: u64,
    /// The streams that the other side opened.
    streams: u64,
    /// The session's total reservation in the memory budget, including its outbox.
    reserved: u64,
}

/// A client that may be evicted: see [`SessionTable::idle_clients`].
#[derive(Clone, Copy, Debug)]
pub(in crate::daemon) struct IdleClient {
    pub(in crate::daemon) id: SessionId,
    pub(in crate::daemon) transport: Option<Transport>,
    /// The memory that closing the session would free.
    pub(in crate::daemon) memory_bytes: u64,
}

/// All sessions of a daemon.
///
/// After a change to a session's streams or uploads call the method that accounts for it
/// ([`Self::add_stream`], [`Self::start_upload`] and so on). The memory budget then always agrees with
/// what the sessions use.
#[derive(Debug)]
pub(in crate::daemon) struct SessionTable {
    /// Boxed, because the nodes of a B-tree with rising keys are half empty.
    entries: BTreeMap<SessionId, Box<Entry>>,
    /// The gossip sessions with peers, by the id that the gossip engine uses for them.
    links: BTreeMap<LinkId, SessionId>,
    /// Sessions that are only kept open until their rejection is sent.
    rejected: usize,
    /// Sessions with queued frames and an idle writer.
    sendable: VecDeque<SessionId>,
    /// When each session's protocol has its next timeout, and when a rate-limited outbox may send again. Times of the
    /// second kind are not recorded in `Entry::deadline`, so they stay until they are due, even if the session is gone.
    deadlines: BTreeSet<(Millis, SessionId)>,
    /// Requests per second and in flight, of all sessions.
    quota: SharedQuota,
    /// The requests that wait for an engine, by session and stream.
    pending: BTreeMap<(SessionId, u64), PendingRequest>,
    /// The total bytes of objects sent to peers, as of the last tick.
    /// While it grows, writes of objects that wait for a peer's copy don't count as stalled.
    object_bytes_sent: u64,
    max_sessions: u32,
    /// The sessions' reservations. Its limit is the part of the budget that stored objects and values leave.
    memory: MemoryBudget,
    /// The part of the reservations that lasts while the sessions are idle.
    steady_bytes: u64,
    /// The part of the reservations that is for open uploads.
    upload_bytes: u64,
    /// The part of the reservations that is no pressure yet.
    recent_batches: RecentBatches,
    /// Bytes of the budget that are used outside sessions, as by messages and read buffers.
    other_memory: u64,
    /// What the shell has yet to do, from all parts of the `Daemon`.
    outputs: VecDeque<Output>,
    /// Counts the frames on gossip streams, sent and received.
    pub(in crate::daemon) gossip_frames: GossipFrames,
}

impl SessionTable {
    pub(in crate::daemon) fn new(config: &DaemonConfig, now: Millis) -> Self {
        Self {
            entries: BTreeMap::new(),
            links: BTreeMap::new(),
            rejected: 0,
            sendable: VecDeque::new(),
            deadlines: BTreeSet::new(),
            quota: SharedQuota::new(config, now),
            pending: BTreeMap::new(),
            object_bytes_sent: 0,
            max_sessions: config.overlay.max_sessions,
            memory: MemoryBudget::new(config.overlay.memory_bytes),
            steady_bytes: 0,
            upload_bytes: 0,
            recent_batches: RecentBatches::default(),
            other_memory: 0,
            outputs: VecDeque::new(),
            gossip_frames: GossipFrames::default(),
        }
    }

    /// Applies changed limits to all sessions. Nothing that is queued is dropped.
    pub(in crate::daemon) fn handle_config(&mut self, config: &DaemonConfig, now: Millis) {
        let overlay = &config.overlay;
        let gossip = &config.gossip;
        self.quota.handle_config(config, now);
        self.max_sessions = overlay.max_sessions;
        for entry in self.entries.values_mut() {
            let state = &mut entry.state;
            // The shares were just rebuilt, with new indexes and no requests in flight. So each session gets its share
            // again, and adds its own requests.
            state.share = self.quota.assign(&state.principal, state.quota.inflight());
            state.quota.resize(Scope::session(overlay), overlay.per_peer_rps, overlay.per_peer_inflight, now);
            state.protocol.set_idle_timeout(config.idle_timeout_ms(state.transport));
            entry.outbox.resize(gossip.lane_depth_frames);
            // Only sessions with peers have a rate limit: see `add_link`.
            if entry.outbox.has_rate_limit() {
                entry.outbox.limit(gossip.burst_frames, now);
                state.limits.limit_gossip(gossip.burst_frames, now);
            }
        }

        // A new idle timeout moves the deadlines.
        let ids: Vec<SessionId> = self.entries.keys().copied().collect();
        for id in ids {
            self.schedule(id);
        }
    }

    // The sessions themselves.

    /// Adds a session whose transport holds up to `transport_bytes` in this process. `lane_depth` is the capacity in
    /// frames of each lane of the outbox.
    ///
    /// A session that was not admitted has `state.rejection` set, and stays only until its HELLO is answered with that.
    pub(in crate::daemon) fn insert(
        &mut self,
        id: SessionId,
        mut state: SessionState,
        lane_depth: u32,
        transport_bytes: u64,
    ) {
        state.share = self.quota.assign(&state.principal, 0);
        self.rejected += usize::from(state.rejection.is_some());
        let entry = Entry {
            state,
            outbox: Outbox::new(lane_depth),
            writer: Writer::Idle,
            batch_at: Millis(0),
            slow_until: Millis(0),
            is_sendable: false,
            closing: false,
            usage: Usage { transport: transport_bytes, ..Usage::default() },
            deadline: None,
        };
        self.steady_bytes += entry.steady_bytes();
        self.entries.insert(id, Box::new(entry));
        self.update_memory_usage(id);
        self.schedule(id);
    }

    /// Removes a session whose connection is closed, and releases its memory and requests.
    pub(in crate::daemon) fn remove(&mut self, id: SessionId) -> Option<SessionState> {
        let mut entry = self.entries.remove(&id)?;
        if let Some(at) = entry.deadline {
            self.deadlines.remove(&(at, id));
        }
        entry.state.protocol.close();
        self.memory.release(entry.usage.reserved);
        self.recent_batches.remove(entry.batch_at, entry.usage.writing);
        self.steady_bytes -= entry.steady_bytes();
        self.upload_bytes -= entry.usage.uploads;
        self.rejected -= usize::from(entry.state.rejection.is_some());
        self.quota.leave(entry.state.share, entry.state.quota.inflight());
        // Remove the link only if it still refers to this session.
        if let Some(peer) = entry.state.peer()
            && self.links.get(&peer.link) == Some(&id)
        {
            self.links.remove(&peer.link);
        }
        Some(entry.state)
    }

    pub(in crate::daemon) fn get(&self, id: SessionId) -> Option<&SessionState> {
        self.entries.get(&id).map(|entry| &entry.state)
    }

    pub(in crate::daemon) fn get_mut(&mut self, id: SessionId) -> Option<&mut SessionState> {
        self.entries.get_mut(&id).map(|entry| &mut entry.state)
    }

    pub(in crate::daemon) fn stream(&self, id: SessionId, corr_id: u64) -> Option<&Stream<StreamKind>> {
        self.get(id)?.protocol.stream(corr_id)
    }

    /// What a stream is used for, with the `Daemon`'s state for that use.
    pub(in crate::daemon) fn stream_kind_mut(&mut self, id: SessionId, corr_id: u64) -> Option<&mut StreamKind> {
        Some(&mut self.get_mut(id)?.protocol.stream_mut(corr_id)?.kind)
    }

    /// Like [`Self::get_mut`], but returns None for a session that is closing.
    pub(in crate::daemon) fn open_mut(&mut self, id: SessionId) -> Option<&mut SessionState> {
        self.entries.get_mut(&id).filter(|entry| !entry.closing).map(|entry| &mut entry.state)
    }

    /// Whether a session is closing, or is gone already.
    pub(in crate::daemon) fn is_closing(&self, id: SessionId) -> bool {
        self.entries.get(&id).is_none_or(|entry| entry.closing)
    }

    pub(in crate::daemon) fn iter(&self) -> impl Iterator<Item = (SessionId, &SessionState)> {
        self.entries.iter().map(|(id, entry)| (*id, &entry.state))
    }

    pub(in crate::daemon) fn iter_mut(&mut self) -> impl Iterator<Item = (SessionId, &mut SessionState)> {
        self.entries.iter_mut().map(|(id, entry)| (*id, &mut entry.state))
    }

    pub(in crate::daemon) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(in crate::daemon) fn admitted(&self) -> usize {
        self.entries.len() - self.rejected
    }

    pub(in crate::daemon) fn rejected(&self) -> usize {
        self.rejected
    }

    /// Frames and bytes that wait in a session's outbox.
    pub(in crate::daemon) fn queued(&self, id: SessionId) -> (usize, usize) {
        self.entries.get(&id).map_or((0, 0), |entry| (entry.outbox.len(), entry.outbox.bytes()))
    }

    /// The clients that have no stream, have no messages to receive, and are at least `min_age_ms` old. The oldest is
    /// first.
    ///
    /// Admission evicts such clients to make room for a new session, or under memory pressure. `min_age_ms` spares a
    /// client that has only just connected.
    pub(in crate::daemon) fn idle_clients(&self, min_age_ms: u64, now: Millis) -> impl Iterator<Item = IdleClient> {
        let is_idle = move |entry: &Entry| {
            let delivering = entry.outbox.has_messages() || entry.writer == Writer::Busy { delivering: true };
            entry.state.is_client()
                && entry.state.rejection.is_none()
                && !entry.closing
                && !delivering
                && entry.state.protocol.age_ms(now) >= min_age_ms
                && entry.state.protocol.streams().next().is_none()
        };
        let idle = self.entries.iter().filter(move |(_, entry)| is_idle(entry));
        idle.map(|(id, entry)| IdleClient {
            id: *id,
            transport: entry.state.transport,
            memory_bytes: entry.usage.reserved,
        })
    }

    // Links: sessions with peers.

    /// Registers a session as a link, and limits the rate of gossip in both directions. `burst` is the number of frames
    /// a second that this daemon sends to the peer. The limit on what the peer sends is derived from that number.
    pub(in crate::daemon) fn add_link(&mut self, link: LinkId, id: SessionId, burst: u32, now: Millis) {
        self.links.insert(link, id);
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.outbox.limit(burst, now);
            entry.state.limits.limit_gossip(burst, now);
        }
    }

    /// How many frames of a session have counted against the gossip cap.
    pub(in crate::daemon) fn capped_frames(&self, id: SessionId) -> u64 {
        self.entries.get(&id).map_or(0, |entry| entry.outbox.capped_frames())
    }

    pub(in crate::daemon) fn link_count(&self) -> usize {
        self.links.len()
    }

    /// The ids of the sessions with peers, copied so that the caller can change the table while it iterates.
    pub(in crate::daemon) fn linked(&self) -> Vec<SessionId> {
        self.links.values().copied().collect()
    }

    /// The sessions with peers. This uses `links`, to avoid a scan of thousands of clients.
    pub(in crate::daemon) fn peers(&self) -> impl Iterator<Item = (SessionId, &SessionState, &PeerSession)> {
        self.links.values().filter_map(|id| {
            let state = self.get(*id)?;
            Some((*id, state, state.peer()?))
        })
    }

    // Closing and deadlines.

    /// Closes a session without sending its queued frames. With a `reason`, the close is counted as a rejection.
    pub(in crate::daemon) fn close(&mut self, id: SessionId, reason: Option<Reason>) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.closing = true;
            if let Some(reason) = reason {
                self.count_rejection_of(id, reason);
            }
            self.outputs.push_back(Output::Close(id));
        }
    }

    /// Closes a session once everything that it has queued is sent. Nothing more is read from it.
    pub(in crate::daemon) fn close_when_sent(&mut self, id: SessionId) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.closing = true;
            self.outputs.push_back(Output::PauseReading(id, Millis::NEVER));
        }
        self.close_if_sent(id);
    }

    /// Closes a closing session that has nothing left to send. `resume_sending` calls this again after each batch.
    fn close_if_sent(&mut self, id: SessionId) {
        let is_done = |entry: &Entry| entry.closing && entry.writer == Writer::Idle && entry.outbox.is_empty();
        if self.entries.get(&id).is_some_and(|entry| is_done(entry)) {
            self.outputs.push_back(Output::Close(id));
        }
    }

    /// Closes every session without sending its queued frames. The daemon calls this when it shuts down.
    pub(in crate::daemon) fn close_all(&mut self) {
        self.outputs.extend(self.entries.keys().map(|id| Output::Close(*id)));
        for entry in self.entries.values_mut() {
            entry.closing = true;
        }
    }

    /// Updates a session's deadline. Call it after a change to the timers of its protocol state machine.
    pub(in crate::daemon) fn schedule(&mut self, id: SessionId) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        if let Some(old) = entry.deadline.take() {
            self.deadlines.remove(&(old, id));
        }
        entry.deadline = entry.state.protocol.poll_timeout();
        if let Some(at) = entry.deadline {
            self.deadlines.insert((at, id));
        }
    }

    /// Removes the earliest deadline if it has passed, and returns its session. That session may be gone already. The
    /// caller handles the timeout, and calls `schedule` for the next one.
    pub(in crate::daemon) fn pop_due(&mut self, now: Millis) -> Option<SessionId> {
        let (_, id) = self.deadlines.first().copied().filter(|(at, _)| *at <= now)?;
        self.deadlines.pop_first();
        Some(id)
    }

    pub(in crate::daemon) fn poll_timeout(&self) -> Option<Millis> {
        self.deadlines.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
impl SessionTable {
    pub(in crate::daemon) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Recomputes the memory of all sessions from scratch, to check [`Self::reserved`].
    pub(in crate::daemon) fn count_memory(&self) -> u64 {
        use super::session_state::Upload;
        use crate::memory::SESSION_BYTES;
        let of_streams = |state: &SessionState| {
            let streams = state.protocol.streams().filter(|(_, stream)| !stream.opened_here);
            let of_stream = |kind: &StreamKind| match kind {
                StreamKind::Publish { upload: Upload::Open(upload), .. } => {
                    kind.memory() + u64::from(upload.announcement.size)
                }
                _ => kind.memory(),
            };
            streams.map(|(_, stream)| of_stream(&stream.kind)).sum::<u64>()
        };
        let of = |entry: &Entry| {
            let own = SESSION_BYTES + entry.usage.transport + entry.outbox.cost() + entry.usage.writing;
            own + of_streams(&entry.state)
        };
        self.entries.values().map(|entry| of(entry)).sum()
    }

    /// Takes everything that a session has queued.
    pub(in crate::daemon) fn take_queued(&mut self, id: SessionId, now: Millis) -> Vec<overlay_protocol::frame::Frame> {
        self.entries.get_mut(&id).map(|entry| entry.outbox.take(usize::MAX, now)).unwrap_or_default()
    }
}
