//! Applies the [throttle](crate::admission::throttle) to the messages of publish streams.

use overlay_protocol::frame::Frame;
use overlay_protocol::message::Envelope;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::time::Millis;

use super::uploads::{self, NO_PUBLISH_STREAM};
use crate::admission::throttle::{self, Path, Sender, Throttle, Usages};
use crate::daemon::model::events::SessionId;
use crate::daemon::state::context::Context;
use crate::daemon::state::publisher::Publisher;
use crate::daemon::state::session_state::StreamKind;

/// Checks a message on the stream of `frame`. Returns the path with which to [`charge`] it, unless it is exempt.
pub(in crate::daemon) fn check(
    cx: &mut Context,
    throttle: &Throttle,
    id: SessionId,
    frame: &Frame,
    envelope: &Envelope,
    now: Millis,
) -> Result<Option<Path>, Rejection> {
    let Some(path) = cx.gossip.path(frame.tenant, envelope) else { return Ok(None) };
    let application = *cx.sessions.usage_mut(id).ok_or(NO_PUBLISH_STREAM)?;
    let publisher = uploads::publisher(cx, id, frame.corr_id).ok_or(NO_PUBLISH_STREAM)?;
    let sender = Sender { stream: stream_usage(publisher, path), application };
    if let Err(bottleneck) = throttle.check(envelope.size, &sender, path, now) {
        let rejection = throttle::rejection(bottleneck, envelope.size, publisher.unanswered());
        cx.gossip.count_throttled(bottleneck);
        return Err(rejection);
    }
    Ok(Some(path))
}

/// Adds a published message to the usage of its stream and its application.
pub(super) fn charge(
    cx: &mut Context,
    throttle: &mut Throttle,
    id: SessionId,
    frame: &Frame,
    size: u32,
    path: Path,
    now: Millis,
) {
    let Some(application) = cx.sessions.usage_mut(id).copied() else { return };
    let Some(StreamKind::Publish { publisher, .. }) = cx.sessions.stream_kind_mut(id, frame.corr_id) else { return };
    let mut sender = Sender { stream: stream_usage(publisher, path), application };
    throttle.charge(size, &mut sender, path, now);
    publisher.usage = sender.stream;
    if let Some(usage) = cx.sessions.usage_mut(id) {
        *usage = sender.application;
    }
}

/// A new stream inherits the usage of its publisher and topic, so a flood gains nothing by reconnecting.
fn stream_usage(publisher: &Publisher, path: Path) -> Usages {
    if publisher.has_published() { publisher.usage } else { std::array::from_fn(|_| path.flow_usage) }
}
