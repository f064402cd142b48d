//! Accounts for the memory that sessions use.
//!
//! Each session has one reservation in the [budget](crate::memory), for its transport, outbox, current batch, uploads
//! and streams. The reservation is recomputed after every change. Reserving never fails, so callers first ask
//! [`SessionTable::has_memory_for`].
//!
//! The methods here do nothing for a session that is gone, because its whole reservation went with it.

use overlay_protocol::frame::Frame;
use overlay_protocol::limits::WRITE_BYTES;
use overlay_protocol::session::Stream;

use super::{Entry, SessionTable, Usage};
use crate::daemon::SessionId;
use crate::daemon::state::session_state::{StreamKind, Upload};
use crate::memory::{MemoryBudget, SESSION_BYTES};

impl SessionTable {
    /// Reserves the whole announced size of an upload, before its chunks arrive.
    pub(in crate::daemon) fn start_upload(&mut self, id: SessionId, size: u32) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.usage.uploads += u64::from(size);
            self.upload_bytes += u64::from(size);
        }
        self.update_memory_usage(id);
    }

    /// Releases the size of an upload that is complete or rejected.
    pub(in crate::daemon) fn finish_upload(&mut self, id: SessionId, size: u32) {
        if let Some(entry) = self.entries.get_mut(&id) {
            let released = entry.usage.uploads.min(size.into());
            entry.usage.uploads -= released;
            self.upload_bytes -= released;
        }
        self.update_memory_usage(id);
    }

    /// Releases the size of an upload that will not be completed, and ends its request.
    pub(in crate::daemon) fn abandon_upload(&mut self, id: SessionId, upload: Upload) {
        if let Upload::Open(upload) = upload {
            self.finish_upload(id, upload.announcement.size);
            self.end_request(id, upload.request);
        }
    }

    /// The bytes that a session's uploads have reserved, and that have not arrived yet.
    pub(in crate::daemon) fn awaited_bytes(&self, id: SessionId) -> u64 {
        let Some(entry) = self.entries.get(&id).filter(|entry| entry.usage.uploads > 0) else { return 0 };
        let received = entry.state.protocol.streams().map(|(_, stream)| match &stream.kind {
            StreamKind::Publish { upload: Upload::Open(upload), .. } => upload.received_bytes() as u64,
            _ => 0,
        });
        entry.usage.uploads.saturating_sub(received.sum())
    }

    /// Opens the stream that the other end has requested with the frame `start`, and reserves its memory.
    pub(in crate::daemon) fn add_stream(&mut self, id: SessionId, start: &Frame, kind: StreamKind) {
        if let Some(entry) = self.entries.get_mut(&id) {
            self.steady_bytes -= entry.steady_bytes();
            entry.usage.streams += kind.memory();
            self.steady_bytes += entry.steady_bytes();
            entry.state.protocol.accept_stream(start, kind);
        }
        self.update_memory_usage(id);
    }

    /// Removes a stream from its session, and releases its memory.
    pub(in crate::daemon) fn remove_stream(&mut self, id: SessionId, corr_id: u64) -> Option<Stream<StreamKind>> {
        let entry = self.entries.get_mut(&id)?;
        let stream = entry.state.protocol.close_stream(corr_id)?;
        // A stream that this daemon has opened did not pass through `add_stream`, and so has no memory to release.
        if !stream.opened_here {
            self.steady_bytes -= entry.steady_bytes();
            entry.usage.streams = entry.usage.streams.saturating_sub(stream.kind.memory());
            self.steady_bytes += entry.steady_bytes();
            entry.update_memory_usage(&mut self.memory);
        }
        Some(stream)
    }

    pub(super) fn update_memory_usage(&mut self, id: SessionId) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.update_memory_usage(&mut self.memory);
        }
    }

    /// Sets the size of the working memory. `others` is the part in use outside sessions, as by messages and read
    /// buffers.
    pub(in crate::daemon) fn set_memory(&mut self, limit: u64, others: u64) {
        self.memory.resize(limit);
        self.other_memory = others;
    }

    /// Whether `bytes` more stay within `percent` of the working memory.
    pub(in crate::daemon) fn has_memory_for(&self, bytes: u64, percent: u8) -> bool {
        self.memory.has_room(self.other_memory, bytes, percent)
    }

    /// Like [`Self::has_memory_for`], without the batches that [prompt clients are about to take](super::recent_batches).
    pub(in crate::daemon) fn has_memory_soon_for(&self, bytes: u64, percent: u8) -> bool {
        self.pressure().has_room(self.other_memory, bytes, percent)
    }

    /// The reservations without the recent batches.
    fn pressure(&self) -> MemoryBudget {
        let mut memory = self.memory;
        memory.release(self.recent_batches.bytes());
        memory
    }

    /// Whether `bytes` more stay within the whole working memory.
    pub(in crate::daemon) fn fits_in_memory(&self, bytes: u64) -> bool {
        self.has_memory_for(bytes, 100)
    }

    /// Whether more than the whole working memory is in use.
    pub(in crate::daemon) fn is_out_of_memory(&self) -> bool {
        !self.fits_in_memory(0)
    }

    /// Whether there is memory for the bytes that a writer encodes at a time. If not, subscriptions and gossip see no
    /// capacity in the outboxes, and writers get smaller batches.
    pub(in crate::daemon) fn has_memory_to_send(&self) -> bool {
        self.fits_in_memory(WRITE_BYTES as u64)
    }

    /// Bytes of the working memory that are in use, inside and outside sessions.
    pub(in crate::daemon) fn memory_used(&self) -> u64 {
        self.memory.reserved() + self.other_memory
    }

    /// Bytes that the sessions and their streams take even while they are idle.
    pub(in crate::daemon) fn steady_bytes(&self) -> u64 {
        self.steady_bytes
    }

    /// Bytes that the memory budget has reserved for sessions.
    #[cfg(test)]
    pub(in crate::daemon) fn reserved(&self) -> u64 {
        self.memory.reserved()
    }

    /// Bytes that are reserved for sessions, without the recent batches.
    pub(in crate::daemon) fn pressing_bytes(&self) -> u64 {
        self.pressure().reserved()
    }

    /// See [`MemoryBudget::spare`].
    pub(in crate::daemon) fn spare_memory(&self, percent: u8) -> u64 {
        self.memory.spare(self.other_memory, percent)
    }

    /// See [`MemoryBudget::socket_allowance`].
    pub(in crate::daemon) fn socket_allowance(&self, percent: u8) -> u64 {
        self.memory.socket_allowance(self.upload_bytes, self.admitted(), percent)
    }

    /// The size of the working memory.
    pub(in crate::daemon) fn memory_limit(&self) -> u64 {
        self.memory.limit()
    }

    /// The percentage of the working memory that is in use, without the recent batches.
    pub(in crate::daemon) fn memory_utilization(&self) -> u8 {
        self.pressure().utilization(self.other_memory)
    }

    /// Bytes of sessions that are about to close. The eviction of idle clients counts these bytes as free already, so
    /// that it closes no more sessions than necessary.
    pub(in crate::daemon) fn closing_memory(&self) -> u64 {
        let closing = |entry: &Entry| entry.closing || entry.state.rejection.is_some();
        self.entries.values().filter(|entry| closing(entry)).map(|entry| entry.usage.reserved).sum()
    }

    /// Bytes of the budget that a session's outbox and current batch take. `Downloads` uses this backlog to pace the
    /// clients that read objects.
    pub(in crate::daemon) fn unsent_bytes(&self, id: SessionId) -> u64 {
        self.entries.get(&id).map_or(0, |entry| entry.outbox.cost() + entry.usage.writing)
    }
}

impl Entry {
    /// The bytes that last while the session is idle. A rejected session does not last.
    pub(super) fn steady_bytes(&self) -> u64 {
        if self.state.rejection.is_some() { 0 } else { SESSION_BYTES + self.usage.transport + self.usage.streams }
    }

    /// Replaces the session's reservation with its current usage.
    pub(super) fn update_memory_usage(&mut self, memory: &mut MemoryBudget) {
        let Usage { transport, writing, uploads, streams, reserved } = &mut self.usage;
        let used = SESSION_BYTES + *transport + self.outbox.cost() + *writing + *uploads + *streams;
        memory.release(*reserved);
        *reserved = used;
        memory.reserve(used);
    }
}
