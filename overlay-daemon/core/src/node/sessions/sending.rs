//! What sessions have to send: outboxes, and batches for idle writers.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Entry, SessionTable, Writer};
use crate::frame::{AppProto, Flags, Frame};
use crate::gossip::{Cursor, LinkId, LinkOutboxes, Step};
use crate::grant::Principal;
use crate::identity::TenantId;
use crate::memory::{FRAME_BYTES, SESSION_BYTES, WRITE_BYTES};
use crate::node::session_state::StreamKind;
use crate::node::{Output, SessionId};
use crate::outbox::{Source, TrafficClass};
use crate::record::ENVELOPES_SINCE;
use crate::record::version1::{to_version1, to_version1_event};
use crate::session::Stream;
use crate::status::{Reason, Status};
use crate::time::Millis;
use crate::transfer::StreamId;
use crate::transport::Transport;
use crate::values;

/// The lane of everything that subscribers get: the same for all, so that no message overtakes another.
const EVENTS: TrafficClass = TrafficClass::Bulk;
/// The code of an acknowledgement: the stream goes on.
pub(in crate::node) const PARTIAL: u16 = 206;
/// Bytes of one batch for a writer, at most.
pub const BATCH_BYTES: usize = 256 * 1024;
/// The same while the memory budget is used up: what is queued leaves in small pieces.
const LEAN_BATCH_BYTES: usize = 4 * 1024;
/// Bytes of responses that a client may always leave unread.
const MIN_UNREAD_BYTES: u64 = 64 * FRAME_BYTES;

impl SessionTable {
    /// Queues a control frame. A session that doesn't read its responses is closed.
    pub(in crate::node) fn push(&mut self, id: SessionId, frame: Frame) {
        debug_assert!(!is_rejection(&frame), "a rejection must be counted");
        self.queue_control(id, frame);
    }

    pub(super) fn queue_control(&mut self, id: SessionId, frame: Frame) {
        let fits = self.may_leave_unread(id, FRAME_BYTES + frame.payload.len() as u64);
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let in_flight = counts_as_in_flight(&frame);
        if !fits || entry.outbox.push(TrafficClass::Control, frame).is_err() {
            if !entry.closing {
                self.close(id, Some(Reason::Overflow));
            }
            return;
        }
        if in_flight {
            entry.state.quota.enter();
            self.quota.enter(entry.state.share);
        }
        entry.update_memory_usage(&mut self.memory);
        entry.mark_sendable(id, &mut self.sendable);
    }

    /// Whether a session may leave `more` bytes of responses unread. While memory is used up, a
    /// remote client may do so up to an equal share of the budget, and at least
    /// [`MIN_UNREAD_BYTES`].
    fn may_leave_unread(&self, id: SessionId, more: u64) -> bool {
        let Some(entry) = self.entries.get(&id) else { return false };
        let share = || {
            let share = self.memory.limit() / u64::from(self.max_sessions);
            share.saturating_sub(SESSION_BYTES).max(MIN_UNREAD_BYTES)
        };
        entry.state.principal == Principal::Local
            || !entry.state.is_client()
            || entry.outbox.unread_bytes() + more <= share()
            || self.has_memory_for(more, 100)
    }

    /// Counts useless frames against a session's limit: see [`crate::flood`].
    pub(in crate::node) fn count_useless(&mut self, id: SessionId, frames: u32) {
        if let Some(state) = self.get_mut(id) {
            state.limits.count_useless(frames);
        }
    }

    pub(in crate::node) fn output(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    /// Queues what `next` has for a subscription whose lane has capacity for so many frames, and returns it. This is what a
    /// daemon does most, so it looks the session up once.
    pub(in crate::node) fn serve(
        &mut self,
        (id, corr_id): (SessionId, u64),
        next: impl FnOnce(&mut Cursor, usize) -> Step,
    ) -> Step {
        let has_memory = self.has_memory_to_send();
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| !entry.closing) else { return Step::Done };
        let Some(Stream { tenant, kind: StreamKind::Subscribe(cursor), .. }) = entry.state.protocol.stream_mut(corr_id)
        else {
            return Step::Done;
        };
        let step = next(cursor, if has_memory { entry.outbox.room(EVENTS) } else { 0 });
        if let Step::Send(events) | Step::Overflow(events) = &step {
            for (attributes, payload) in events.frames() {
                let _has_capacity = entry.outbox.push(EVENTS, event(*tenant, corr_id, attributes, payload));
            }
            entry.update_memory_usage(&mut self.memory);
            entry.mark_sendable(id, &mut self.sendable);
        }
        step
    }

