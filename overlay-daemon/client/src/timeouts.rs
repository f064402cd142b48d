//! How long a client waits for its daemon.

use std::time::Duration;

use overlay_protocol::client::publisher;
use overlay_protocol::freshness::{EARLY_PING_MS, PING_MS};

/// From HELLO to its answer. Connecting and TLS each have the same time before that.
pub(crate) const HELLO: Duration = Duration::from_secs(5);
/// From any other request to its answer.
pub(crate) const ANSWER: Duration = Duration::from_secs(10);
/// To tell the daemon that the session ends. Failing has no consequence.
pub(crate) const CLOSE: Duration = Duration::from_secs(2);
/// Without a frame from the daemon for this long, the client sends a ping. A session that is kept fresh counts from its
/// last ping instead.
pub(crate) const PING_AFTER: Duration = Duration::from_millis(PING_MS);
/// From this time after its last ping, a session that is kept fresh pings as soon as anything arrives.
pub(crate) const EARLY_PING_AFTER: Duration = Duration::from_millis(EARLY_PING_MS);
/// Without a frame from the daemon for this long, the session has failed.
pub(crate) const IDLE: Duration = Duration::from_secs(15);
/// A daemon that owes an answer, and neither sends nor reads anything for this long, has failed.
pub(crate) const SILENCE: Duration = publisher::SILENCE;
/// The longest wait for the answer to a write of values whose last bytes are still leaving.
pub(crate) const SLOW_WRITE: Duration = Duration::from_secs(30);
/// How long a reader of values waits for its daemon before it tries another. Each further attempt waits twice as long.
pub(crate) const FIRST_READ: Duration = Duration::from_millis(1_500);
/// How long a request for an object waits for the answer to its START in a session from the pool, before it opens a new one.
/// The daemon may have fallen silent meanwhile.
pub(crate) const KEPT_SESSION: Duration = FIRST_READ;
/// From publishing a message to its acceptance, unless the client is configured otherwise.
pub(crate) const PUBLISH: Duration = Duration::from_secs(10);
/// Longest such time.
pub(crate) const MAX_PUBLISH: Duration = Duration::from_secs(86_400);
/// For how long a request for an object is repeated, unless the client is configured otherwise.
pub(crate) const OBJECT: Duration = Duration::from_secs(30);
/// Without a message for this long, a publisher closes its session.
pub(crate) const UNUSED: Duration = Duration::from_secs(60);
/// How long a new subscription looks for another daemon, if its first one is still starting.
pub(crate) const STARTED_DAEMON: Duration = Duration::from_secs(2);
/// Between two attempts of a subscription to leave a daemon that is silent or has no peers.
pub(crate) const MOVE_INTERVAL: Duration = Duration::from_secs(5);

/// A lifetime as it is sent. It is rounded up, so that nothing expires early.
pub(crate) fn lifetime_ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
