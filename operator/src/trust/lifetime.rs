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
