//! A daemon's table: which entry wins, how much fits, and when entries expire.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `horizon` | How far back the mesh's memory is reliable |
//! | `notes` | Receipts and cutoffs: the effects of a request that its entries don't show |
//! | `marks` | Whether a prefix with a source is complete |
//! | `purge` | The agreement among daemons to remove tombstones early |
//! | `capacity` | Whether a write fits, and which tombstones to purge if not |
//! | `report_shares` | Shares the capacity for reports among applications |
//! | `accounting` | Digests, totals and indexes, updated with each entry |
//! | `table` | The values of one tenant at one daemon |

pub(super) mod horizon;
pub(super) mod notes;
pub(super) mod marks;
pub(super) mod purge;
pub(super) mod capacity;
pub(super) mod report_shares;
pub(super) mod accounting;
pub(super) mod table;
