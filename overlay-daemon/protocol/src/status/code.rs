//! The status codes of rejections, and the labels by which metrics count them.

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

    /// The name in [`ErrorBody::code`](super::ErrorBody::code).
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
