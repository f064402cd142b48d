//! Reports on the values of a mesh: the keys and values that its daemons replicate in memory.
//!
//! Values change without any event in Kubernetes, so the operator reads the daemons' `/metrics` regularly. Most
//! reconciliations reuse the last `Answers`, which `ValuePolls` keeps for each OverlayNode.
//!
//! | Module | Role |
//! | --- | --- |
//! | `poll` | asks the daemons, and caches their answers |
//! | `status` | derives `status.values`, and notices a loss |

mod poll;
mod status;

pub(crate) use poll::{Answers, ValuePolls};
pub(crate) use status::{ValueState, state};
