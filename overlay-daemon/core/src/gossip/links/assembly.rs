//! A large message comes in chunks, and a chunk can't be verified alone. So each link assembles its own copy, and the
//! chunks of different links are never put together. A false chunk then spoils only the copy of its sender.

use std::sync::Arc;

use bytes::Bytes;
use overlay_protocol::counts::Serial;
use overlay_protocol::frame::CHUNK_BYTES;
use overlay_protocol::identity::TenantId;
use overlay_protocol::message::{Envelope, MessageId, Origin};
use overlay_protocol::record::{CHUNK_PREFIX_BYTES, Chunk, Label};
use overlay_protocol::time::Millis;

use super::id::LinkId;

/// The most messages that may be incomplete on one link. A further one evicts the oldest.
const MAX_INCOMPLETE: usize = 16;

/// A message that gets no chunk for this long is dropped.
const MAX_STALL_MS: u64 = 10_000;

/// A message of a tenant. The same id on the stream of another tenant is another message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::gossip) struct MessageKey {
    pub(in crate::gossip) tenant: TenantId,
    pub(in crate::gossip) id: MessageId,
}

/// A message on its way into the daemon. It is not counted yet, and may be incomplete.
#[derive(Debug)]
pub(in crate::gossip) struct Arrival {
    pub(in crate::gossip) id: MessageId,
    pub(in crate::gossip) tenant: TenantId,
    /// None if it comes from a local publisher.
    pub(in crate::gossip) from: Option<LinkId>,
    /// The number that its sender gave it. None if it comes from a local publisher.
    pub(in crate::gossip) label: Option<Label>,
    pub(in crate::gossip) origin: Origin,
    pub(in crate::gossip) envelope: Arc<Envelope>,
    pub(in crate::gossip) published_at: Millis,
    pub(in crate::gossip) route: Route,
    /// Its Message or Begin, and then every Chunk. The first one is a Numbered record if a peer has pushed it.
    pub(in crate::gossip) frames: Vec<Bytes>,
}

impl Arrival {
    pub(in crate::gossip) fn key(&self) -> MessageKey {
        MessageKey { tenant: self.tenant, id: self.id }
    }

    /// The number that its sender gave it. None if it belongs to another tenant, whose numbers are unrelated.
    pub(in crate::gossip) fn serial_in(&self, tenant: TenantId) -> Option<Serial> {
        let label = self.label?;
        (self.tenant == tenant).then_some(label.serial)
    }

    /// Whether its chunks have the hash that its envelope names.
    pub(in crate::gossip) fn has_valid_chunks(&self) -> bool {
        let mut hasher = blake3::Hasher::new();
        for chunk in self.frames.iter().skip(1) {
            hasher.update(chunk.get(CHUNK_PREFIX_BYTES..).unwrap_or_default());
        }
        *hasher.finalize().as_bytes() == self.envelope.hash
    }
}

/// How a message came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::gossip) enum Route {
    /// It came unasked, as a new message.
    Pushed,
    /// It came in answer to a request.
    Fetched,
}

#[derive(Debug)]
struct Assembly {
    /// The frames of the chunks that have not come are empty.
    arrival: Arrival,
    began_at: Millis,
    last_chunk_at: Millis,
}

impl Assembly {
    /// Keeps a chunk, if it belongs to this message and is still missing.
    fn offer(&mut self, tenant: TenantId, chunk: &Chunk, frame: &Bytes, now: Millis) {
        let Envelope { size, hash, .. } = *self.arrival.envelope;
        let index = chunk.index as usize;
        let expected_len = (size as usize).saturating_sub(index * CHUNK_BYTES).min(CHUNK_BYTES);
        if tenant != self.arrival.tenant || chunk.hash != hash || chunk.bytes.len() != expected_len {
            return;
        }
        if let Some(slot) = self.arrival.frames.get_mut(1 + index)
            && slot.is_empty()
        {
            *slot = frame.clone();
            self.last_chunk_at = now;
        }
    }

    fn is_complete(&self) -> bool {
        self.arrival.frames.iter().all(|frame| !frame.is_empty())
    }
}

/// The incomplete messages of one link, the oldest first.
#[derive(Debug, Default)]
pub(in crate::gossip) struct Assemblies(Vec<Assembly>);

impl Assemblies {
    /// Begins to assemble a message.
    pub(in crate::gossip) fn begin(&mut self, mut arrival: Arrival, now: Millis) {
        self.0.retain(|assembly| assembly.arrival.id != arrival.id);
        arrival.frames.resize(1 + arrival.envelope.chunk_count() as usize, Bytes::new());
        self.0.push(Assembly { arrival, began_at: now, last_chunk_at: now });
        if self.0.len() > MAX_INCOMPLETE {
            self.0.remove(0);
        }
    }

    /// Adds a chunk, and takes the messages that it completes. Messages with the same payload share their chunks, so
    /// there may be several. They are not verified yet.
    pub(in crate::gossip) fn add(
        &mut self,
        tenant: TenantId,
        chunk: &Chunk,
        frame: &Bytes,
        now: Millis,
    ) -> Vec<Arrival> {
        for assembly in &mut self.0 {
            assembly.offer(tenant, chunk, frame, now);
        }
        let complete = self.0.extract_if(.., |assembly| assembly.is_complete());
        complete.map(|assembly| assembly.arrival).collect()
    }

    /// Drops the messages whose chunks have stopped coming.
    pub(in crate::gossip) fn drop_stalled(&mut self, now: Millis) {
        self.0.retain(|assembly| now.since(assembly.last_chunk_at) < MAX_STALL_MS);
    }

    pub(in crate::gossip) fn arrivals(&self) -> impl Iterator<Item = &Arrival> {
        self.0.iter().map(|assembly| &assembly.arrival)
    }

    /// The messages of which a chunk has come within the last `max_pause_ms`.
    pub(super) fn advancing(&self, max_pause_ms: u64, now: Millis) -> impl Iterator<Item = &Arrival> {
        let advancing = self.0.iter().filter(move |assembly| now.since(assembly.last_chunk_at) < max_pause_ms);
        advancing.map(|assembly| &assembly.arrival)
    }

    /// When the oldest incomplete message began.
    pub(in crate::gossip) fn oldest_began_at(&self) -> Option<Millis> {
        self.0.first().map(|assembly| assembly.began_at)
    }

    /// The bytes that all of them will take once they are complete.
    pub(in crate::gossip) fn bytes(&self) -> u64 {
        self.0.iter().map(|assembly| u64::from(assembly.arrival.envelope.size)).sum()
    }
}
