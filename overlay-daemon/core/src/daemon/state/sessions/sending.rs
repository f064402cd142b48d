//! Queues outgoing frames, and hands them to the sessions' writer tasks in batches.
//!
//! A session's [outbox](crate::outbox) has several queues, called *lanes*. Frames keep their order only within a lane.
//! A writer gets one batch at a time, so the backlog of a slow connection stays in the outbox, where it is bounded:
//!
//! | Method | Used for | If the lane is full |
//! | --- | --- | --- |
//! | `push` | responses and other control frames | The session is closed. |
//! | `serve` | messages for subscribers | The subscription catches up from the log later. |
//! | `send` | gossip for peers | The frame is refused, and the gossip engine gets false. |
//! | `push_last` | objects, values, and frames that must follow messages | The frame is queued anyway. The caller enforces a bound. |
//! | `push_behind_events` | a pong, which must follow messages and updates | One extra frame is queued. Beyond that, the caller tries again later. |
//! | `push_renewal` | the START that gives a gossip stream a new token | It takes no lane, and is sent before all of them. |
//!
//! A frame passes through these steps:
//!
//! 1. One of the methods above queues the frame. If the session's writer is idle, the session joins `sendable`, the
//!    queue of sessions that can take a batch.
//! 2. `poll_transmit` takes a batch from the outbox of the next such session, and marks its writer as busy.
//! 3. When the batch is written, the `Daemon` calls `handle_sent`, lets subscriptions refill the outbox, and calls
//!    `resume_sending`.
//!
//! Queued frames and batches also take working memory. While it is used up, batches are small, and no further messages
//! or updates of values are queued.

use std::collections::VecDeque;

use bytes::Bytes;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::grant::Principal;
use overlay_protocol::identity::TenantId;
use overlay_protocol::limits::WRITE_BYTES;
use overlay_protocol::session::Stream;
use overlay_protocol::status::{Reason, Status};
use overlay_protocol::time::Millis;
use overlay_protocol::transport::Transport;

use super::{Entry, SessionTable, Writer};
use crate::daemon::model::request::KEEPS_STREAM;
use crate::daemon::state::session_state::StreamKind;
use crate::daemon::{Output, SessionId};
use crate::gossip::{Cursor, LinkId, LinkOutboxes, Step};
use crate::memory::{FRAME_BYTES, SESSION_BYTES};
use crate::objects::StreamId;
use crate::outbox::{Source, TrafficClass};
use crate::values;

/// The lane for all frames to subscribers. With a single lane, no message overtakes another.
const EVENTS: TrafficClass = TrafficClass::Bulk;
/// The status code of an interim response, after which the stream continues: an update of values, a record about
/// objects, or an acknowledgement for flow control.
pub(in crate::daemon) const PARTIAL: u16 = 206;
/// The maximum size of a batch for a writer. A frame that is larger is sent alone.
pub const BATCH_BYTES: usize = 256 * 1024;
/// The maximum size of a batch while the working memory is used up. Sending a batch takes additional memory.
const LEAN_BATCH_BYTES: usize = 4 * 1024;
/// The maximum size of a batch for a slow link. Pings and acknowledgements wait for the batch before them.
const SLOW_BATCH_BYTES: usize = 64 * 1024;
/// A link whose writer needs this long for a batch counts as slow for [`SLOW_HOLD_MS`].
const SLOW_WRITE_MS: u64 = 200;
const SLOW_HOLD_MS: u64 = 30_000;
/// Bytes of responses that a client may always leave unread.
const MIN_UNREAD_BYTES: u64 = 64 * FRAME_BYTES;
/// A session with this many queued frames gets no further updates of values.
const MAX_QUEUED_UPDATES: usize = 64;
/// Above this utilization of the working memory, a watcher gets an update only when its outbox is empty.
const QUEUE_UPDATES_BELOW_PERCENT: u8 = 60;

impl SessionTable {
    /// Queues a control frame. A session that doesn't read its responses is closed.
    pub(in crate::daemon) fn push(&mut self, id: SessionId, frame: Frame) {
        debug_assert!(!is_rejection(&frame), "a rejection must be counted");
        self.queue_control(id, frame);
    }

    /// Like `push`, but also takes a rejection, which the caller must have counted for the metrics.
    pub(super) fn queue_control(&mut self, id: SessionId, frame: Frame) {
        let fits = self.may_leave_unread(id, FRAME_BYTES + frame.payload.len() as u64);
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let in_flight = counts_as_in_flight(&frame);
        let is_queued = fits && entry.outbox.push(TrafficClass::Control, frame).is_ok();
        if !is_queued {
            if !entry.closing {
                self.close(id, Some(Reason::Overflow));
            }
            return;
        }
        // A queued answer counts against the quotas of requests in flight, so a client that doesn't read is throttled.
        // There are two: the session's own, and the daemon's, of which `share` is the application's part.
        if in_flight {
            entry.state.quota.enter();
            self.quota.enter(entry.state.share);
        }
        entry.update_memory_usage(&mut self.memory);
        entry.mark_sendable(id, &mut self.sendable);
    }

