//! The values of a mesh in its status. They change without any event in Kubernetes, so the daemons are asked regularly.

mod poll;
mod status;

pub(crate) use poll::{Answers, ValuePolls};
pub(crate) use status::{ValueState, state};
