//! A daemon's table: which entry wins, how much fits, and when entries expire.
//!
//! A *table* holds the values of one *tenant*, a separate set of keys, in memory. An *entry* is one version of a key: a
//! value, or a *tombstone* for a deleted or expired key. The higher version wins, so a tombstone keeps an older value
//! from coming back. `table` is the entry point, and the other modules are its parts. They use these terms:
//!
//! - A *receipt* records that a write request was stored, so that a retry is recognized.
//! - A *cutoff* is left by a write that replaces all keys of a prefix. It deletes older entries that arrive later.
//! - A *source* is a program that has the authoritative data of a prefix. Once the source has written all its keys, the
//!   prefix is *complete*: a key without a value is really absent. A *mark* is the entry that says so.
//! - A *report* is a value in which a pod says which version of a file it has applied. Reports have their own capacity.
//! - A *digest* is a checksum of a part of the table. Two daemons compare digests to find the entries that differ.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `horizon` | The time since which the mesh has lost no write, to tell a deleted key from a lost one |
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