    /// Whether a session may leave `more` bytes of responses unread.
    ///
    /// Only a remote client is ever refused, and only while the working memory is used up. It may then still take an
    /// equal part of that memory, as if `max_sessions` were open, and at least [`MIN_UNREAD_BYTES`].
    fn may_leave_unread(&self, id: SessionId, more: u64) -> bool {
        let Some(entry) = self.entries.get(&id) else { return false };
        let share = || {
            let share = self.memory.limit() / u64::from(self.max_sessions);
            share.saturating_sub(SESSION_BYTES).max(MIN_UNREAD_BYTES)
        };
        entry.state.principal == Principal::Local
            || !entry.state.is_client()
            || entry.outbox.unread_bytes() + more <= share()
            || self.fits_in_memory(more)
    }

    /// Counts useless frames against a session's limit: see [`overlay_protocol::flood`].
    pub(in crate::daemon) fn count_useless(&mut self, id: SessionId, frames: u32) {
        if let Some(state) = self.get_mut(id) {
            state.limits.count_useless(frames);
        }
    }

    /// Queues an instruction for the shell, such as to close a connection. `poll_output` hands it out.
    pub(in crate::daemon) fn output(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    /// Advances a subscription by one step, queues the step's events, and returns the step.
    ///
    /// `next` gets the subscription's cursor and the number of frames that fit into the outbox. It is a callback so
    /// that the session is looked up only once: this is the daemon's hottest path.
    ///
    /// If the session is gone or closing, or the stream is no subscription, the step is `Done`, so that the caller
    /// stops reading.
    pub(in crate::daemon) fn serve(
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
        let capacity = if has_memory { entry.outbox.room(EVENTS) } else { 0 };
        let step = next(cursor, capacity);
        // The events of `Overflow` are a gap, which tells a slow subscriber that it has lost messages.
        if let Step::Send(events) | Step::Overflow(events) = &step {
            for (attributes, payload) in events.frames() {
                // The result is ignored, because `next` was told how many frames fit.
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

    /// Queues a frame behind all messages, even if their lane is full. The caller must bound the number of such frames.
    pub(in crate::daemon) fn push_last(&mut self, id: SessionId, frame: Frame) {
        debug_assert!(!is_rejection(&frame), "a rejection must be counted");
        self.queue_last(id, frame);
    }

    /// Like `push_last`, but also takes a rejection, which the caller must have counted for the metrics.
    pub(super) fn queue_last(&mut self, id: SessionId, frame: Frame) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| !entry.closing) else { return };
        entry.outbox.push_last(EVENTS, frame);
        entry.update_memory_usage(&mut self.memory);
        entry.mark_sendable(id, &mut self.sendable);
    }

    /// Queues a response behind the messages and updates. Returns false if their lane is *overfull*, that is, has more
    /// frames than its limit.
    ///
    /// A lane that is exactly full still takes the response. A subscription that catches up refills the lane after
    /// every batch, so the response might otherwise not find room until the subscription has read the whole log.
    pub(in crate::daemon) fn push_behind_events(&mut self, id: SessionId, response: Frame) -> bool {
        let has_capacity = self.entries.get(&id).is_some_and(|entry| !entry.outbox.is_overfull(EVENTS));
        if has_capacity {
            self.push_last(id, response);
        }
        has_capacity
    }

    /// Queues the START of a renewal ahead of other frames, and moves the queued frames of stream `from` to the new
    /// stream.
    ///
    /// The peer must see the START before those frames.
    pub(in crate::daemon) fn push_renewal(&mut self, id: SessionId, from: u64, start: Frame) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.outbox.move_stream(from, start.corr_id);
        entry.outbox.push_first(start);
        entry.update_memory_usage(&mut self.memory);
        entry.mark_sendable(id, &mut self.sendable);
    }

    /// Changes the `corr_id` of the queued frames of stream `from` to `to`.
    ///
    /// This is needed when a client renews a stream, and when a peer rejects our renewal and the old stream goes on.
    pub(in crate::daemon) fn relabel(&mut self, id: SessionId, from: u64, to: u64) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.outbox.move_stream(from, to);
        }
    }

    /// Whether a session has nothing to send.
    ///
    /// No `handle_sent` follows then, so a subscription that pauses while it catches up needs a timer to continue.
    pub(in crate::daemon) fn is_idle(&self, id: SessionId) -> bool {
        self.entries.get(&id).is_none_or(|entry| entry.writer == Writer::Idle && entry.outbox.is_empty())
    }

    /// The next batch for an idle writer: at most [`BATCH_BYTES`], or a single larger frame.
    pub(in crate::daemon) fn poll_transmit(&mut self, now: Millis) -> Option<(SessionId, Vec<Frame>)> {
        self.recent_batches.advance(now);
        while let Some(id) = self.sendable.pop_front() {
            let has_memory = self.has_memory_to_send();
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            entry.is_sendable = false;
            let max_bytes = if now < entry.slow_until { SLOW_BATCH_BYTES } else { BATCH_BYTES };
            let batch = entry.outbox.take(if has_memory { max_bytes } else { LEAN_BATCH_BYTES }, now);
            if batch.is_empty() {
                // The outbox's rate limit holds the frames back. Try again when the limit allows more.
                self.deadlines.extend(entry.outbox.poll_timeout(now).map(|at| (at, id)));
                continue;
            }
            if let Some(peer) = entry.state.peer_mut() {
                let gossip = batch.iter().filter(|frame| frame.app == AppProto::GOSSIP);
                peer.sent_bytes += gossip.map(Frame::wire_len).sum::<usize>() as u64;
            }
            entry.start_writing(&batch);
            entry.batch_at = now;
            self.recent_batches.add(now, entry.usage.writing);
            entry.update_memory_usage(&mut self.memory);
            // A request stops being in flight when the writer gets its response.
            let responses = batch.iter().filter(|frame| counts_as_in_flight(frame)).count();
            let responses = u32::try_from(responses).unwrap_or(u32::MAX);
            entry.state.quota.leave(responses);
            self.quota.leave(entry.state.share, responses);
            return Some((id, batch));
        }
        None
    }

    /// Marks a session's writer as idle, and releases the memory of its batch.
    pub(in crate::daemon) fn handle_sent(&mut self, id: SessionId, now: Millis) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.writer = Writer::Idle;
        self.recent_batches.remove(entry.batch_at, entry.usage.writing);
        entry.usage.writing = 0;
        if now.since(entry.batch_at) >= SLOW_WRITE_MS && entry.state.peer().is_some() {
            entry.slow_until = now.after(SLOW_HOLD_MS);
        }
        entry.state.protocol.handle_sent(now);
        self.update_memory_usage(id);
    }

    /// Schedules a session's next batch after [`Self::handle_sent`]. Closes a closing session that has sent everything.
    pub(in crate::daemon) fn resume_sending(&mut self, id: SessionId) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.mark_sendable(id, &mut self.sendable);
        }
        self.close_if_sent(id);
    }

    /// Whether every frame of every session was sent. A graceful shutdown waits for this.
    pub(in crate::daemon) fn all_sent(&self) -> bool {
        // During a graceful shutdown, `draining_subscriptions` have yet to catch up, so more frames will follow.
        let sent = |entry: &Entry| {
            entry.outbox.is_empty() && entry.writer == Writer::Idle && entry.state.draining_subscriptions.is_empty()
        };
        self.entries.values().all(|entry| sent(entry))
    }

    pub(in crate::daemon) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Finds a link's session, and the `corr_id` of its outbound gossip stream for a tenant.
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

    /// Marks the writer as busy, and estimates the memory that it needs for this batch.
    pub(super) fn start_writing(&mut self, batch: &[Frame]) {
        let mut total_len = 0;
        let mut largest_len = 0;
        for len in batch.iter().map(Frame::wire_len) {
            total_len += len;
            largest_len = len.max(largest_len);
        }
        // The writer encodes up to `WRITE_BYTES` at a time, but always a whole frame.
        let encoded = total_len.min(WRITE_BYTES.max(largest_len)) as u64;
        // TLS has a second, encrypted copy. QUIC's is part of the transport's buffers.
        let encrypted = if matches!(self.state.transport, Some(Transport::Tcp | Transport::Tor)) { encoded } else { 0 };
        // The payloads of messages are accounted for in the log. The payloads of values and objects must be counted
        // here.
        let unshared = batch.iter().filter(|frame| matches!(frame.app, AppProto::OBJECTS | AppProto::VALUES));
        let payloads: u64 = unshared.map(|frame| (frame.cap.len() + frame.payload.len()) as u64).sum();
        // This is the larger of the two and not their sum, because they are mostly the same bytes: the writer drops a
        // payload once it has copied it into its buffer, and sends a large payload without copying it.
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
        let Some((_, entry, _)) = self.link_stream(link, tenant) else { return false };
        !entry.closing && entry.state.has_inbound_gossip(tenant)
    }

    fn capacity(&self, link: LinkId, tenant: TenantId, class: TrafficClass, source: Source) -> usize {
        let capacity = self.link_stream(link, tenant).map_or(0, |(_, entry, _)| entry.outbox.room_for(class, source));
        if self.has_memory_to_send() { capacity } else { 0 }
    }

    fn is_busy(&self, link: LinkId, tenant: TenantId, class: TrafficClass) -> bool {
        self.link_stream(link, tenant).is_some_and(|(_, entry, _)| entry.outbox.is_busy(class))
    }

    fn send(&mut self, link: LinkId, tenant: TenantId, class: TrafficClass, source: Source, payload: Bytes) -> bool {
        let Some((id, _, corr_id)) = self.link_stream(link, tenant) else { return false };
        let frame = Frame::new(Flags::REQ, AppProto::GOSSIP, tenant, corr_id, payload);
        let is_queued = self.push_message(id, class, source, frame);
        self.gossip_frames.sent += u64::from(is_queued);
        is_queued
    }

    fn payloads(&self, link: LinkId, tenant: TenantId, class: TrafficClass) -> impl Iterator<Item = &Bytes> {
        let entry = self.links.get(&link).and_then(|id| self.entries.get(id)).filter(|entry| !entry.closing);
        let frames = entry.into_iter().flat_map(move |entry| entry.outbox.frames(class));
        frames.filter(move |frame| frame.app == AppProto::GOSSIP && frame.tenant == tenant).map(|frame| &frame.payload)
    }

    fn retain(&mut self, link: LinkId, tenant: TenantId, class: TrafficClass, mut keeps: impl FnMut(&Bytes) -> bool) {
        let Some(entry) = self.links.get(&link).and_then(|id| self.entries.get_mut(id)) else { return };
        // A closing session ends with its last batch, so it must keep one.
        if entry.closing {
            return;
        }
        entry
            .outbox
            .retain(class, |frame| frame.app != AppProto::GOSSIP || frame.tenant != tenant || keeps(&frame.payload));
        entry.update_memory_usage(&mut self.memory);
    }

    fn has_memory(&self, bytes: u64) -> bool {
        self.fits_in_memory(bytes)
    }
}

