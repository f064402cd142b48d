//! How a daemon checks, versions and commits a client's write.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `stage` | Collects a write's drafts, and plans their effect |
//! | `versioning` | Chooses a version, so that a retry never undoes a later write |
//! | `storing` | Stores a write as a whole or not at all |
//! | `write_rights` | Checks each entry against the client's token |
//! | `commit` | Stores a committed write, or starts the purge that must come first |
//! | `legacy_write` | The write protocol of version 0.3 |
//! | `writer` | The stream of one write, from its START to its last answer |

mod stage;
pub(super) mod versioning;
mod storing;
pub(super) mod write_rights;
mod commit;
mod legacy_write;
pub(super) mod writer;
