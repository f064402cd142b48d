//! The records that daemons exchange about values. Those of clients are in `overlay-protocol`.
//!
//! Two daemons compare digests of their tables, send each other the entries that differ, and then every change.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `hop_countdown` | A field of peer records: a mesh-wide flag, such as "writes are queued at some link" |
//! | `offer` | A part of peer records: entries without their content, and which of them a daemon wants |
//! | `peer_record` | The records between two daemons |

pub(super) mod hop_countdown;
pub(super) mod offer;
pub(super) mod peer_record;
