//! The sessions with other daemons.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `peer_health`, `gossip_streams` | whether messages can be exchanged with a peer, and if not, why |
//! | `replacements` | when a session ends that a newer one replaces |
//! | `placement`, `peer_names`, `peering` | which sessions are with peers, and which of these may hold a second copy |
//! | `transfer_sessions` | the second session with a peer, for objects |

pub(super) mod peer_health;
mod gossip_streams;
mod replacements;
mod placement;
mod peer_names;
pub(super) mod peering;
pub(super) mod transfer_sessions;
