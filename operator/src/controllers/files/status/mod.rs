//! Turns the observations of a link into the status and events.

pub(super) mod pod_state;
mod history;
mod warnings;
mod rollout;
pub(super) mod summary;
mod condition;
mod events;
pub(super) mod pacing;
