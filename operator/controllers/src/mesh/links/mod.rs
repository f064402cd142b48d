//! Reports lasting trouble between the daemons of a mesh. Performs no I/O.
//!
//! A daemon stays ready in a partition, so the pods don't show such trouble. It is read from the metrics of each poll.
//!
//! | Module | Role |
//! | --- | --- |
//! | `snapshot` | the answers of one poll, and which peers each daemon misses |
//! | `trouble` | the kinds of trouble, and their findings |
//! | `history` | tells lasting trouble from that of a restart, and decides what the status says |

mod snapshot;
mod trouble;
mod history;

pub(super) use history::{LinkHistory, Verdicts};
pub(super) use snapshot::{LinkReport, Snapshot};
pub(super) use trouble::LinkTrouble;

#[cfg(test)]
mod tests;
