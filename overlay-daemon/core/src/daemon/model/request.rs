//! What a daemon keeps about a request that it has not answered yet, for its quotas and its latency metrics.
//!
//! Every request begins in [`crate::daemon::limits::admission::begin_request`], which admits or refuses it. It ends in
//! [`crate::daemon::state::sessions::SessionTable::end_request`], which releases its quota and records its latency.
//! In between, the [`Request`] is stored with the state that will produce the answer, such as an upload.
//!
//! A request that is answered at once takes no slot. A request that has to wait takes one, unless its kind is exempt,
//! as a read is.

use std::time::Duration;

use crate::admission::request_kind::RequestKind;

/// The size with which a request is admitted if it has no payload to store.
pub(in crate::daemon) const NO_PAYLOAD: u64 = 0;
/// The answer to a request has the flag END.
pub(in crate::daemon) const ENDS_STREAM: bool = true;
/// The answer to a request leaves its stream open.
pub(in crate::daemon) const KEEPS_STREAM: bool = false;

/// A request that has no answer yet. It can't be cloned, so it ends at most once.
#[derive(Debug)]
#[must_use = "pass it to end_request"]
pub(in crate::daemon) struct Request {
    /// What is requested. The kind decides which limits apply, and under which label the latency is recorded.
    pub(in crate::daemon) kind: RequestKind,
    /// When the request's latest frame was read from the socket. See [`crate::daemon::Arrival::received_at`]. Latency is
    /// measured from then, so it excludes the time of an upload.
    pub(in crate::daemon) received_at: Duration,
    /// Whether the request holds a slot now, which `end_request` must then release.
    pub(in crate::daemon) has_slot: bool,
}

/// Which side acts next in a request of several frames, such as an upload.
///
/// `state/sessions/requests.rs` decides by this whether a long write holds a slot. A few slow uploads must not block
/// all other requests. So after a second or two, a write holds a slot only during the daemon's turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::daemon) enum Turn {
    /// The client has more to send.
    Client,
    /// The request is complete, and waits for its answer.
    Daemon,
}
