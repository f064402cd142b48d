//! The records that a client and its daemon exchange about values.
//!
//! A *record* is the binary payload of a frame. There are two exchanges:
//!
//! - A reader sends a request, and gets *updates*, which carry values and the daemon's standing.
//! - A writer sends its drafts, and then a *commit*, which names their clock. The daemon accepts that clock or offers
//!   another. A retry repeats the clock, so a late attempt can't undo a newer write.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `standing` | The part of an answer that says how far a reader can trust the daemon |
//! | `client_record` | A client's requests, and the updates for readers |
//! | `write_record` | The frames in which client and daemon agree on a write's clock |

pub mod standing;
pub mod client_record;
pub mod write_record;
