//! Finds out which followers have applied the present version of a key.
//!
//! A *follower* is a process that writes the value of a key to files. A *version* is one state of those files, named by
//! its hash. Each follower writes a *report* to the mesh, which says whether it has applied or refused a version.
//!
//! A [`Survey`] watches some keys and all reports, and gives a [`KeyStatus`] for each key. A caller such as the command
//! `value status` then checks that status against its [`Goal`]: a minimum number of followers, and optionally a hash.
//! The result is the *verdict*: applied, refused or pending.
//!
//! Reports are values too, so the mesh loses them when it loses its data. If the first of ten followers then reports
//! again, all known followers have applied the version. So the verdict is not "applied" until the reports have
//! *settled*, which means that the other followers have had time to report.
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

// Parts of a report that callers get with a follower's status: how the program has confirmed a version, and what the
// follower knows of *targets*, the values in which the operator tells followers which version to use.
pub use crate::report::{ConfirmationKind, SelectionReport, Targets};
pub use key_status::{FollowerState, FollowerStatus, Goal, KeyStatus, Verdict};
pub use survey::Survey;
