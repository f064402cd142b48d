//! Sends and counts rejections.
//!
//! `overlay_rejected_total` must not miss a rejection (I-5), so this module is the only way to send one. The other
//! methods that queue a response assert that the response is not a rejection.
//!
//! `queue_control` uses the lane for control frames, and `queue_last` queues a frame behind all messages to
//! subscribers.

use bytes::Bytes;
use overlay_protocol::flood::FRAMES_PER_START;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::grant::Principal;
use overlay_protocol::identity::TenantId;
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::session::Stream;
use overlay_protocol::status::{Reason, Status};

use super::SessionTable;
use crate::daemon::state::session_state::StreamKind;
use crate::daemon::{Output, SessionId};
use crate::routine::counted_reason;

impl SessionTable {
    /// Answers a frame with a rejection. `end` sets the flag END, which closes the stream.
    ///
    /// The frame counts as [useless](overlay_protocol::flood). A START counts several times, because verifying its token's
    /// signature was expensive (F6).
    pub(in crate::daemon) fn reject(&mut self, id: SessionId, request: &Frame, rejection: &Rejection, end: bool) {
        self.refuse(id, request, rejection.clone().into(), end);
    }

    /// Like [`Self::reject`], with a text after the rejection's message.
    pub(in crate::daemon) fn refuse(&mut self, id: SessionId, request: &Frame, refusal: Refusal, end: bool) {
        let useless = if request.flags.has(Flags::START) { FRAMES_PER_START } else { 1 };
        self.count_useless(id, useless);
        let response = self.counted_response(id, request, refusal, end);
        self.queue_control(id, response);
    }

    /// Sends the rejection of a stream that was just closed, after the frames that are queued for that stream.
    pub(in crate::daemon) fn reject_stream(
        &mut self,
        id: SessionId,
        corr_id: u64,
        stream: &Stream<StreamKind>,
        refusal: Refusal,
    ) {
        // There is no frame to answer. This stand-in only gives the response the stream's protocol, tenant and id.
        let request = Frame::new(Flags::REQ, stream.app, stream.tenant, corr_id, Bytes::new());
        let response = self.counted_response(id, &request, refusal, true);

        // Use the same lane as the stream's other frames, so that the rejection can't overtake them.
        match stream.kind {
            StreamKind::Subscribe(_) | StreamKind::Objects | StreamKind::Values { .. } => self.queue_last(id, response),
            StreamKind::Publish { .. } | StreamKind::GossipIn | StreamKind::GossipOut { .. } => {
                self.queue_control(id, response)
            }
        }
    }

    /// Sends a rejection of the session itself, then closes it.
    pub(in crate::daemon) fn reject_session(&mut self, id: SessionId, rejection: &Rejection) {
        // The stand-in request has the `corr_id` 0, because the rejection belongs to no stream.
        let request = Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 0, Bytes::new());
        let response = self.counted_response(id, &request, rejection.clone().into(), true);
        self.queue_control(id, response);
        self.close_when_sent(id);
    }

    /// Counts a rejection unless it is routine, and builds its frame. The caller queues that frame.
    fn counted_response(&mut self, id: SessionId, request: &Frame, refusal: Refusal, end: bool) -> Frame {
        let Refusal(rejection, mut detail) = refusal;
        if rejection.status == Status::Forbidden
            && let Some(client) = self.describe_client(id)
        {
            detail.push_str(&client);
        }
        self.count_unless_routine(id, &rejection);
        Frame::response(request, rejection.status.code(), end, rejection.body_with(request.corr_id, &detail))
    }

    /// The end of a 403, which says whose permissions to change. Daemons get none, since 0.12 compares the whole text.
    fn describe_client(&self, id: SessionId) -> Option<String> {
        match (self.application(id), &self.get(id)?.principal) {
            (_, Principal::Certificate(identity)) if !identity.is_client() => None,
            (Some(name), _) => Some(format!(". Application: {name}")),
            (None, Principal::Certificate(identity)) => Some(format!(". Client: {identity}")),
            (None, Principal::Local) => None,
        }
    }

    /// Counts a rejection of a session or of its request, unless it is [routine](crate::routine). Every healthy mesh
    /// sends routine rejections, such as "the daemon is stopping", so they must not raise alerts.
    ///
    /// `Daemon` also calls this for a new session that it closes without sending the rejection.
    pub(in crate::daemon) fn count_unless_routine(&mut self, id: SessionId, rejection: &Rejection) {
        if let Some(reason) = counted_reason(rejection) {
            self.count_rejection_of(id, reason);
        }
    }

    /// Counts a rejection both for the daemon and for the session's application. `close` also calls this, if it closes
    /// a session for a `Reason`.
    pub(super) fn count_rejection_of(&mut self, id: SessionId, reason: Reason) {
        self.quota.count_rejection(self.share(id), reason);
        self.count_rejection(reason);
    }

    /// Counts something that was dropped without an answer, such as a peer's record.
    pub(in crate::daemon) fn count_rejection(&mut self, reason: Reason) {
        self.output(Output::Rejected(reason));
    }
}
