//! Moves the pieces of objects between peers.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `receive` | Fetches an object, from its first piece to its last |
//! | `send` | Queues the pieces that peers request, and limits their rate |

pub(super) mod receive;
pub(super) mod send;
