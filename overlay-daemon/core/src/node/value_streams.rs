//! Connects the engine of [`crate::values`] with streams and sessions.

use super::Node;
use super::admission;
use super::events::SessionId;
use super::object_queue::stream_id;
use super::session_state::{ClientRecords, StreamKind};
use crate::control::parse_start;
use crate::frame::{Flags, Frame};
use crate::grant::Grant;
use crate::routine::STOPPING;
use crate::status::{Rejection, Status};
use crate::time::{Millis, Time};
use crate::values::{Caller, ClientVersion, KeyChange, Request};

const NO_REQUEST: Rejection =
    Rejection::new(Status::BadRequest, "the START is no read, watch or write of values, or it has END");
const NO_KEY_CHANGE: Rejection =
    Rejection::new(Status::BadRequest, "a frame of a copy has a position, and up to 250 lines with +KEY or -KEY");

/// To resume may take a walk through the whole table, so it counts as this many frames for the limit of a session.
const RESUME_FRAMES: u32 = 20;

impl Node {
    /// Opens a stream of values. The engine sends all its answers.
    pub(super) fn open_value_stream(
        &mut self,
        id: SessionId,
        start: &Frame,
        grant: &Grant,
        time: Time,
    ) -> Result<(), Rejection> {
        let request: Request =
            parse_start(&start.payload).filter(|_| !start.flags.has(Flags::END)).ok_or(NO_REQUEST)?;
        match request {
            Request::Write { .. } | Request::Commit { .. } | Request::Begin { .. } => {
                admission::admit_write(&self.cx, 0)?
            }
            _ if self.cx.is_draining => return Err(STOPPING),
            _ => {}
        }
        let watched = if let Request::Watch { keys } = &request { keys.len() } else { 0 };
        let kind = StreamKind::Values { request_bytes: start.payload.len(), watched };
        let kind = admission::admit_stream(&self.cx, kind)?;
        let version = match self.cx.sessions.get(id).and_then(|state| state.records.as_ref()) {
            Some(ClientRecords::Current) => ClientVersion::Current,
            _ => ClientVersion::BeforeCommits,
        };
        let caller = Caller { stream: stream_id(id, start.corr_id), grant, version };
        self.cx.values.handle_start(start.tenant, request, caller, time)?;
        self.cx.sessions.add_stream(id, start, kind);
        self.streams.tokens.insert(id, start.corr_id, grant.expiry(), time);
        self.carry_out_value_commands();
        Ok(())
    }

    pub(super) fn handle_value_request(&mut self, id: SessionId, frame: &Frame, time: Time) {
        if self.cx.values.is_copy(stream_id(id, frame.corr_id), frame.tenant) {
            if let Err(rejection) = self.change_copied_keys(id, frame) {
                self.streams.reset_stream(&mut self.cx, id, frame.corr_id, &rejection);
            }
            return self.update_other_memory();
        }
        // The empty frame ends a write of version 0.3, whose entries are stored, so it is too late to refuse that.
        if !frame.payload.is_empty()
            && let Err(rejection) = admission::admit_write(&self.cx, frame.payload.len() as u64)
        {
            self.streams.reset_stream(&mut self.cx, id, frame.corr_id, &rejection);
            return;
        }
        self.cx.values.handle_request(stream_id(id, frame.corr_id), frame.tenant, &frame.payload, time);
        self.update_other_memory();
        self.carry_out_value_commands();
    }

    fn change_copied_keys(&mut self, id: SessionId, frame: &Frame) -> Result<(), Rejection> {
        let change = KeyChange::decode(&frame.payload).ok_or(NO_KEY_CHANGE)?;
        self.cx.sessions.count_useless(id, if change.after.is_some() { RESUME_FRAMES } else { 1 });
        self.cx.values.handle_key_change(stream_id(id, frame.corr_id), frame.tenant, &change)
    }

    pub(super) fn flush_values(&mut self, now: Millis) {
        self.cx.values.flush(&mut self.cx.engine, now, &mut self.cx.sessions);
        self.carry_out_value_commands();
    }

    /// The simulator has no objects, so it says itself that those of all large values are lost.
    #[cfg(test)]
    pub(crate) fn lose_all_contents(&mut self, time: Time) {
        let values: Vec<_> = self.cx.values.large_values().map(|(tenant, entry)| (tenant, entry.clone())).collect();
        for (tenant, entry) in values {
            self.cx.values.handle_lost_content(tenant, &entry, time);
        }
    }

    fn carry_out_value_commands(&mut self) {
        for command in self.cx.values.take_commands() {
            self.streams.handle_command(&mut self.cx, command);
        }
    }
}
