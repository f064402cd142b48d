//! Charges requests to the quotas, and tracks them until they end.
//!
//! Requests per second and in flight are limited at three levels: the session, its application, and the daemon. The
//! session's limits are in `state.quota`, and the other two in `self.quota`. The kind of a request says which limits
//! apply (`InFlight` and `Rate`, in `request_kind.rs`).
//!
//! A write takes a slot when it starts, because it must not be refused halfway. But an upload can take minutes, and a
//! few slow uploads must not block all other requests. So a write whose client is still sending after a second or two
//! gives its slot back. When the write is complete, it takes a slot again, even beyond the limit.

use std::time::Duration;

use overlay_protocol::application::ApplicationName;
use overlay_protocol::message::chunk_count;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::time::Millis;

use super::SessionTable;
use crate::admission::request_kind::{InFlight, Rate, RequestKind};
use crate::admission::shares::{ApplicationStats, ShareIndex};
use crate::admission::throttle::Usages;
use crate::daemon::model::request::{Request, Turn};
use crate::daemon::{Output, SessionId};

/// After this many ticks of one second, a write holds a slot only while it waits for the daemon.
const LONG_WRITE_TICKS: u8 = 2;

/// A request that the engine of values or of objects will answer.
#[derive(Debug)]
pub(super) struct PendingRequest {
    request: Request,
    turn: Turn,
    /// How many ticks have passed since its start.
    ticks: u8,
}

impl PendingRequest {
    /// Whether the request must hold a slot now. An exempt kind, such as a read, never does.
    fn needs_slot(&self) -> bool {
        let is_long_upload = self.turn == Turn::Client && self.ticks >= LONG_WRITE_TICKS;
        self.request.kind.rules().in_flight != InFlight::Exempt && !is_long_upload
    }
}

/// Quotas.
impl SessionTable {
    /// Checks that the session, its application and the daemon have a slot for another request in flight.
    pub(in crate::daemon) fn check_slot(&self, id: SessionId, rule: InFlight) -> Result<(), Rejection> {
        let Some(state) = self.get(id) else { return Ok(()) };
        match rule {
            InFlight::Exempt => return Ok(()),
            InFlight::Bound => {}
            InFlight::BoundToHalf => self.quota.admit_long(state.share)?,
        }
        state.quota.check_slot()?;
        self.quota.check_slot(state.share, self.shared_utilization())
    }

    /// Charges a request to the rate limits that `rule` selects.
    pub(in crate::daemon) fn take_rate(&mut self, id: SessionId, rule: Rate, now: Millis) -> Result<(), Rejection> {
        let Some(state) = self.get_mut(id) else { return Ok(()) };
        let share = state.share;
        match rule {
            Rate::Exempt => {}
            Rate::Counted => self.quota.count_request(share),
            Rate::Session => state.quota.take_rate(now)?,
            Rate::Shared | Rate::All => {
                if rule == Rate::All {
                    state.quota.take_rate(now)?;
                }
                self.quota.take_rate(share, self.shared_utilization(), now)?;
                self.quota.count_request(share);
            }
        }
        Ok(())
    }

    /// Checks that a session's application has paid for its earlier messages.
    pub(in crate::daemon) fn check_debt(&self, id: SessionId, now: Millis) -> Result<(), Rejection> {
        self.quota.check_debt(self.share(id), self.shared_utilization(), now)
    }

    /// Checks that a session's application has not gone into debt during an upload.
    pub(in crate::daemon) fn check_new_debt(&self, id: SessionId, now: Millis) -> Result<(), Rejection> {
        self.quota.check_new_debt(self.share(id), self.shared_utilization(), now)
    }

    /// Charges a session's application for a published message.
    pub(in crate::daemon) fn charge_size(&mut self, id: SessionId, size: u32, now: Millis) {
        self.quota.charge_chunks(self.share(id), chunk_count(size).max(1), self.shared_utilization(), now);
    }

    /// What a session's application has recently published. An unnamed client stands for itself.
    pub(in crate::daemon) fn usage_mut(&mut self, id: SessionId) -> Option<&mut Usages> {
        let state = &mut self.entries.get_mut(&id)?.state;
        Some(self.quota.usage_mut(state.share).unwrap_or(&mut state.limits.usage))
    }

    /// The utilization that decides whether an application may exceed its share, in percent. It is 0 if no application
    /// is configured, because all clients are then in one share.
    fn shared_utilization(&self) -> u8 {
        if self.quota.is_divided() { self.quota.total().utilization().max(self.outbox_utilization()) } else { 0 }
    }

    pub(super) fn share(&self, id: SessionId) -> ShareIndex {
        self.get(id).map(|state| state.share).unwrap_or_default()
    }

    pub(in crate::daemon) fn application(&self, id: SessionId) -> Option<&ApplicationName> {
        self.quota.name(self.share(id))
    }

    /// Counts a message that the daemon has taken, for its session and its application.
    pub(in crate::daemon) fn count_published(&mut self, id: SessionId, size: u32, now: Millis) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.state.published.add_message(size, now);
            self.quota.count_published(entry.state.share, size);
        }
    }

    pub(in crate::daemon) fn application_stats(&self) -> impl Iterator<Item = &ApplicationStats> {
        self.quota.stats()
    }

    pub(in crate::daemon) fn requests_in_flight(&self) -> u32 {
        self.quota.total().inflight()
    }

    /// The utilization of the queues that delay writes, in percent: the higher of the stalled requests in flight and
    /// the outboxes of peers. The requests count as stalled once one of them has waited for a whole tick. The daemon's
    /// readiness depends on this number.
    pub(in crate::daemon) fn queue_utilization(&self) -> u8 {
        self.quota.stalled_utilization().max(self.outbox_utilization())
    }

    /// The utilization of the least full outbox of a peer. A message needs only one peer to spread, and one slow peer
    /// must not stop every publisher.
    fn outbox_utilization(&self) -> u8 {
        let outboxes =
            self.links.values().filter_map(|id| self.entries.get(id)).map(|entry| entry.outbox.utilization());
        outboxes.min().unwrap_or(0)
    }
}

