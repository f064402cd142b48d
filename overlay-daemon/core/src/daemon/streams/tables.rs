//! Closes streams, and turns the commands of the object and value engines into frames.
//!
//! An open stream is registered in several tables. For example, a subscription is in its session, in the topic table
//! and among the expiring tokens. It can end by the client's END, by a rejection, or with its session. All of these go
//! through [`Streams::close_stream`], so that no table keeps a stale entry.
//!
//! The engines don't know frames. They get events, and answer with commands: `Send` continues a stream, `Finish` ends
//! it with success, and `Reject` ends it with an error.

use bytes::Bytes;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::rejection::Refusal;
use overlay_protocol::session::Stream;
use overlay_protocol::status::Reason;

use super::downloads::Downloads;
use super::object_queue::{MAX_WAITING_BYTES, ObjectQueue, stream_id};
use super::subscriptions::Subscriptions;
use super::token_expiry::StreamTokens;
use crate::admission::request_kind::Access;
use crate::daemon::limits::admission::OUT_OF_MEMORY;
use crate::daemon::model::events::SessionId;
use crate::daemon::model::request::{ENDS_STREAM, KEEPS_STREAM};
use crate::daemon::state::context::Context;
use crate::daemon::state::session_state::{StreamKind, Upload};
use crate::daemon::state::sessions::PARTIAL;
use crate::memory::FRAME_BYTES;
use crate::objects::{Command, Event};
use crate::routine::STOPPING;

/// The tables that refer to open streams. The streams themselves are stored in their sessions.
#[derive(Debug, Default)]
pub(in crate::daemon) struct Streams {
    pub(in crate::daemon) tokens: StreamTokens,
    pub(in crate::daemon) subscriptions: Subscriptions,
    /// The events that wait for the object engine, which runs on another thread.
    pub(in crate::daemon) objects: ObjectQueue,
    /// The streams on which clients read an object, with their requests for pieces that wait for memory.
    pub(in crate::daemon) downloads: Downloads,
}

impl Streams {
    /// Carries out a command of the object or value engine. Does nothing if the stream has been closed meanwhile.
    pub(in crate::daemon) fn handle_command(&mut self, cx: &mut Context, command: Command) {
        let (Command::Send(to, _) | Command::Finish(to, _) | Command::Reject(to, ..)) = command;
        let id = SessionId(to.session);
        let corr_id = to.corr_id;
        let Some(state) = cx.sessions.open_mut(id) else { return };
        let Some(stream) = state.protocol.stream(corr_id) else { return };
        let request = Frame::new(Flags::REQ, stream.app, stream.tenant, corr_id, Bytes::new());
        match command {
            Command::Send(_, payload) => self.send_record(cx, id, request, payload),
            Command::Finish(_, payload) => {
                self.close_stream(cx, id, corr_id);
                cx.sessions.push_last(id, Frame::response(&request, 200, ENDS_STREAM, payload));
            }
            Command::Reject(_, rejection, detail) => {
                self.reset_stream(cx, id, corr_id, Refusal(rejection, detail));
            }
        }

        // `push_last` ignores the capacity of the outbox, so the bound is enforced here.
        let (frames, bytes) = cx.sessions.queued(id);
        if frames as u64 * FRAME_BYTES + bytes as u64 > MAX_WAITING_BYTES {
            cx.sessions.close(id, Some(Reason::Overflow));
        }
    }

    /// Continues the stream of `request` with a record.
    fn send_record(&mut self, cx: &mut Context, id: SessionId, request: Frame, payload: Bytes) {
        let corr_id = request.corr_id;
        let to = stream_id(id, corr_id);
        let Some(state) = cx.sessions.get(id) else { return };
        // The side that opened a stream sends requests, and the other side sends responses. This daemon opens streams
        // to exchange objects with its peers.
        if state.protocol.stream(corr_id).is_some_and(|stream| stream.opened_here) {
            cx.sessions.push_last(id, Frame { payload, ..request });
            return;
        }
        // Only a client's stream is reset for lack of memory, and not if it is a download (`object_of` is Some).
        // The memory for the pieces of a download was granted when they were requested.
        let needs_memory = state.is_client() && self.downloads.object_of(to).is_none();
        if needs_memory && cx.sessions.is_out_of_memory() {
            self.reset_stream(cx, id, corr_id, OUT_OF_MEMORY);
            return;
        }
        // `push_last` queues behind all earlier frames, so that no answer overtakes another.
        let response = Frame::response(&request, PARTIAL, KEEPS_STREAM, payload);
        cx.sessions.push_last(id, response);
        self.downloads.handle_sent(to);
        handle_interim_answer(cx, id, &request);
    }

