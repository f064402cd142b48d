//! How a new message spreads along the tree of its origin, and when it is confirmed.
//!
//! | Modules | Question |
//! | --- | --- |
//! | `tree`, `senders`, `quiet`, `eager` | To whom is a message pushed? |
//! | `confirmations`, `acks` | When does a message have a second holder? |
//! | `queued` | Which pushes leave a full outbox again? |

pub(super) mod tree;
mod senders;
pub(super) mod quiet;
pub(super) mod eager;
pub(super) mod confirmations;
pub(super) mod acks;
pub(super) mod queued;
