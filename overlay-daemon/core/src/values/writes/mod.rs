//! How a daemon checks, versions and commits a client's write.

mod stage;
pub(super) mod versioning;
mod storing;
pub(super) mod write_rights;
mod commit;
mod legacy_write;
pub(super) mod writer;
