//! Adds up the timers behind the promise that a reader either has every write that was accepted more than 10 s ago, or
//! says that it is not current.
//!
//! For each fault that can hide a write, one constant below sums the timers that run until the reader is told. The
//! build fails if a sum leaves less than [`TRANSIT_MS`] of the 10 s. The sums hold for one fault at a time, and no
//! setting lengthens them. A second fault can hold back the news of the first, and then the 10 s count from the second.
//!
//! The sums use these timers of other modules:
//!
//! | Timer | Length | Meaning |
//! | --- | --- | --- |
//! | `FRESH_MS` | 7.5 s | A session is fresh, and so trusted, for this long after sending a ping that was answered. |
//! | `MAX_ANNOUNCE_MS` | 0.6 s | Gossip collects changes for at most this long before it announces them. |
//! | `MAX_LAG_MS` | 5 s | A daemon may lack an announced write for this long, and still be current. |
//! | `GRACE_MS` | 1.5 s | A client waits this long before it reports trouble that may be only a daemon's restart. |
//! | `TICK_MS` | 1 s | The interval of the *tick*, at which a daemon does its periodic checks. |

use overlay_protocol::doubt::GRACE_MS;
use overlay_protocol::freshness::FRESH_MS;
use overlay_protocol::time::TICK_MS;
use overlay_protocol::values::model::bounds::CURRENT_MS;

use crate::gossip::{MAX_ANNOUNCE_MS, MAX_LAG_MS};

/// The part of `CURRENT_MS` that is left for news to cross the mesh and reach the client.
const TRANSIT_MS: u64 = 1_000;

/// A link lags once its peer has had more entries to send for this long. The receiving daemon is then not current.
pub(crate) const LINK_LAG_MS: u64 = 5_000;
/// A link has a *backlog* once its peer has had more entries to send for this long, or entries take this much longer
/// than the link's fastest record. The daemon tells the mesh, since a write that others miss may wait in that link.
pub(crate) const BACKLOG_MS: u64 = 1_000;
/// A daemon gives up an announced write as lost after this long without a sign that the write may still come. Such
/// signs include a backlog anywhere in the mesh, and a path to the daemon that has accepted the write.
pub(crate) const GIVE_UP_MS: u64 = 5_000;
/// A daemon that has had no tick for this long was paused, and refuses reads until its timers have run.
pub(crate) const PAUSE_MS: u64 = 3 * TICK_MS;

/// A link between daemons is cut or congested. The daemons at its ends get no answers in time, and tell the others.
const CUT_BETWEEN_DAEMONS_MS: u64 = FRESH_MS + MAX_ANNOUNCE_MS;
/// A link between daemons answers pings in time, but the entries of a write that it has announced are late. The
/// announcement may have been delayed too, and is only known to be newer than the last ping that was answered before
/// it. So the daemon stops being current `FRESH_MS` after that ping.
const LATE_ANNOUNCEMENT_MS: u64 = MAX_ANNOUNCE_MS + FRESH_MS;
/// The session with the client is cut or congested. It stops being fresh, and a subscription reports congestion only
/// after the grace period.
const STALE_CLIENT_MS: u64 = FRESH_MS + GRACE_MS;
/// The client's session ends just before its daemon would have noticed a cut, and the client finds no other daemon.
/// The client stays current for the grace period after the end of its session.
const LOST_SESSION_MS: u64 = FRESH_MS + GRACE_MS;
/// Gossip announces a write whose entries don't arrive. The daemon waits `MAX_LAG_MS` for them, and notices the end
/// of that wait at its next tick.
const MISSING_WRITE_MS: u64 = MAX_ANNOUNCE_MS + MAX_LAG_MS + TICK_MS;
/// A link carries entries more slowly than they are written. The daemon notices the lag at its next tick.
const LAGGING_LINK_MS: u64 = LINK_LAG_MS + TICK_MS;
/// The daemon's process is paused, and answers a read before its timers have run. That can happen only after a
/// pause of at most `PAUSE_MS`, since the daemon refuses the read after a longer one.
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
