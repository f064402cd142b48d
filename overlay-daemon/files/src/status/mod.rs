//! Finds out which followers have applied the present version of a key.
//!
//! Each follower writes a *report* to the mesh. A [`Survey`] watches some keys and all reports, and gives a
//! [`KeyStatus`] for each key. A caller such as `value status` then checks that status against its [`Goal`].
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `key_status` | the result, its verdict and its summary |
//! | `settling` | decides whether reports may still be missing after a data loss |
//! | `tally` | compares reports with values |
//! | `survey` | runs the watch |

mod key_status;
mod settling;
pub(crate) mod tally;
mod survey;

pub use crate::report::{ConfirmationKind, SelectionReport, Targets};
pub use key_status::{FollowerState, FollowerStatus, Goal, KeyStatus, Verdict};
pub use survey::Survey;
