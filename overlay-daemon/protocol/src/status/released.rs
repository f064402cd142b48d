//! The parameter of [`Frame::rejection`](crate::frame::Frame::rejection), which `overlay-client` exposes.

use bytes::Bytes;

use super::body::ErrorBody;
use super::code::Status;

/// A rejection without a reason, as a daemon of 0.12 sends it.
///
/// The library's interface includes its fields, so it can't get more. Daemons use [`crate::rejection::Rejection`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The status.
    pub status: Status,
    /// A short text for people, without internals or secrets.
    pub message: &'static str,
    /// Milliseconds to wait before a retry. Sent only with 429 and 503.
    pub retry_after_ms: u64,
}

impl Rejection {
    /// A rejection of a request that would be rejected again.
    #[must_use]
    pub const fn new(status: Status, message: &'static str) -> Self {
        Self { status, message, retry_after_ms: 0 }
    }

    /// A rejection of a request that may be retried after `retry_after_ms`.
    #[must_use]
    pub const fn retry_after(status: Status, message: &'static str, retry_after_ms: u64) -> Self {
        Self { status, message, retry_after_ms }
    }

    /// The payload that explains the rejection, for stream `corr_id`.
    #[must_use]
    pub fn body(&self, corr_id: u64) -> Bytes {
        self.body_with(corr_id, "")
    }

    /// The same with a text after the message.
    #[must_use]
    pub fn body_with(&self, corr_id: u64, detail: &str) -> Bytes {
        ErrorBody::new(self.status, [self.message, detail].concat(), corr_id, self.retry_after_ms).encode()
    }
}
