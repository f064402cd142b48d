//! How the tables of daemons become equal, and when a write is confirmed.
//!
//! Each daemon has a *table* with all *entries* of a tenant. An entry is one version of one key: a value, or a
//! *tombstone* for a deleted key. A *link* replicates one table with one peer. In each direction, the exchange is:
//!
//! 1. A daemon sends a *comparison*, which has the digests of its table.
//! 2. The peer starts a *feed* of numbered *records*: first the entries that differ, and then every change.
//! 3. The daemon merges the entries, and acknowledges the records. If a number is missing, it sends a new comparison.
//!
//! A write is *confirmed* once a peer has acknowledged it, and so holds a second copy. A *purge* removes tombstones
//! early to make room, after all daemons have agreed on that.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `inbound` | The receiving half of a link: lost records and acknowledgements |
//! | `feed` | Sends a peer the entries that differ, and then every change |
//! | `outbound` | The sending half of a link: starts feeds and tracks acknowledgements |
//! | `link` | The exchange with one peer for one tenant |
//! | `peers` | All links of one tenant |
//! | `replica` | A tenant's table together with its links |
//! | `purging` | A replica's part in a purge |
//! | `admission` | Refuses the requests that a replica can't serve correctly now |

mod inbound;
mod feed;
mod outbound;
mod link;
mod peers;
pub(super) mod replica;
pub(super) mod purging;
pub(super) mod admission;