/// How the value engine reaches its watchers. While memory is short, each watcher gets one update at a time.
///
/// `send_update` ignores the limit of the lane, so `has_room` is what bounds the queued updates.
impl values::Outboxes for SessionTable {
    fn has_room(&self, stream: StreamId) -> bool {
        let (frames, bytes) = self.queued(SessionId(stream.session));
        let is_open = !self.is_closing(SessionId(stream.session));
        let has_memory = if frames == 0 {
            self.has_memory_to_send()
        } else {
            self.has_memory_for(BATCH_BYTES as u64, QUEUE_UPDATES_BELOW_PERCENT)
        };
        is_open && bytes < BATCH_BYTES && frames < MAX_QUEUED_UPDATES && has_memory
    }

    fn send_update(&mut self, StreamId { session, corr_id }: StreamId, payload: Bytes) {
        let Some(stream) = self.stream(SessionId(session), corr_id) else { return };
        // This frame is never sent. It only gives the response its protocol, tenant and `corr_id`.
        let request = Frame::new(Flags::REQ, AppProto::VALUES, stream.tenant, corr_id, Bytes::new());
        self.push_last(SessionId(session), Frame::response(&request, PARTIAL, KEEPS_STREAM, payload));
        // An update is also the answer to the request that opened the stream, or that added keys to it.
        self.end_pending(SessionId(session), corr_id);
    }
}

