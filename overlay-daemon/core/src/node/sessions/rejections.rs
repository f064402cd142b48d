//! Sends and counts rejections.
//!
//! `overlay_rejected_total` must not miss a rejection (I-5), so this module is the only way to send one. The other
//! methods that queue a response assert that the response is not a rejection.

use bytes::Bytes;

use super::SessionTable;
use crate::flood::FRAMES_PER_START;
use crate::frame::{AppProto, Flags, Frame};
use crate::identity::TenantId;
use crate::node::session_state::StreamKind;
use crate::node::{Output, SessionId};
use crate::routine::counted_reason;
use crate::session::Stream;
use crate::status::{Reason, Refusal, Rejection};

impl SessionTable {
    /// Answers a frame with a rejection. `end` sets the flag END, which closes the stream.
    ///
    /// The frame counts as [useless](crate::flood). A START counts several times, because verifying its token's
    /// signature was expensive (F6).
    pub(in crate::node) fn reject(&mut self, id: SessionId, request: &Frame, rejection: &Rejection, end: bool) {
        let useless = if request.flags.has(Flags::START) { FRAMES_PER_START } else { 1 };
        self.count_useless(id, useless);
        let response = self.counted_response(id, request, rejection.clone().into(), end);
        self.queue_control(id, response);
    }

    /// Sends the rejection of a stream that was just closed, after the frames that are queued for that stream.
    pub(in crate::node) fn reject_stream(
        &mut self,
        id: SessionId,
        corr_id: u64,
        stream: &Stream<StreamKind>,
        refusal: Refusal,
    ) {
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
    pub(in crate::node) fn reject_session(&mut self, id: SessionId, rejection: &Rejection) {
        let request = Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 0, Bytes::new());
        let response = self.counted_response(id, &request, rejection.clone().into(), true);
        self.queue_control(id, response);
        self.close_when_sent(id);
    }

    fn counted_response(&mut self, id: SessionId, request: &Frame, refusal: Refusal, end: bool) -> Frame {
        let Refusal(rejection, detail) = refusal;
        self.count_unless_routine(id, &rejection);
        Frame::response(request, rejection.status.code(), end, rejection.body_with(request.corr_id, &detail))
    }

    /// Counts a rejection of a session or of its request, unless it is [routine](crate::routine).
    pub(in crate::node) fn count_unless_routine(&mut self, id: SessionId, rejection: &Rejection) {
        if let Some(reason) = counted_reason(rejection) {
            self.count_rejection_of(id, reason);
        }
    }

    /// Counts a rejection both for the daemon and for the session's application.
    pub(super) fn count_rejection_of(&mut self, id: SessionId, reason: Reason) {
        self.quota.count_rejection(self.share(id), reason);
        self.count_rejection(reason);
    }

    /// Counts something that was dropped without an answer, such as a peer's record.
    pub(in crate::node) fn count_rejection(&mut self, reason: Reason) {
        self.output(Output::Rejected(reason));
    }
}
