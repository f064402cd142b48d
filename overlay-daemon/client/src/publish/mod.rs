//! How a client repeats messages until the mesh has accepted them.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `message` | a message to publish |
//! | `throttle`, `backlog` | how many messages may wait, and for how long |
//! | `probe`, `topic_queue`, `nonces` | what to send next on one topic |
//! | `publisher` | the task that sends for all topics |

pub(super) mod message;
mod throttle;
pub(super) mod backlog;
mod probe;
pub(super) mod topic_queue;
pub(super) mod nonces;
pub(super) mod publisher;
