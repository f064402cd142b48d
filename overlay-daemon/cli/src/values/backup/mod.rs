//! `overlay-daemon value backup` and `restore`.
//!
//! A backup is a tar archive, so that contents of any size stream through. Its files are written in this order:
//!
//! | File | Content |
//! | --- | --- |
//! | `objects/b3-HASH` | a large content |
//! | `values.v1.ndjson` | the *index*: a line for each key, as `value fill --lines` reads them |
//! | `backup.json` | the *origin*: the prefix, and since when the mesh had lost no write |
//! | `checksums.b3` | the hashes of the index and the origin, as `b3sum` prints them |
//!
//! Version 0.12 wrote only the first two. It refuses any other file before the index, and ignores what follows that.

mod format;
mod reader;
mod overwrite;
mod save;
mod restore;

pub(super) use restore::restore;
pub(super) use save::backup;
