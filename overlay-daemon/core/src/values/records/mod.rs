//! The records that daemons and clients exchange about values.
//!
//! A *record* is the binary payload of a frame. There are three exchanges:
//!
//! - Two daemons compare digests of their tables, send each other the entries that differ, and then every change.
//! - A reader sends a request, and gets *updates*, which carry values and the daemon's standing.
//! - A writer sends its drafts, and then a *commit*, which names their clock. The daemon accepts that clock or offers
//!   another. A retry repeats the clock, so a late attempt can't undo a newer write.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `hop_countdown` | A field of peer records: a mesh-wide flag, such as "some daemon has version 0.3" |
//! | `offer` | A part of peer records: entries without their content, and which of them a daemon wants |
//! | `peer_record` | The records between two daemons |
//! | `standing` | The part of an answer that says how far a reader can trust the daemon |
//! | `client_record` | A client's requests, and the updates for readers |
//! | `write_record` | The frames in which client and daemon agree on a write's clock |

pub(super) mod hop_countdown;
pub(super) mod offer;
pub(super) mod peer_record;
pub(super) mod standing;
pub(super) mod client_record;
pub(super) mod write_record;