/// Requests of any kind.
impl SessionTable {
    /// Counts a request as in flight until it ends. Call it when the request has to wait.
    pub(in crate::daemon) fn take_slot(&mut self, id: SessionId, request: &mut Request) {
        if !request.has_slot
            && let Some(entry) = self.entries.get_mut(&id)
        {
            request.has_slot = true;
            entry.state.quota.enter();
            self.quota.enter(entry.state.share);
        }
    }

    fn release_slot(&mut self, id: SessionId, request: &mut Request) {
        if request.has_slot
            && let Some(entry) = self.entries.get_mut(&id)
        {
            request.has_slot = false;
            entry.state.quota.leave(1);
            self.quota.leave(entry.state.share, 1);
        }
    }

    /// Ends a request that is answered, refused, or abandoned by its client. The output lets the metrics record its
    /// latency, under the label `route`.
    pub(in crate::daemon) fn end_request(&mut self, id: SessionId, mut request: Request) {
        self.release_slot(id, &mut request);
        self.output(Output::RequestEnded { route: request.kind.rules().route, received_at: request.received_at });
    }
}

/// Requests that wait for an engine. A stream has at most one.
impl SessionTable {
    /// Keeps a request until [`Self::end_pending`].
    ///
    /// This ends the stream's earlier request. For example, a client opens a stream for its *copy*, the values that it
    /// keeps in memory, and adds keys to that stream at once. A single update answers both requests.
    pub(in crate::daemon) fn add_pending(&mut self, id: SessionId, corr_id: u64, request: Request, turn: Turn) {
        self.end_pending(id, corr_id);
        self.store_pending(id, corr_id, PendingRequest { request, turn, ticks: 0 });
    }

    pub(in crate::daemon) fn pending_kind(&self, id: SessionId, corr_id: u64) -> Option<RequestKind> {
        self.pending.get(&(id, corr_id)).map(|pending| pending.request.kind)
    }

    /// Reclassifies a write of values. Its first frame names no keys, so only a later batch of entries shows whether it
    /// stores values, deletes them, or carries the reports of followers. These kinds have different limits.
    pub(in crate::daemon) fn set_pending_kind(&mut self, id: SessionId, corr_id: u64, kind: RequestKind) {
        if let Some(pending) = self.pending.get_mut(&(id, corr_id)) {
            pending.request.kind = kind;
        }
    }

    /// Records a further frame of a pending request. `turn` says which side acts next.
    pub(in crate::daemon) fn continue_pending(
        &mut self,
        id: SessionId,
        corr_id: u64,
        turn: Turn,
        received_at: Duration,
    ) {
        let Some(mut pending) = self.pending.remove(&(id, corr_id)) else { return };
        // Latency is measured from the latest frame, so that it excludes the time of an upload.
        pending.request.received_at = received_at;
        self.store_pending(id, corr_id, PendingRequest { turn, ..pending });
    }

    /// Marks a write as waiting for its client again, after the value engine has sent an answer that is not final. An
    /// example is the offer of a clock for the write, which the client must confirm.
    pub(in crate::daemon) fn return_turn(&mut self, id: SessionId, corr_id: u64) {
        let Some(pending) = self.pending.remove(&(id, corr_id)) else { return };
        self.store_pending(id, corr_id, PendingRequest { turn: Turn::Client, ..pending });
    }

    /// Ends the stream's pending request, if it has one, and frees its slot.
    pub(in crate::daemon) fn end_pending(&mut self, id: SessionId, corr_id: u64) {
        if let Some(pending) = self.pending.remove(&(id, corr_id)) {
            self.end_request(id, pending.request);
        }
    }

    /// Ages the pending requests, once a second. `object_bytes_sent` is the total of object bytes sent to peers.
    pub(in crate::daemon) fn handle_tick(&mut self, object_bytes_sent: u64) {
        for ((id, corr_id), mut pending) in std::mem::take(&mut self.pending) {
            pending.ticks = pending.ticks.saturating_add(1);
            self.store_pending(id, corr_id, pending);
        }
        // The quota treats requests that wait for a whole tick as a sign of overload. But the write of a large object
        // waits until a peer has a copy, and is not stalled as long as pieces are being sent. `replicating` counts such
        // writes, so that the quota can leave them out.
        let mut replicating = 0;
        if object_bytes_sent > self.object_bytes_sent {
            for PendingRequest { request, .. } in self.pending.values() {
                replicating += u32::from(request.has_slot && request.kind == RequestKind::ObjectWrite);
            }
        }
        self.object_bytes_sent = object_bytes_sent;
        self.quota.handle_tick(replicating);
    }

    /// Stores a pending request, and takes or releases its slot as its state requires.
    fn store_pending(&mut self, id: SessionId, corr_id: u64, mut pending: PendingRequest) {
        if pending.needs_slot() {
            self.take_slot(id, &mut pending.request);
        } else {
            self.release_slot(id, &mut pending.request);
        }
        self.pending.insert((id, corr_id), pending);
    }
}
