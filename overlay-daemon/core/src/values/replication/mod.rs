//! How the tables of daemons become equal, and when a write is confirmed.
//!
//! Each daemon has a table for each tenant, and replicates it over the link to each peer. In each direction, the
//! exchange is:
//!
//! 1. A daemon sends a *comparison*, which has the digests of its table.
//! 2. The peer starts a *change stream* of numbered *records*: first the entries that differ, and then every change.
//!    Whenever it has no more to send, it adds its status, called a *progress*. Entries that the daemon may well have
//!    are first listed in an *offer*, and sent only if it *wants* them.
//! 3. The daemon merges the entries, and acknowledges the records. If a number is missing, it sends a new comparison.
//!
//! A peer's acknowledgement confirms a write. A *flush* sends what is owed to the peers, and a *review*, once in each
//! tick of a second, evaluates whether the links keep up.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `wants` | Answers offers, so that each entry comes from one peer |
//! | `inbound` | The receiving half of a link: lost records and acknowledgements |
//! | `offers` | Lists entries for a peer, and sends those that it wants |
//! | `change_stream` | Sends a peer the entries that differ, and then every change |
//! | `outbound` | The sending half of a link: starts change streams and tracks acknowledgements |
//! | `link` | The exchange with one peer for one tenant |
//! | `peers` | All links of one tenant |
//! | `replica` | A tenant's table together with its links |
//! | `purging` | A replica's part in a purge |
//! | `admission` | Refuses the requests that a replica can't serve correctly now |

mod wants;
mod inbound;
mod offers;
mod change_stream;
mod outbound;
mod link;
mod peers;
pub(super) mod replica;
pub(super) mod purging;
pub(super) mod admission;
