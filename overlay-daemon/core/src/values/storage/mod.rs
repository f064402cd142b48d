//! A daemon's table: which entry wins, how much fits, and when entries expire.

pub(super) mod horizon;
pub(super) mod notes;
pub(super) mod marks;
pub(super) mod purge;
pub(super) mod capacity;
pub(super) mod report_shares;
pub(super) mod accounting;
pub(super) mod table;
