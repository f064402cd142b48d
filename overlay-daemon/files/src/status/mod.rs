//! Finds out which followers have applied the present version of a key.
//!
//! A [`Survey`] watches some keys and all reports, and gives a [`KeyStatus`] for each key. A caller such as the command
//! `value status` then checks that status against its [`Goal`]: a minimum number of followers, and optionally a hash.
//! The result is the *verdict*: applied, refused or pending.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `key_status` | the status of one key, its verdict, and a summary for people |
//! | `settling` | decides whether reports may still be missing after a data loss |
//! | `tally` | compares each report with the present value of its key, and counts the followers in each state |
//! | `survey` | watches the mesh, passes each change to the tally, and says why a status may be wrong |

mod key_status;
mod settling;
pub(crate) mod tally;
mod survey;

pub use crate::report::{ConfirmationKind, SelectionReport, Targets};
pub use key_status::{FollowerState, FollowerStatus, Goal, KeyStatus, Verdict};
pub use survey::Survey;