/// Builds an event of a subscription. The lowest bit of `attributes` is the publisher's flag APP_E2E, which says that
/// the application has encrypted the payload end to end.
fn event(tenant: TenantId, corr_id: u64, attributes: u8, payload: Bytes) -> Frame {
    let e2e = if attributes & 1 == 1 { Flags::APP_E2E } else { Flags::default() };
    Frame::new(Flags::EVENT | e2e, AppProto::PUBSUB, tenant, corr_id, payload)
}

fn is_rejection(frame: &Frame) -> bool {
    frame.code >= Status::BadRequest.code()
}

/// Whether a queued frame counts as a request in flight, from `queue_control` until `poll_transmit` takes it.
///
/// These are the successful responses that leave their stream open. They are mainly the answers to published messages,
/// and to the START of a publish stream, a subscription or a gossip stream. Answers to HELLO and pings (`CONTROL`)
/// don't count. Nor do those about objects and values: `queue_last` queues them, and adds nothing to the quota.
fn counts_as_in_flight(frame: &Frame) -> bool {
    let accepted = !is_rejection(frame) && frame.code != PARTIAL;
    frame.flags.has(Flags::RESP)
        && !frame.flags.has(Flags::END)
        && !matches!(frame.app, AppProto::CONTROL | AppProto::OBJECTS | AppProto::VALUES)
        && accepted
}
