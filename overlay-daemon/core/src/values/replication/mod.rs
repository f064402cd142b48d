//! How the tables of daemons become equal, and when a write is confirmed.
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
