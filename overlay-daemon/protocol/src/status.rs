//! Rejections: their status codes, and the JSON object that explains them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The status of a rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Status {
    /// 400: an illegal frame or sequence of frames.
    BadRequest,
    /// 401: no valid capability token.
    Unauthorized,
    /// 403: the capability token does not allow this.
    Forbidden,
    /// 404: what the request names does not exist.
    NotFound,
    /// 409: the request rests on something that is no longer true.
    Conflict,
    /// 413: larger than a limit.
    PayloadTooLarge,
    /// 429: above a rate limit or a limit on requests in flight. Retry later.
    QuotaExhausted,
    /// 500: an internal error of the daemon.
    Internal,
    /// 503: the daemon sheds writes, has no memory, or drains. Retry later.
    Unavailable,
}

impl Status {
    /// Every status, by rising code.
    pub const ALL: [Self; 9] = [
        Self::BadRequest,
        Self::Unauthorized,
        Self::Forbidden,
        Self::NotFound,
        Self::Conflict,
        Self::PayloadTooLarge,
        Self::QuotaExhausted,
        Self::Internal,
        Self::Unavailable,
    ];

    /// The number in a frame's `code`.
    #[must_use]
    pub const fn code(self) -> u16 {
        match self {
            Self::BadRequest => 400,
            Self::Unauthorized => 401,
            Self::Forbidden => 403,
            Self::NotFound => 404,
            Self::Conflict => 409,
            Self::PayloadTooLarge => 413,
            Self::QuotaExhausted => 429,
            Self::Internal => 500,
            Self::Unavailable => 503,
        }
    }

    /// The name in [`ErrorBody::code`].
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::BadRequest => "bad_request",
            Self::Unauthorized => "unauthorized",
            Self::Forbidden => "forbidden",
            Self::NotFound => "not_found",
            Self::Conflict => "conflict",
            Self::PayloadTooLarge => "payload_too_large",
            Self::QuotaExhausted => "quota_exhausted",
            Self::Internal => "internal",
            Self::Unavailable => "unavailable",
        }
    }

    /// Whether the same request may succeed later.
    #[must_use]
    pub const fn retryable(self) -> bool {
        matches!(self, Self::QuotaExhausted | Self::Unavailable)
    }

    /// The `reason` of `overlay_rejected_total` that counts it.
    #[must_use]
    pub const fn reason(self) -> Reason {
        match self {
            Self::BadRequest | Self::NotFound | Self::Conflict => Reason::Protocol,
            Self::Unauthorized | Self::Forbidden => Reason::Auth,
            Self::PayloadTooLarge => Reason::Size,
            Self::QuotaExhausted => Reason::Quota,
            Self::Internal | Self::Unavailable => Reason::Degraded,
        }
    }
}

/// Why something was rejected: the `reason` label of `overlay_rejected_total` (C-5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Reason {
    /// A limit on the rate of requests, or on requests in flight.
    Quota,
    /// A deadline passed: handshake, read, write or idle.
    Timeout,
    /// A bounded queue was full.
    Overflow,
    /// The daemon sheds writes, drains, or has an internal error.
    Degraded,
    /// An illegal frame or sequence of frames.
    Protocol,
    /// The capability token is missing or invalid, or does not allow this.
    Auth,
    /// A frame, message or inflated payload above its limit.
    Size,
    /// The TLS handshake failed: version, key exchange or certificate.
    Tls,
    /// A message that came after later ones of its publisher.
    Stale,
}

impl Reason {
    /// Every reason.
    pub const ALL: [Self; 9] = [
        Self::Quota,
        Self::Timeout,
        Self::Overflow,
        Self::Degraded,
        Self::Protocol,
        Self::Auth,
        Self::Size,
        Self::Tls,
        Self::Stale,
    ];

    /// The value of the label.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Quota => "quota",
            Self::Timeout => "timeout",
            Self::Overflow => "overflow",
            Self::Degraded => "degraded",
            Self::Protocol => "protocol",
            Self::Auth => "auth",
            Self::Size => "size",
            Self::Tls => "tls",
            Self::Stale => "stale",
        }
    }
}

/// A rejection, before it is sent on a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The status.
    pub status: Status,
    /// A short text for people, without internals or secrets.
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
        Self { status, message, retry_after_ms: 0 }
    }

    /// A rejection of a request that may be retried after `retry_after_ms`.
    #[must_use]
    pub const fn retry_after(status: Status, message: &'static str, retry_after_ms: u64) -> Self {
        Self { status, message, retry_after_ms }
    }

    /// A 503 that may be retried in half a second.
    #[doc(hidden)]
    pub const fn unavailable(message: &'static str) -> Self {
        Self::retry_after(Status::Unavailable, message, 500)
    }

    /// The payload that explains the rejection, for stream `corr_id`.
    #[must_use]
    pub fn body(&self, corr_id: u64) -> Bytes {
        self.body_with(corr_id, "")
    }

    /// The same with a text after the message.
    #[must_use]
    pub fn body_with(&self, corr_id: u64, detail: &str) -> Bytes {
        let retryable = self.status.retryable();
        let body = ErrorBody {
            code: self.status.name().to_owned(),
            message: [self.message, detail].concat(),
            retryable,
            corr_id: corr_id.to_string(),
            retry_after_ms: retryable.then_some(self.retry_after_ms),
        };
        serde_json::to_vec(&body).map(Bytes::from).unwrap_or_default()
    }
}

/// The payload of a rejection, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorBody {
    /// [`Status::name`].
    pub code: String,
    /// What is wrong, for people.
    pub message: String,
    /// Whether the same request may succeed later.
    pub retryable: bool,
    /// The stream's id, for tracing.
    pub corr_id: String,
    /// Milliseconds to wait before a retry, with 429 and 503.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
}
