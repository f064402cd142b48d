//! How the tables of daemons become equal, and when a write is confirmed.

mod inbound;
mod feed;
mod outbound;
mod link;
mod peers;
pub(super) mod replica;
pub(super) mod purging;
pub(super) mod admission;
