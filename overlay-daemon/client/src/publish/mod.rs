//! How a client repeats messages until the mesh has accepted them. This is the shell around
//! [`overlay_protocol::client::publisher`].
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `message` | a message to publish |
//! | `throttle`, `backlog` | how many messages may wait, and for how long |
//! | `waiter`, `nonces` | what a topic's queue needs with each message |
//! | `publisher` | the task that sends for all topics |

pub(super) mod message;
mod throttle;
pub(super) mod backlog;
pub(super) mod waiter;
pub(super) mod nonces;
pub(super) mod publisher;
