//! The records that daemons and clients exchange.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `hop_countdown` | Tells the whole mesh that a condition holds at some daemon |
//! | `peer_record` | The records between two daemons |
//! | `standing` | The part of an answer that says how far a reader can trust the daemon |
//! | `client_record` | A client's requests, and the updates for readers |
//! | `write_record` | The frames in which client and daemon agree on a write's clock |

pub(super) mod hop_countdown;
pub(super) mod peer_record;
pub(super) mod standing;
pub(super) mod client_record;
pub(super) mod write_record;
