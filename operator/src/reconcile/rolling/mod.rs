//! Changes to running daemons: which pod is stopped when, and whether the daemons run what was written for them.
//!
//! Restarts, upgrades, rotations and scaling all ask `gate` before they stop a daemon.

pub(super) mod survey;
mod keepers;
mod gate;
pub(super) mod loss;
pub(super) mod scale;
pub(super) mod growth;
pub(super) mod restart;
pub(super) mod upgrade;
pub(super) mod earlier_daemons;
pub(super) mod rollout;

pub(super) use gate::Notes;
