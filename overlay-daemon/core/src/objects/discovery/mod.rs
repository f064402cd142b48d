//! Asks the mesh about objects. No daemon has an index of them.
//!
//! | Module | Asks | Learns |
//! | --- | --- | --- |
//! | `search` | the daemons within some hops, about one object | the way to the nearest copy |
//! | `census` | every daemon, about one object | how many say yes, and whether all have answered |
//! | `bulk_census` | every daemon, about a list of objects | which of them no daemon has |

pub(super) mod search;
pub(super) mod census;
pub(super) mod bulk_census;
