//! How long certificates and tokens are valid, and when they are renewed.

use std::time::{Duration, SystemTime};

/// Lifetime of a daemon's certificate.
pub const LEAF_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Lifetime of a daemon's token.
pub const TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Lifetime of a CA.
pub const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// When to renew a certificate or token that is valid from `not_before` to `not_after`: after a third of its
/// lifetime. Renewal can then fail for the other two thirds before anything expires.
#[must_use]
pub fn renew_at(not_before: SystemTime, not_after: SystemTime) -> SystemTime {
    not_before + not_after.duration_since(not_before).unwrap_or_default() / 3
}

/// The lifetime of the credentials in one Secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    /// In whole seconds, like the times in certificates and tokens.
    length: Duration,
    latest_expiry: Option<SystemTime>,
}

impl Lifetime {
    /// For credentials that reach their users without anybody's help.
    pub const DEFAULT: Self = Self { length: LEAF_LIFETIME, latest_expiry: None };

    /// Credentials last for `length`, but not beyond `latest_expiry`.
    #[must_use]
    pub fn bounded(length: Duration, latest_expiry: SystemTime) -> Self {
        Self { length: Duration::from_secs(length.as_secs()), latest_expiry: Some(latest_expiry) }
    }

    /// When a credential expires. After the bound, it is issued as already expired.
    #[must_use]
    pub fn expiry(self, issued_at: SystemTime) -> SystemTime {
        let unbounded = issued_at + self.length;
        self.latest_expiry.map_or(unbounded, |latest| latest.clamp(issued_at, unbounded))
    }

    /// When a credential is renewed. The bound doesn't bring that forward, since the next one would last no longer.
    #[must_use]
    pub fn renewal(self, issued_at: SystemTime) -> SystemTime {
        renew_at(issued_at, issued_at + self.length)
    }
}
