//! How a client answers the reads of its application, and how it writes.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `recent` | The entries last read or written, which override a daemon's older answers |
//! | `client_clock` | Chooses clocks that keep a client's writes in order |
//! | `view` | Everything that one client knows of a tenant's values |
//! | `drafts` | The packed entries of a write |
//! | `write` | One write, through all its attempts |

mod recent;
mod client_clock;
pub(super) mod view;
pub(super) mod drafts;
pub(super) mod write;
