//! The state that all later layers work on.
//!
//! | Modules | Question |
//! | --- | --- |
//! | `outboxes` | Where does the engine send its records? |
//! | `peers`, `placement` | Which peers count as missing, and which may confirm? |
//! | `seen_ids` | Which messages have been here? |
//! | `log` | Which messages are kept for subscriptions and peers? |
//! | `announce_timer` | When is the next announcement due? |
//! | `context` | What do all layers share? |

pub(super) mod outboxes;
pub(super) mod peers;
pub(super) mod placement;
mod seen_ids;
pub(super) mod log;
pub(super) mod announce_timer;
pub(super) mod context;
