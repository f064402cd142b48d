//! The queue of events for the object engine, [`crate::objects`].
//!
//! The `Daemon` queues what happens on streams of objects, and its own news, such as a changed configuration.
//! `Daemon::poll_object_events` takes the events for the engine in batches.
//!
//! That engine runs on another thread, and may fall behind. The queue therefore counts its bytes: in total for the
//! memory budget, and by session, so that the caller can close a session that exceeds [`MAX_WAITING_BYTES`].

use std::collections::{BTreeMap, VecDeque};

use overlay_protocol::report::ObjectStats;

use crate::daemon::model::events::SessionId;
use crate::memory::FRAME_BYTES;
use crate::objects::{Event, Peers, StreamId};

/// The most bytes that a session may have in this queue, or in its outbox. A session that respects the flow control
/// windows stays below this limit. A session that exceeds it is closed.
pub(in crate::daemon) const MAX_WAITING_BYTES: u64 = 16 << 20;
/// The maximum number of events that the engine gets at once.
const BATCH_EVENTS: usize = 64;
/// The session number under which the `Daemon`'s own events are counted.
const NO_SESSION: u64 = 0;

#[derive(Debug, Default)]
pub(in crate::daemon) struct ObjectQueue {
    events: VecDeque<Event>,
    bytes: u64,
    bytes_of_session: BTreeMap<u64, u64>,
    /// The last [`Event::Peers`] that was queued.
    peers: Option<Peers>,
    /// The statistics that came with the engine's last commands. The queue only stores them for the `Daemon`.
    pub(in crate::daemon) stats: ObjectStats,
}

impl ObjectQueue {
    /// Queues an event. Returns the total bytes that are now queued for the event's session.
    pub(in crate::daemon) fn push(&mut self, event: Event) -> u64 {
        let (session, cost) = cost(&event);
        self.events.push_back(event);
        self.bytes += cost;
        let session_bytes = self.bytes_of_session.entry(session).or_default();
        *session_bytes += cost;
        *session_bytes
    }

    /// Notifies the engine if the summary of the configured peers has changed. The summary tells the engine, for
    /// example, whether an object needs a second copy at a peer.
    pub(in crate::daemon) fn set_peers(&mut self, peers: Peers) {
        if self.peers != Some(peers) {
            self.peers = Some(peers);
            self.push(Event::Peers(peers));
        }
    }

    /// Takes the next events for the engine. They no longer count in the memory budget or for their sessions.
    pub(in crate::daemon) fn take_batch(&mut self) -> Vec<Event> {
        std::iter::from_fn(|| self.pop()).take(BATCH_EVENTS).collect()
    }

    fn pop(&mut self) -> Option<Event> {
        let event = self.events.pop_front()?;
        let (session, cost) = cost(&event);
        self.bytes -= cost;
        if let Some(session_bytes) = self.bytes_of_session.get_mut(&session) {
            *session_bytes -= cost;
            if *session_bytes == 0 {
                self.bytes_of_session.remove(&session);
            }
        }
        Some(event)
    }

    /// The bytes of all queued events, for the memory budget.
    pub(in crate::daemon) fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// Returns the session that an event is charged to, and the event's size in bytes.
///
/// `FRAME_BYTES`, the overhead of a queued frame, also serves as the overhead of an event.
fn cost(event: &Event) -> (u64, u64) {
    match event {
        Event::Record(stream, payload) => (stream.session, FRAME_BYTES + payload.len() as u64),
        Event::Opened(stream, ..) | Event::Closed(stream) => (stream.session, FRAME_BYTES),
        Event::Named(namings) => (NO_SESSION, FRAME_BYTES + size_of_val(namings.as_slice()) as u64),
        Event::Unnamed(keys) | Event::Superseded(keys) => {
            (NO_SESSION, FRAME_BYTES + size_of_val(keys.as_slice()) as u64)
        }
        Event::Limits(_) | Event::Peers(_) | Event::ValuesLoaded | Event::Drain => (NO_SESSION, FRAME_BYTES),
    }
}

/// The id by which the object and value engines know a stream. `corr_id` identifies the stream within its session.
pub(in crate::daemon) fn stream_id(id: SessionId, corr_id: u64) -> StreamId {
    StreamId { session: id.0, corr_id }
}
