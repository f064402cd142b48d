//! The time of the mesh, and whether a daemon is current.
//!
//! Readers get a *promise*: a reader either has every write that was accepted more than 10 s ago, or says that it is
//! not current. A daemon can't see the writes that it lacks, so it has to rule out each way of lacking one. `catch_up`
//! and `write_counts` each rule out one way, and `currency` combines all findings.
//!
//! Entries travel from peer to peer. Each daemon also numbers its writes and announces the numbers by gossip, so a
//! daemon can hear of a write before the entry arrives.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `promise` | Asserts that the timers which detect a fault add up to less than the promised 10 s |
//! | `clock` | The time of the mesh, which tolerates a daemon with a wrong clock |
//! | `catch_up` | Detects that a daemon has all entries again, after a start or a partition |
//! | `write_counts` | Detects writes that a daemon has heard of, but not received |
//! | `currency` | Decides whether a daemon is current |

pub(super) mod promise;
pub(super) mod clock;
pub(super) mod catch_up;
pub(super) mod write_counts;
pub(super) mod currency;
