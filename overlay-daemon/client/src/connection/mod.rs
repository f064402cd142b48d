//! How a client reaches a daemon, and speaks OAP/1 with it.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `caps` | the caps that sessions reach, for the sidecar's log |
//! | `send_queue`, `session` | one session, over any byte stream |
//! | `pool` | the sessions that wait for the next request |
//! | `attempts`, `tunnel`, `endpoint` | connecting to a daemon, directly or through a sidecar |

pub(super) mod caps;
pub(crate) mod send_queue;
pub(super) mod session;
pub(super) mod pool;
pub(super) mod attempts;
pub(super) mod tunnel;
pub(super) mod endpoint;
