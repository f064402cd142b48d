//! How a daemon checks, versions and commits a client's write.
//!
//! Each write has a stream of its own, and `../client/` has the other side of this exchange:
//!
//! 1. The client opens the stream with a START frame, and sends drafts. The daemon checks them against the token, and
//!    *stages* them in memory.
//! 2. The client sends a *commit*, which names a clock. The daemon takes that clock, or offers another one, with which
//!    the client commits again.
//! 3. The daemon stores all drafts or none, and sends its last answer once a peer has them too.
//!
//! A write may first have to wait for a purge.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `stage` | Collects a write's drafts, and works out what storing them would change |
//! | `versioning` | Chooses a version, so that a retry never undoes a later write |
//! | `storing` | Stores a write as a whole or not at all |
//! | `write_rights` | Checks each entry against the client's token |
//! | `commit` | Stores a committed write, or starts the purge that must come first |
//! | `writer` | The stream of one write, from its START to its last answer |

mod stage;
pub(super) mod versioning;
mod storing;
pub(super) mod write_rights;
mod commit;
pub(super) mod writer;
