//! A request between its beginning and its end.
//!
//! Every request begins in [`super::admission::begin_request`], which applies the rules of its kind. It ends in
//! [`super::sessions::SessionTable::end_request`], which releases its quota and records its latency. In between, the
//! [`Request`] is stored with the state that will produce the answer, such as an upload.

use std::time::Duration;

use super::request_kind::RequestKind;

/// A request that has no answer yet. It can't be cloned, so it ends at most once.
#[derive(Debug)]
#[must_use = "pass it to end_request"]
pub(super) struct Request {
    pub(super) kind: RequestKind,
    /// When the request's latest frame was read, on the clock of [`super::Arrival::received_at`]. Latency is measured
    /// from then, so it excludes the time of an upload.
    pub(super) received_at: Duration,
    /// Whether the request holds a *slot*, that is, counts against the limits on requests in flight.
    pub(super) has_slot: bool,
}

/// Whose turn it is in a request of several frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// The client has more to send.
    Client,
    /// The request is complete, and waits for its answer.
    Daemon,
}
