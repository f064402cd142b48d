//! When a writer waits for more messages before it asks for its next batch, as Kafka's producer does with `linger.ms`.
//!
//! Each write wakes the client, and for small messages that costs both sides more than the bytes do. So the writer of a
//! busy subscription collects messages for a moment. It never waits while anything is queued.
//!
//! The whole session waits, so its answers and its quiet subscriptions can be that much later too. So can each round of
//! a publisher that sends [`MIN_EVENTS`] or more messages at once, and waits for them to arrive before it sends more.

use std::time::Duration;

use overlay_core::frame::{AppProto, Flags, Frame};
use overlay_core::outbox::OutgoingFrame;

use crate::hub::Batch;

/// How long a writer waits.
pub(super) const LINGER: Duration = Duration::from_millis(2);

/// With fewer events of one subscription in a batch, their publishers may be waiting for them to arrive. Then a wait
/// would collect nothing, and only slow them down.
pub(super) const MIN_EVENTS: usize = 8;

/// A batch of this size fills a TLS record, so a larger one would save little.
const FULL_BATCH_BYTES: usize = 16 * 1024;

/// Whether to wait after sending `batch`, for which the writer was idle for `idle_time`.
pub(super) fn should_linger(batch: &Batch, idle_time: Duration) -> bool {
    if batch.frames.len() < MIN_EVENTS || batch.has_backlog || idle_time >= LINGER {
        return false;
    }
    let frames = || batch.frames.iter().map(|outgoing| &outgoing.frame);
    // A client that gets responses is waiting for them.
    let has_only_events = frames().all(is_event);
    let first_stream = frames().next().map(|frame| frame.corr_id);
    let events_of_first_stream = frames().filter(|frame| Some(frame.corr_id) == first_stream).count();
    let bytes: usize = batch.frames.iter().map(OutgoingFrame::wire_len).sum();
    has_only_events && events_of_first_stream >= MIN_EVENTS && bytes < FULL_BATCH_BYTES
}

fn is_event(frame: &Frame) -> bool {
    frame.app == AppProto::PUBSUB && frame.flags.has(Flags::EVENT)
}
