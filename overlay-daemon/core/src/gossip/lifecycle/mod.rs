//! What follows when links fail, and when this daemon stops.
//!
//! | Modules | Question |
//! | --- | --- |
//! | `liveness` | Has a link failed without being closed? |
//! | `review` | Is this daemon current? |
//! | `handover` | May it stop, since its peers have all its messages? |

pub(super) mod liveness;
pub(super) mod review;
pub(super) mod handover;
