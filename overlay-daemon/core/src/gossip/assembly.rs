//! Messages whose chunks are still coming from one link. A chunk can't be verified alone, so the chunks of different
//! links are never put together: a false one spoils only its sender's copy.

use std::sync::Arc;

use bytes::Bytes;

use super::link_id::LinkId;
use crate::frame::CHUNK_BYTES;
use crate::identity::TenantId;
use crate::message::{Envelope, MessageId, Origin};
use crate::record::{CHUNK_PREFIX_BYTES, Chunk, Label};
use crate::time::Millis;

/// Messages that may be incomplete on one link. A further one takes the place of the oldest.
const MAX_OPEN: usize = 16;
/// Without a chunk for so long, a message is asked for again.
pub(super) const STALL_MS: u64 = 300;
/// Without a chunk for so long, it is dropped.
const MAX_STALL_MS: u64 = 10_000;

/// A message on its way into the daemon.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) id: MessageId,
    pub(super) tenant: TenantId,
    /// None for a local publisher.
    pub(super) from: Option<LinkId>,
    /// None unless it comes from a peer that counts.
    pub(super) label: Option<Label>,
    pub(super) origin: Origin,
    pub(super) envelope: Arc<Envelope>,
    pub(super) published_at: Millis,
    pub(super) route: Route,
    /// Its Message or Begin, and then every Chunk. The first one is a Numbered record if it was pushed with a label.
    pub(super) frames: Vec<Bytes>,
}

/// How a message came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// Unasked, as a new message.
    Pushed,
    /// In answer to a request.
    Fetched,
    /// From the log of an older daemon, in its order.
    Read,
}

/// How the first frame of a message came.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) link: LinkId,
    pub(super) tenant: TenantId,
    pub(super) label: Option<Label>,
    pub(super) route: Route,
    pub(super) published_at: Millis,
}

#[derive(Debug)]
struct Assembly {
    /// The frames of chunks that have not come are empty.
    arrival: Arrival,
    progress_at: Millis,
}

/// The incomplete messages of one link, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Assemblies(Vec<Assembly>);

impl Assemblies {
    /// Starts to assemble a message. Returns the one that had to make room.
    pub(super) fn begin(&mut self, mut arrival: Arrival, now: Millis) -> Option<Arrival> {
        self.0.retain(|open| open.arrival.id != arrival.id);
        arrival.frames.resize(1 + arrival.envelope.chunk_count() as usize, Bytes::new());
        self.0.push(Assembly { arrival, progress_at: now });
        (self.0.len() > MAX_OPEN).then(|| self.0.remove(0).arrival)
    }

    /// Adds a chunk. Returns the messages that are complete with it, each with whether its payload has its hash.
    pub(super) fn add(&mut self, tenant: TenantId, chunk: &Chunk, frame: &Bytes, now: Millis) -> Vec<(Arrival, bool)> {
        for Assembly { arrival, progress_at } in &mut self.0 {
            let Envelope { size, hash, .. } = *arrival.envelope;
            let expected = (size as usize).saturating_sub(chunk.index as usize * CHUNK_BYTES).min(CHUNK_BYTES);
            let is_its = arrival.tenant == tenant && hash == chunk.hash && expected == chunk.bytes.len();
            if let Some(slot) =
                arrival.frames.get_mut(1 + chunk.index as usize).filter(|slot| is_its && slot.is_empty())
            {
                (*slot, *progress_at) = (frame.clone(), now);
            }
        }
        let complete = self.0.extract_if(.., |open| !open.arrival.frames.iter().any(Bytes::is_empty));
        let verify = |Assembly { arrival, .. }| {
            let mut hasher = blake3::Hasher::new();
            for chunk in arrival.frames.iter().skip(1) {
                hasher.update(chunk.get(CHUNK_PREFIX_BYTES..).unwrap_or_default());
            }
            let is_valid = *hasher.finalize().as_bytes() == arrival.envelope.hash;
            (arrival, is_valid)
        };
        complete.map(verify).collect()
    }

    /// The messages of which a chunk has just come.
    pub(super) fn advancing(&self, now: Millis) -> impl Iterator<Item = &Arrival> {
        self.0.iter().filter(move |open| now.since(open.progress_at) < STALL_MS).map(|open| &open.arrival)
    }

    /// Takes the messages whose chunks have stopped coming.
    pub(super) fn take_stalled(&mut self, now: Millis) -> Vec<Arrival> {
        self.0.extract_if(.., |open| now.since(open.progress_at) >= MAX_STALL_MS).map(|open| open.arrival).collect()
    }

    /// Bytes that all of them will take.
    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|open| u64::from(open.arrival.envelope.size)).sum()
    }
}
