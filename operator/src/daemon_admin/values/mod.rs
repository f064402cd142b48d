//! What daemons say about their values, and what an administrator has to know of that. The status of a mesh and
//! `overlay-operator check` both use it. Performs no I/O.

mod report;
mod trouble;

pub(crate) use report::{ValueReport, restored_keys};
pub(crate) use trouble::{CONDITION, Trouble, troubles};
