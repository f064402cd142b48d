//! How a client answers the reads of its application, and how it writes.
//!
//! A client may change to a daemon that lags behind the previous one. Its application must still see its own writes,
//! and never an older version after a newer one. So all reads and writes pass through the client's [`View`].
//!
//! | Module | Subject |
//! | --- | --- |
//! | `mirroring` | Mirrors the keys that the application uses |
//! | `recent` | The entries last read or written, which override a daemon's older answers |
//! | `client_clock` | Chooses clocks that keep a client's writes in order |
//! | `view` | Everything that one client knows of a tenant's values |
//! | `drafts` | The drafts of one write, packed into one buffer to save memory |
//! | `write` | One write, through all its attempts |

mod mirroring;
mod recent;
mod client_clock;
mod view;
mod drafts;
mod write;

pub use drafts::Drafts;
pub use mirroring::interests::{MAX_WATCHED_KEYS, ReadError, ReaderId};
pub use mirroring::mirror::reading::Reader;
pub use mirroring::mirror::{MOVE_MS, Mirror, StaleSession};
pub use mirroring::selection::{Mode, Step};
pub use mirroring::state::{Answer, Change, State};
pub use view::{MirrorId, View};
pub use write::{Write, WriteId, begin, handle_begun};
