//! The end of a stream, whichever side ends it.

use bytes::Bytes;

use super::object_streams::stream_id;
use super::session_state::Upload;
use super::{Node, SessionId, StreamKind};
use crate::frame::Frame;
use crate::session::Stream;
use crate::status::Rejection;
use crate::transfer::Event;

impl Node {
    /// The other side closed a stream.
    pub(super) fn handle_end(&mut self, id: SessionId, frame: &Frame) {
        if self.close_stream(id, frame.corr_id).is_some() {
            self.sessions.push(id, Frame::response(frame, 200, true, Bytes::new()));
        }
    }

    /// Removes a stream from every table.
    pub(super) fn close_stream(&mut self, id: SessionId, corr_id: u64) -> Option<Stream<StreamKind>> {
        self.tokens.remove(id, corr_id);
        let stream = self.sessions.remove_stream(id, corr_id)?;
        match &stream.kind {
            StreamKind::Subscribe(subscription) => {
                self.subscriptions.topics.remove(stream.tenant, subscription.topics(), (id, corr_id));
            }
            StreamKind::Publish { upload, publisher, .. } => {
                if let Upload::Open { announcement, .. } = upload {
                    self.sessions.finish_upload(id, announcement.size);
                }
                self.sessions.finish_requests(id, publisher.unconfirmed());
            }
            StreamKind::Objects => drop(self.objects.push(Event::Closed(stream_id(id, corr_id)))),
            StreamKind::GossipIn | StreamKind::GossipOut { .. } => {}
        }
        Some(stream)
    }

    /// Ends a stream with a rejection, after the messages and responses that are queued for it.
    pub(super) fn reset_stream(&mut self, id: SessionId, corr_id: u64, rejection: &Rejection) {
        let Some(Stream { app, tenant, kind, .. }) = self.close_stream(id, corr_id) else { return };
        self.note_rejected_gossip(id, app, rejection);
        let end = Frame::rejection(app, tenant, corr_id, rejection);
        if matches!(kind, StreamKind::Subscribe(_) | StreamKind::Objects) {
            self.sessions.push_last(id, end);
        } else {
            self.sessions.push(id, end);
        }
    }
}
