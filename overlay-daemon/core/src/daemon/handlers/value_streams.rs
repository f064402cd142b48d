//! Connects streams to the value engine, [`crate::values`].
//!
//! The `Daemon` applies quotas and the memory budget, and the engine produces the answers. A read or a watch consists of
//! its START alone. On two kinds of streams, the client sends further frames:
//!
//! - A *write* sends batches of entries, and then a commit, at which all of them are stored together.
//! - A *copy* keeps values up to date in the client's memory. Each frame adds keys to the copy or removes keys.

use overlay_protocol::frame::Frame;
use overlay_protocol::grant::Grant;
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::Status;
use overlay_protocol::time::{Millis, Time};
use overlay_protocol::values::{BatchContents, ClientVersion, KeyChange, Request};

use crate::admission::request_kind::RequestKind;
use crate::daemon::Daemon;
use crate::daemon::limits::admission;
use crate::daemon::model::events::{Arrival, SessionId};
use crate::daemon::model::request::{NO_PAYLOAD, Turn};
use crate::daemon::state::session_state::StreamKind;
use crate::daemon::streams::object_queue::stream_id;
use crate::routine::STOPPING;
use crate::values::Caller;

const NO_KEY_CHANGE: Rejection =
    Rejection::new(Status::BadRequest, "a frame of a copy has a position, and up to 250 lines with +KEY or -KEY");

/// Resuming a copy may scan the whole table, so it counts as this many [useless frames](overlay_protocol::flood). A session that
/// exceeds its rate of such frames is paused, and finally closed.
const RESUME_FRAMES: u32 = 20;

impl Daemon {
    /// Opens a stream of values. The engine sends all its answers. Returns which side acts next.
    pub(super) fn open_value_stream(
        &mut self,
        id: SessionId,
        start: &Frame,
        request: Request,
        grant: &Grant,
        time: Time,
    ) -> Result<Turn, Refusal> {
        // The answer to a read is queued at once. So when memory is short, a client must first read earlier answers.
        if matches!(request, Request::Read { .. }) {
            admission::admit_answer(&self.cx, id)?;
        }
        let is_write = matches!(request, Request::Commit { .. });
        // The size of the request and the number of watched keys give an estimate of the stream's memory.
        let watched = if let Request::Watch { keys } = &request { keys.len() } else { 0 };
        let kind = StreamKind::Values { request_bytes: start.payload.len(), watched };
        let kind = admission::admit_stream(&self.cx, kind)?;
        let version = self.cx.sessions.get(id).map_or(ClientVersion::Unnamed, |state| state.version);
        let caller = Caller { stream: stream_id(id, start.corr_id), grant, version };
        self.cx.values.handle_start(start.tenant, request, caller, time)?;
        self.cx.sessions.add_stream(id, start, kind);
        self.streams.tokens.insert(id, start.corr_id, grant.expiry(), time);
        Ok(if is_write { Turn::Client } else { Turn::Daemon })
    }

    /// Handles a frame after the START of a copy or a write.
    pub(super) fn handle_value_request(&mut self, id: SessionId, frame: &Frame, arrival: Arrival) {
        let result = if self.cx.values.is_copy(stream_id(id, frame.corr_id), frame.tenant) {
            self.change_copied_keys(id, frame, arrival)
        } else {
            self.continue_write(id, frame, arrival).map_err(Refusal::from)
        };
        if let Err(refusal) = result {
            self.streams.reset_stream(&mut self.cx, id, frame.corr_id, refusal);
        }
        // The frame may have changed how much memory the values take, and so how much is left for sessions.
        self.update_other_memory();
        self.carry_out_value_commands();
    }

    /// Admits the next frame of a write, and passes it to the engine.
    fn continue_write(&mut self, id: SessionId, frame: &Frame, arrival: Arrival) -> Result<(), Rejection> {
        if self.cx.is_draining {
            return Err(STOPPING);
        }

        // The rules for admission depend on the batch: for example, deletions are allowed while memory is short.
        // `contents` is None if the frame is no batch.
        let contents = BatchContents::of(&frame.payload);
        // A START names no keys, so a write is *unclassified* at first, and was admitted under the mildest rules. Its
        // next frame completes the admission, even if that frame is no batch.
        let is_unclassified = self.cx.sessions.pending_kind(id, frame.corr_id) == Some(RequestKind::UnclassifiedWrite);
        if contents.is_some() || is_unclassified {
            let kind = match contents {
                Some(BatchContents::Reports) => RequestKind::Report,
                Some(BatchContents::Deletions) => RequestKind::ValueDelete,
                Some(BatchContents::Values) | None => RequestKind::ValueWrite,
            };
            admission::admit_batch(&mut self.cx, id, frame.corr_id, kind, frame.payload.len() as u64)?;
        }
        // A frame that is no batch closes the write, or is malformed. The engine answers both.
        let turn = if contents.is_some() { Turn::Client } else { Turn::Daemon };
        self.cx.sessions.continue_pending(id, frame.corr_id, turn, arrival.received_at);
        self.cx.values.handle_request(stream_id(id, frame.corr_id), frame.tenant, &frame.payload, arrival.time);
        Ok(())
    }

    /// Adds keys to a copy or removes keys. Only additions count as a request, since they read values.
    fn change_copied_keys(&mut self, id: SessionId, frame: &Frame, arrival: Arrival) -> Result<(), Refusal> {
        let change = KeyChange::decode(&frame.payload).ok_or(NO_KEY_CHANGE)?;
        // Every change counts as a useless frame, which limits the rate of changes. A change with a position in `after`
        // resumes an earlier copy: the client wants only what has changed since that position.
        self.cx.sessions.count_useless(id, if change.after.is_some() { RESUME_FRAMES } else { 1 });
        if change.adds_keys() {
            let request = admission::begin_request(&mut self.cx, id, RequestKind::KeyLoad, NO_PAYLOAD, arrival)?;
            self.cx.sessions.add_pending(id, frame.corr_id, request, Turn::Daemon);
        }
        self.cx.values.handle_key_change(stream_id(id, frame.corr_id), frame.tenant, &change)
    }

    /// Lets the engine queue its pending output for peers and clients. The engine collects that output, so that it
    /// leaves in few frames. The `Daemon` calls this before it sends frames, and before a pong that must follow updates.
    pub(in crate::daemon) fn flush_values(&mut self, now: Millis) {
        self.cx.values.flush(&mut self.cx.gossip, now, &mut self.cx.sessions);
        self.carry_out_value_commands();
    }

    /// Treats the object of every large value as lost. The simulator needs this, because it runs no object engine.
    #[cfg(test)]
    pub(crate) fn lose_all_contents(&mut self, time: Time) {
        let values: Vec<_> = self.cx.values.large_values().map(|(tenant, entry)| (tenant, entry.clone())).collect();
        for (tenant, entry) in values {
            self.cx.values.handle_lost_content(tenant, &entry, time);
        }
    }

    /// Overrides the limits of the configuration. The simulator needs this, because it can't run for 30 days.
    #[cfg(test)]
    pub(crate) fn set_value_limits(&mut self, limits: overlay_protocol::config::ValueLimits) {
        self.cx.values.handle_limits(limits);
    }

    /// Does what the engine has asked for since the last call: sends its answers, and finishes or rejects streams.
    pub(super) fn carry_out_value_commands(&mut self) {
        for command in self.cx.values.take_commands() {
            self.streams.handle_command(&mut self.cx, command);
        }
    }
}