    /// Queues a frame of a message or of gossip. False if there is no capacity.
    fn push_message(&mut self, id: SessionId, class: TrafficClass, source: Source, frame: Frame) -> bool {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| !entry.closing) else { return false };
        let queued = entry.outbox.push_for(class, frame, source).is_ok();
        if queued {
            entry.update_memory_usage(&mut self.memory);
            entry.mark_sendable(id, &mut self.sendable);
        }
        queued
    }

    /// Queues a frame behind the messages, however many there are: the last one of a subscription, or one of objects,
    /// whose caller bounds them.
    pub(in crate::node) fn push_last(&mut self, id: SessionId, frame: Frame) {
        debug_assert!(!is_rejection(&frame), "a rejection must be counted");
        self.queue_last(id, frame);
    }

    pub(super) fn queue_last(&mut self, id: SessionId, frame: Frame) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| !entry.closing) else { return };
        entry.outbox.push_last(EVENTS, frame);
        entry.update_memory_usage(&mut self.memory);
        entry.mark_sendable(id, &mut self.sendable);
    }

    /// Queues a response behind the messages and updates. False if there is no capacity.
    pub(in crate::node) fn push_behind_events(&mut self, id: SessionId, response: Frame) -> bool {
        let has_capacity = self.entries.get(&id).is_some_and(|entry| !entry.outbox.is_overfull(EVENTS));
        if has_capacity {
            self.push_last(id, response);
        }
        has_capacity
    }

    /// Moves what is queued for stream `from` to the stream of `start`, and queues that first.
    pub(in crate::node) fn push_renewal(&mut self, id: SessionId, from: u64, start: Frame) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.outbox.move_stream(from, start.corr_id);
        entry.outbox.push_first(start);
        entry.update_memory_usage(&mut self.memory);
        entry.mark_sendable(id, &mut self.sendable);
    }

    /// Moves what is queued for stream `from` to stream `to`.
    pub(in crate::node) fn relabel(&mut self, id: SessionId, from: u64, to: u64) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.outbox.move_stream(from, to);
        }
    }

    /// Whether a session has nothing to send.
    pub(in crate::node) fn is_idle(&self, id: SessionId) -> bool {
        self.entries.get(&id).is_none_or(|entry| entry.writer == Writer::Idle && entry.outbox.is_empty())
    }

    /// The next batch for an idle writer: at most [`BATCH_BYTES`].
    pub(in crate::node) fn poll_transmit(&mut self, now: Millis) -> Option<(SessionId, Vec<Frame>)> {
        while let Some(id) = self.sendable.pop_front() {
            let has_memory = self.has_memory_to_send();
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            entry.is_sendable = false;
            let mut batch = entry.outbox.take(if has_memory { BATCH_BYTES } else { LEAN_BATCH_BYTES }, now);
            if batch.is_empty() {
                // Its rate limit holds the messages back.
                self.deadlines.extend(entry.outbox.poll_timeout(now).map(|at| (at, id)));
                continue;
            }
            if let Some(node) = entry.state.version1() {
                // Not before: what is queued shares its memory with the log.
                for frame in batch.iter_mut().filter(|frame| frame.flags.has(Flags::EVENT)) {
                    frame.payload = to_version1_event(&frame.payload, node);
                }
            }
            entry.start_writing(&batch);
            entry.update_memory_usage(&mut self.memory);
            let responses = batch.iter().filter(|frame| counts_as_in_flight(frame)).count();
            let responses = u32::try_from(responses).unwrap_or(u32::MAX);
            entry.state.quota.leave(responses);
            self.quota.leave(entry.state.share, responses);
            return Some((id, batch));
        }
        None
    }

    /// A writer has sent its batch.
    pub(in crate::node) fn handle_sent(&mut self, id: SessionId, now: Millis) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.writer = Writer::Idle;
        entry.usage.writing = 0;
        entry.state.protocol.handle_sent(now);
        self.update_memory_usage(id);
    }

    /// Sends what was queued after [`Self::handle_sent`], or closes the session if it only waited for
    /// that.
    pub(in crate::node) fn resume_sending(&mut self, id: SessionId) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.mark_sendable(id, &mut self.sendable);
        }
        self.close_if_sent(id);
    }

    /// Whether every frame of every session was sent.
    pub(in crate::node) fn all_sent(&self) -> bool {
        let sent =
            |entry: &Entry| entry.outbox.is_empty() && entry.writer == Writer::Idle && entry.state.ending.is_empty();
        self.entries.values().all(|entry| sent(entry))
    }

    pub(in crate::node) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn link_stream(&self, link: LinkId, tenant: TenantId) -> Option<(SessionId, &Entry, u64)> {
        let id = *self.links.get(&link)?;
        let entry = self.entries.get(&id)?.as_ref();
        Some((id, entry, *entry.state.peer()?.streams.get(&tenant)?))
    }
}

impl Entry {
    /// Adds the session to `sendable` if its writer is idle and something is queued.
    pub(super) fn mark_sendable(&mut self, id: SessionId, sendable: &mut VecDeque<SessionId>) {
        if self.writer == Writer::Idle && !self.is_sendable && !self.outbox.is_empty() {
            self.is_sendable = true;
            sendable.push_back(id);
        }
    }

