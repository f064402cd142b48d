//! The state that all later layers work on.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `session_limits`, `publisher`, `session_state` | the state of one session and its streams |
//! | `sessions` | outboxes, and the accounting of memory and quotas |
//! | `context` | all sessions, with the configuration and the gossip and value engines |

mod session_limits;
pub(super) mod publisher;
pub(super) mod session_state;
pub(super) mod sessions;
pub(super) mod context;
