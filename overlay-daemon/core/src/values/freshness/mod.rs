//! The time of the mesh, and whether a daemon is current.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `promise` | Asserts that the timers add up to less than the promised 10 s |
//! | `clock` | The time of the mesh, which tolerates a daemon with a wrong clock |
//! | `catch_up` | Detects that a daemon has all entries again, after a start or a partition |
//! | `write_counts` | Detects writes that a daemon has heard of, but not received |
//! | `currency` | Decides whether a daemon is *current*: it has every write older than 10 s |

pub(super) mod promise;
pub(super) mod clock;
pub(super) mod catch_up;
pub(super) mod write_counts;
pub(super) mod currency;
