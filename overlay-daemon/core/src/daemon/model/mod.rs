//! The types that all later layers share.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `peer_problem` | why messages can't be exchanged with a peer |
//! | `request`, `start_request` | a request, and what it asks for |
//! | `events` | the inputs and outputs of the `Daemon` |

pub(super) mod peer_problem;
pub(super) mod request;
pub(super) mod start_request;
pub(super) mod events;
