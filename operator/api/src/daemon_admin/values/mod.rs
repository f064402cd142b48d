//! Judges a mesh's key-value store, for its status and for `overlay-operator check`. Performs no I/O.
//!
//! | Module | Content |
//! | --- | --- |
//! | `report` | the state of one daemon's values, from its metrics |
//! | `trouble` | the problems that the reports show, and their remedies |

mod report;
mod trouble;

pub(crate) use report::{ValueReport, restored_keys};
pub(crate) use trouble::{CONDITION, Trouble, troubles};
