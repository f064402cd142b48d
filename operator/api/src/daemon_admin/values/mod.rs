//! Judges a mesh's key-value store, for its status and for `overlay-operator check`. Performs no I/O.
//!
//! | Module | Content |
//! | --- | --- |
//! | `report` | the state of one daemon's values, from its metrics |
//! | `trouble` | the problems that the reports show, and their remedies |

mod report;
mod trouble;

pub use report::{ValueReport, restored_keys};
pub use trouble::{CONDITION, Trouble, troubles};
