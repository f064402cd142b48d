//! A rejection, before a daemon sends it.

use bytes::Bytes;

use crate::status::{ErrorBody, ErrorReason, Setting, Status};

/// A rejection, before it is sent on a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The status.
    pub status: Status,
    /// What programs decide by.
    pub reason: ErrorReason,
    /// The limit that the request has reached.
    pub setting: Option<Setting>,
    /// A short text for people, without internals or secrets. Sidecars of 0.12 log a cap only if it has `: raise `.
    pub message: &'static str,
    /// Milliseconds to wait before a retry. Sent only with 429 and 503.
    pub retry_after_ms: u64,
}

/// A rejection, and the text after its message.
#[derive(Debug)]
pub struct Refusal(pub Rejection, pub String);

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Self {
        Self(rejection, String::new())
    }
}

impl Rejection {
    /// A rejection of a request that would be rejected again.
    #[must_use]
    pub const fn new(status: Status, message: &'static str) -> Self {
        Self::retry_after(status, message, 0)
    }

    /// A rejection of a request that may be retried after `retry_after_ms`.
    #[must_use]
    pub const fn retry_after(status: Status, message: &'static str, retry_after_ms: u64) -> Self {
        Self { status, reason: ErrorReason::Other, setting: None, message, retry_after_ms }
    }

    /// A 503 that may be retried in half a second.
    #[must_use]
    pub const fn unavailable(message: &'static str) -> Self {
        Self::retry_after(Status::Unavailable, message, 500)
    }

    /// Sets the reason.
    #[must_use]
    pub const fn because(self, reason: ErrorReason) -> Self {
        Self { reason, ..self }
    }

    /// Says that the cap `setting` holds the request back.
    #[must_use]
    pub const fn capped_by(self, setting: Setting) -> Self {
        Self { reason: ErrorReason::CapReached, setting: Some(setting), ..self }
    }

    /// Says that the limit `setting` leaves no room for what the request stores.
    #[must_use]
    pub const fn no_room_in(self, setting: Setting) -> Self {
        Self { reason: ErrorReason::NoRoom, setting: Some(setting), ..self }
    }

    /// The payload that explains the rejection, for stream `corr_id`.
    #[must_use]
    pub fn body(&self, corr_id: u64) -> Bytes {
        self.body_with(corr_id, "")
    }

    /// The same with a text after the message.
    #[must_use]
    pub fn body_with(&self, corr_id: u64, detail: &str) -> Bytes {
        let body = ErrorBody::new(self.status, [self.message, detail].concat(), corr_id, self.retry_after_ms);
        body.with_reason(self.reason, self.setting).encode()
    }
}
