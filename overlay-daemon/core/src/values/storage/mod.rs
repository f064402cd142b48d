//! A daemon's table: which entry wins, how much fits, and when entries expire.
//!
//! A *table* holds the values of one tenant in memory. The higher version wins, so a tombstone keeps an older value
//! from coming back. `table` is the entry point, and the other modules are its parts. They use these terms:
//!
//! - A *note* records an effect of a write request that its entries don't show. Cutoffs are notes, and so are
//!   *receipts*, by which a retry is recognized.
//! - The *limits* bind the writes of clients. Entries from peers are accepted already, so only the *hard cap* of twice
//!   the limits binds them.
//! - A *digest* is a checksum of one *bucket*, a part of the table. Two daemons compare digests to find the entries
//!   that differ.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `notes` | Receipts and cutoffs: the effects of a request that its entries don't show |
//! | `purge` | The agreement among daemons to remove tombstones early |
//! | `capacity` | Whether a write fits, and which tombstones to purge if not |
//! | `report_shares` | Shares the capacity for reports among applications |
//! | `default_expiries` | Finds the values that end although nobody has chosen their lifetime, and makes their keys unknown |
//! | `accounting` | Digests, totals and indexes, updated with each entry |
//! | `table` | The values of one tenant at one daemon |

pub(super) mod notes;
pub(super) mod purge;
pub(super) mod capacity;
pub(super) mod report_shares;
mod default_expiries;
pub(super) mod accounting;
pub(super) mod table;