    pub(super) fn start_writing(&mut self, batch: &[Frame]) {
        let lengths = batch.iter().map(Frame::wire_len);
        let (sum, largest) = lengths.fold((0, 0), |(sum, largest), len| (sum + len, len.max(largest)));
        let encoded = sum.min(WRITE_BYTES.max(largest)) as u64;
        // TLS has a second, encrypted copy. QUIC's is part of the transport's buffers.
        let encrypted = if matches!(self.state.transport, Some(Transport::Tcp | Transport::Tor)) { encoded } else { 0 };
        // The log accounts for the payloads of messages. Nothing else does for those of values and objects.
        let unshared = batch.iter().filter(|frame| matches!(frame.app, AppProto::OBJECTS | AppProto::VALUES));
        let payloads: u64 = unshared.map(|frame| frame.payload.len() as u64).sum();
        self.usage.writing = encoded.max(payloads) + encrypted + batch.len() as u64 * FRAME_BYTES;
        self.writer = Writer::Busy { delivering: batch.iter().any(|frame| frame.flags.has(Flags::EVENT)) };
    }
}

/// How the gossip engine reaches the peers.
impl LinkOutboxes for SessionTable {
    fn has_stream(&self, link: LinkId, tenant: TenantId) -> bool {
        self.link_stream(link, tenant).is_some()
    }

    fn is_exchanging(&self, link: LinkId, tenant: TenantId) -> bool {
        let is_theirs =
            |stream: &Stream<StreamKind>| stream.tenant == tenant && matches!(stream.kind, StreamKind::GossipIn);
        let own = self.link_stream(link, tenant).filter(|(_, entry, _)| !entry.closing);
        own.is_some_and(|(_, entry, _)| entry.state.protocol.streams().any(|(_, stream)| is_theirs(stream)))
    }

    fn capacity(&self, link: LinkId, tenant: TenantId, class: TrafficClass, source: Source) -> usize {
        let capacity = self.link_stream(link, tenant).map_or(0, |(_, entry, _)| entry.outbox.room_for(class, source));
        if self.has_memory_to_send() { capacity } else { 0 }
    }

    fn is_busy(&self, link: LinkId, tenant: TenantId, class: TrafficClass) -> bool {
        self.link_stream(link, tenant).is_some_and(|(_, entry, _)| entry.outbox.is_busy(class))
    }

    fn send(&mut self, link: LinkId, tenant: TenantId, class: TrafficClass, source: Source, payload: Bytes) -> bool {
        let Some((id, entry, corr_id)) = self.link_stream(link, tenant) else { return false };
        let old_peer = entry.state.peer().filter(|peer| peer.records < ENVELOPES_SINCE);
        let payload = match old_peer.map(|peer| to_version1(&payload, &peer.identity.without_pod())) {
            None => payload,
            Some(Some(translated)) => translated,
            Some(None) => return true, // it needs no such record
        };
        let frame = Frame::new(Flags::REQ, AppProto::GOSSIP, tenant, corr_id, payload);
        let is_queued = self.push_message(id, class, source, frame);
        self.gossip_frames.sent += u64::from(is_queued);
        is_queued
    }

    fn has_memory(&self, bytes: u64) -> bool {
        self.has_memory_for(bytes, 100)
    }
}

/// How the engine of values reaches its watchers. While memory is short, each gets one update at a time.
impl values::Outboxes for SessionTable {
    fn has_room(&self, stream: StreamId) -> bool {
        let (frames, bytes) = self.queued(SessionId(stream.session));
        let is_open = !self.is_closing(SessionId(stream.session));
        let has_memory =
            if frames == 0 { self.has_memory_to_send() } else { self.has_memory_for(BATCH_BYTES as u64, 60) };
        is_open && bytes < BATCH_BYTES && frames < 64 && has_memory
    }

    fn send_update(&mut self, StreamId { session, corr_id }: StreamId, payload: Bytes) {
        let Some(stream) = self.get(SessionId(session)).and_then(|state| state.protocol.stream(corr_id)) else {
            return;
        };
        let request = Frame::new(Flags::REQ, AppProto::VALUES, stream.tenant, corr_id, Bytes::new());
        self.push_last(SessionId(session), Frame::response(&request, PARTIAL, false, payload));
        self.end_pending(SessionId(session), corr_id);
    }
}

/// An event of a subscription.
fn event(tenant: TenantId, corr_id: u64, attributes: u8, payload: Bytes) -> Frame {
    let e2e = if attributes & 1 == 1 { Flags::APP_E2E } else { Flags::default() };
    Frame::new(Flags::EVENT | e2e, AppProto::PUBSUB, tenant, corr_id, payload)
}

fn is_rejection(frame: &Frame) -> bool {
    frame.code >= Status::BadRequest.code()
}

/// Whether a frame answers a request that was admitted. The request is in flight until the writer has
/// this frame. Rejections, ENDs and acknowledgements answer none.
fn counts_as_in_flight(frame: &Frame) -> bool {
    let accepted = !is_rejection(frame) && frame.code != PARTIAL;
    frame.flags.has(Flags::RESP)
        && !frame.flags.has(Flags::END)
        && !matches!(frame.app, AppProto::CONTROL | AppProto::OBJECTS | AppProto::VALUES)
        && accepted
}