    /// Closes a stream that the other side has ended, and confirms the END.
    pub(in crate::daemon) fn handle_end(&mut self, cx: &mut Context, id: SessionId, frame: &Frame) {
        if self.close_stream(cx, id, frame.corr_id).is_some() {
            cx.sessions.push(id, Frame::response(frame, 200, ENDS_STREAM, Bytes::new()));
        }
    }

    /// Removes a stream from every table, and ends its requests.
    pub(in crate::daemon) fn close_stream(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        corr_id: u64,
    ) -> Option<Stream<StreamKind>> {
        self.tokens.remove(id, corr_id);
        cx.sessions.end_pending(id, corr_id);
        let mut stream = cx.sessions.remove_stream(id, corr_id)?;
        match &mut stream.kind {
            StreamKind::Subscribe(subscription) => {
                self.subscriptions.topics.remove(stream.tenant, subscription.topics(), (id, corr_id));
            }
            StreamKind::Publish { upload, publisher, .. } => {
                cx.sessions.abandon_upload(id, std::mem::replace(upload, Upload::None));
                // End the requests of messages that still wait for a peer's confirmation. The stream is closed, so the
                // client is never told that they were accepted.
                for request in publisher.accept_unconfirmed() {
                    cx.sessions.end_request(id, request);
                }
            }
            StreamKind::Objects => {
                self.downloads.close(stream_id(id, corr_id));
                self.objects.push(Event::Closed(stream_id(id, corr_id)));
            }
            StreamKind::Values { .. } => cx.values.handle_closed(stream_id(id, corr_id), stream.tenant),
            StreamKind::GossipIn | StreamKind::GossipOut { .. } => {}
        }
        Some(stream)
    }

    /// Ends a stream with a rejection, after the messages and responses that are queued for it. Returns its
    /// protocol, if it was open.
    pub(in crate::daemon) fn reset_stream(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        corr_id: u64,
        refusal: impl Into<Refusal>,
    ) -> Option<AppProto> {
        let stream = self.close_stream(cx, id, corr_id)?;
        cx.sessions.reject_stream(id, corr_id, &stream, refusal.into());
        Some(stream.app)
    }

    /// During the drain, ends a session's subscriptions once all their messages are queued.
    ///
    /// `Subscriptions::end_subscriptions` has listed them in `draining_subscriptions`. Outside a drain, that list is
    /// empty. The rejection `STOPPING` tells the client that the daemon shuts down.
    pub(in crate::daemon) fn finish_subscriptions(&mut self, cx: &mut Context, id: SessionId) {
        // A session is behind while one of its subscriptions has messages that are not queued yet.
        if self.subscriptions.is_behind(id) {
            return;
        }
        let Some(state) = cx.sessions.get_mut(id) else { return };
        for corr_id in std::mem::take(&mut state.draining_subscriptions) {
            self.reset_stream(cx, id, corr_id, STOPPING);
        }
    }

    /// Removes all streams of a session.
    pub(in crate::daemon) fn remove_session(&mut self, cx: &mut Context, id: SessionId) {
        let streams = cx.sessions.get(id).into_iter().flat_map(|state| state.protocol.streams());
        let open: Vec<u64> = streams.map(|(corr_id, _)| corr_id).collect();
        for corr_id in open {
            self.close_stream(cx, id, corr_id);
        }
        self.subscriptions.remove_session(id);
    }
}

/// Updates a stream's pending request after an engine has sent a frame without END.
///
/// - A read counts as answered by the first such frame.
/// - A write of values now waits for the client to continue. `return_turn` records that, because a long write holds a
///   slot of the requests in flight only while it waits for the daemon.
/// - An object's upload is unaffected, because the frame only grants credit for more pieces.
fn handle_interim_answer(cx: &mut Context, id: SessionId, request: &Frame) {
    let Some(kind) = cx.sessions.pending_kind(id, request.corr_id) else { return };
    if kind.rules().access == Access::Read {
        cx.sessions.end_pending(id, request.corr_id);
    } else if request.app == AppProto::VALUES {
        cx.sessions.return_turn(id, request.corr_id);
    }
}
