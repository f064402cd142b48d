//! Why a client is not current, and how long it waits before it says so. Subscriptions and values share these rules.

use crate::counts::Cause;
use crate::freshness::FRESH_MS;

/// After this many milliseconds without any frame, a client no longer trusts its session, and begins a new one.
pub const SILENCE_MS: u64 = FRESH_MS;
/// For this many milliseconds, a subscription keeps quiet about a doubt that a restart of its daemon may cause.
pub const GRACE_MS: u64 = 1_500;

/// Why a subscription may lack messages that were accepted more than 10 s ago.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// The present cause.
    pub cause: Cause,
    /// Since when it has not been current, in milliseconds since 1970.
    pub since_unix_ms: u64,
}
