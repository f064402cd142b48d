//! What has happened on the streams of objects, and waits for [`crate::transfer`].

use std::collections::{BTreeMap, VecDeque};

use super::events::SessionId;
use crate::memory::FRAME_BYTES;
use crate::transfer::{Event, ObjectStats, Peers, StreamId};

/// Bytes of a session that may wait for the engine, or to be sent. Windows keep an honest one below; another is closed.
pub(super) const MAX_WAITING_BYTES: u64 = 16 << 20;
/// Events that the engine gets at once.
const BATCH_EVENTS: usize = 64;

/// What waits for the engine, and what that said last.
#[derive(Debug, Default)]
pub(super) struct ObjectQueue {
    events: VecDeque<Event>,
    bytes: u64,
    bytes_of_session: BTreeMap<u64, u64>,
    peers: Option<Peers>,
    pub(super) stats: ObjectStats,
}

impl ObjectQueue {
    /// Returns the bytes that wait of the event's session.
    pub(super) fn push(&mut self, event: Event) -> u64 {
        let (session, cost) = cost(&event);
        self.events.push_back(event);
        self.bytes += cost;
        *self.bytes_of_session.entry(session).and_modify(|bytes| *bytes += cost).or_insert(cost)
    }

    pub(super) fn set_peers(&mut self, peers: Peers) {
        if self.peers.replace(peers) != Some(peers) {
            self.push(Event::Peers(peers));
        }
    }

    /// The next events for the engine.
    pub(super) fn take_batch(&mut self) -> Vec<Event> {
        std::iter::from_fn(|| self.pop()).take(BATCH_EVENTS).collect()
    }

    fn pop(&mut self) -> Option<Event> {
        let event = self.events.pop_front()?;
        let (session, cost) = cost(&event);
        self.bytes -= cost;
        let left = self.bytes_of_session.remove(&session).map(|bytes| bytes - cost);
        self.bytes_of_session.extend(left.filter(|left| *left > 0).map(|left| (session, left)));
        Some(event)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// The session of an event, and its bytes.
fn cost(event: &Event) -> (u64, u64) {
    match event {
        Event::Record(stream, payload) => (stream.session, FRAME_BYTES + payload.len() as u64),
        Event::Opened(stream, ..) | Event::Closed(stream) => (stream.session, FRAME_BYTES),
        Event::Named(namings) => (0, FRAME_BYTES + size_of_val(namings.as_slice()) as u64),
        Event::Unnamed(keys) | Event::Superseded(keys) => (0, FRAME_BYTES + size_of_val(keys.as_slice()) as u64),
        Event::Limits(_) | Event::Peers(_) | Event::ValuesLoaded | Event::Drain => (0, FRAME_BYTES),
    }
}

pub(super) fn stream_id(id: SessionId, corr_id: u64) -> StreamId {
    StreamId { session: id.0, corr_id }
}
