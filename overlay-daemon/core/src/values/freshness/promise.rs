//! Adds up the timers behind the promise that a reader either has every write that was accepted more than 10 s ago, or
//! says that it is not current.
//!
//! For each fault that can hide a write, one constant below sums the timers that run until the reader is told. The
//! build fails if a sum leaves less than [`TRANSIT_MS`] of the 10 s. The sums hold for one fault at a time, and no
//! setting lengthens them. A second fault can hold back the news of the first, and then the 10 s count from the second.

use crate::freshness::FRESH_MS;
use crate::gossip::{MAX_ANNOUNCE_MS, MAX_LAG_MS};
use crate::subscriber::GRACE_MS;
use crate::time::TICK_MS;

/// The promise: a reader that is current has every write that was confirmed this long ago.
pub const CURRENT_MS: u64 = 10_000;
/// The part of it that is left for news to cross the mesh and reach the client.
const TRANSIT_MS: u64 = 1_000;

/// A link lags once its peer has had more entries to send for this long.
pub(crate) const LINK_LAG_MS: u64 = 5_000;
/// After this time already, the daemon tells the mesh that the link has a backlog.
pub(crate) const BACKLOG_MS: u64 = 1_000;
/// A daemon gives up an announced write after this long without a sign that it may still come.
pub(crate) const GIVE_UP_MS: u64 = 5_000;
/// A daemon that has had no tick for this long was paused, and refuses reads until its timers have run.
pub(crate) const PAUSE_MS: u64 = 3 * TICK_MS;

/// A link between daemons is cut or congested. The daemons at its ends get no answers in time, and tell the others.
const CUT_BETWEEN_DAEMONS_MS: u64 = FRESH_MS + MAX_ANNOUNCE_MS;
/// A link between daemons answers pings in time, but the entries of a write that it has announced are late. The daemon
/// stops being current when the link's last answer before the announcement is no longer fresh.
const LATE_ANNOUNCEMENT_MS: u64 = MAX_ANNOUNCE_MS + FRESH_MS;
/// The link to the client is cut or congested. A subscription reports congestion only after a grace period.
const STALE_CLIENT_MS: u64 = FRESH_MS + GRACE_MS;
/// The client's session ends just before its daemon would have noticed a cut, and the client finds no other daemon.
const LOST_SESSION_MS: u64 = FRESH_MS + GRACE_MS;
/// Gossip announces a write whose entries don't arrive. The daemon sees that at its next tick.
const MISSING_WRITE_MS: u64 = MAX_ANNOUNCE_MS + MAX_LAG_MS + TICK_MS;
/// A link carries entries more slowly than they are written.
const LAGGING_LINK_MS: u64 = LINK_LAG_MS + TICK_MS;
/// The daemon's process is paused, and answers a read before its timers have run.
const PAUSED_DAEMON_MS: u64 = PAUSE_MS;

const _: () = {
    assert!(CUT_BETWEEN_DAEMONS_MS + TRANSIT_MS <= CURRENT_MS);
    assert!(LATE_ANNOUNCEMENT_MS + TRANSIT_MS <= CURRENT_MS);
    assert!(STALE_CLIENT_MS + TRANSIT_MS <= CURRENT_MS);
    assert!(LOST_SESSION_MS + TRANSIT_MS <= CURRENT_MS);
    assert!(MISSING_WRITE_MS + TRANSIT_MS <= CURRENT_MS);
    assert!(LAGGING_LINK_MS + TRANSIT_MS <= CURRENT_MS);
    assert!(PAUSED_DAEMON_MS + TRANSIT_MS <= CURRENT_MS);
    // The news of a backlog must arrive before anybody gives up a write that is waiting in it.
    assert!(BACKLOG_MS + TICK_MS + TRANSIT_MS <= GIVE_UP_MS);
};
