//! The tables in which open streams are registered, and the end of a stream, whichever side ends it.

use bytes::Bytes;

use super::admission::OUT_OF_MEMORY;
use super::context::Context;
use super::events::SessionId;
use super::object_queue::{MAX_WAITING_BYTES, ObjectQueue, stream_id};
use super::session_state::{StreamKind, Upload};
use super::sessions::PARTIAL;
use super::subscriptions::Subscriptions;
use super::token_expiry::StreamTokens;
use crate::frame::{AppProto, Flags, Frame};
use crate::memory::FRAME_BYTES;
use crate::routine::STOPPING;
use crate::session::Stream;
use crate::status::{Reason, Rejection, Status};
use crate::transfer::{Command, Event};

#[derive(Debug, Default)]
pub(super) struct Streams {
    pub(super) tokens: StreamTokens,
    pub(super) subscriptions: Subscriptions,
    pub(super) objects: ObjectQueue,
}

impl Streams {
    /// Carries out what the engine of objects or of values has decided.
    pub(super) fn handle_command(&mut self, cx: &mut Context, command: Command) {
        let (Command::Send(to, _) | Command::Finish(to, _) | Command::Reject(to, ..)) = command;
        let id = SessionId(to.session);
        let corr_id = to.corr_id;
        let Some(state) = cx.sessions.open_mut(id) else { return };
        let Some(stream) = state.protocol.stream(corr_id) else { return };
        let is_client = state.is_client();
        let is_own = stream.opened_here;
        let request = Frame::new(Flags::REQ, stream.app, stream.tenant, corr_id, Bytes::new());
        // Readers give way before messages are shed.
        let has_memory = !is_client || cx.sessions.has_memory_for(1 << 20, cx.config.readiness.shed_at_percent);
        let frame = match command {
            Command::Send(..) if !has_memory => {
                self.reset_stream(cx, id, corr_id, &OUT_OF_MEMORY);
                return;
            }
            Command::Send(_, payload) if is_own => Frame { payload, ..request },
            Command::Send(_, payload) => Frame::response(&request, PARTIAL, false, payload),
            Command::Finish(_, payload) => Frame::response(&request, 200, true, payload),
            Command::Reject(_, rejection, detail) => {
                if rejection.status != Status::NotFound {
                    cx.sessions.count_answer(id, &rejection);
                }
                Frame::response(&request, rejection.status.code(), true, rejection.body_with(corr_id, &detail))
            }
        };
        if frame.flags.has(Flags::END) {
            self.close_stream(cx, id, corr_id);
        }
        cx.sessions.push_last(id, frame);
        let (frames, bytes) = cx.sessions.queued(id);
        if frames as u64 * FRAME_BYTES + bytes as u64 > MAX_WAITING_BYTES {
            cx.sessions.close(id, Some(Reason::Overflow));
        }
    }

    /// The other side closed a stream.
    pub(super) fn handle_end(&mut self, cx: &mut Context, id: SessionId, frame: &Frame) {
        if self.close_stream(cx, id, frame.corr_id).is_some() {
            cx.sessions.push(id, Frame::response(frame, 200, true, Bytes::new()));
        }
    }

    /// Removes a stream from every table.
    pub(super) fn close_stream(&mut self, cx: &mut Context, id: SessionId, corr_id: u64) -> Option<Stream<StreamKind>> {
        self.tokens.remove(id, corr_id);
        let stream = cx.sessions.remove_stream(id, corr_id)?;
        match &stream.kind {
            StreamKind::Subscribe(subscription) => {
                self.subscriptions.topics.remove(stream.tenant, subscription.topics(), (id, corr_id));
            }
            StreamKind::Publish { upload, publisher, .. } => {
                if let Upload::Open { announcement, .. } = upload {
                    cx.sessions.finish_upload(id, announcement.size);
                }
                cx.sessions.finish_requests(id, publisher.unconfirmed());
            }
            StreamKind::Objects => drop(self.objects.push(Event::Closed(stream_id(id, corr_id)))),
            StreamKind::Values { .. } => cx.values.handle_closed(stream_id(id, corr_id), stream.tenant),
            StreamKind::GossipIn | StreamKind::GossipOut { .. } => {}
        }
        Some(stream)
    }

    /// Ends a stream with a rejection, after the messages and responses that are queued for it. Returns its
    /// protocol, if it was open.
    pub(super) fn reset_stream(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        corr_id: u64,
        rejection: &Rejection,
    ) -> Option<AppProto> {
        let Stream { app, tenant, kind, .. } = self.close_stream(cx, id, corr_id)?;
        let end = Frame::rejection(app, tenant, corr_id, rejection);
        if matches!(kind, StreamKind::Subscribe(_) | StreamKind::Objects | StreamKind::Values { .. }) {
            cx.sessions.push_last(id, end);
        } else {
            cx.sessions.push(id, end);
        }
        Some(app)
    }

    /// Ends a session's subscriptions once they have everything.
    pub(super) fn finish_subscriptions(&mut self, cx: &mut Context, id: SessionId) {
        if self.subscriptions.is_behind(id) {
            return;
        }
        let Some(ending) = cx.sessions.get_mut(id).map(|state| std::mem::take(&mut state.ending)) else { return };
        for (corr_id, tenant) in ending {
            if self.close_stream(cx, id, corr_id).is_some() {
                cx.sessions.push_last(id, Frame::rejection(AppProto::PUBSUB, tenant, corr_id, &STOPPING));
            }
        }
    }

    /// Removes all streams of a session.
    pub(super) fn remove_session(&mut self, cx: &mut Context, id: SessionId) {
        for (corr_id, stream) in cx.sessions.get(id).iter().flat_map(|state| state.protocol.streams()) {
            if let StreamKind::Subscribe(subscription) = &stream.kind {
                self.subscriptions.topics.remove(stream.tenant, subscription.topics(), (id, corr_id));
            } else if stream.app == AppProto::OBJECTS {
                self.objects.push(Event::Closed(stream_id(id, corr_id)));
            } else if stream.app == AppProto::VALUES {
                cx.values.handle_closed(stream_id(id, corr_id), stream.tenant);
            }
        }
        self.subscriptions.remove_session(id);
        self.tokens.remove_session(id);
    }
}
