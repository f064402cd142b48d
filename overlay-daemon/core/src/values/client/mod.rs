//! How a client answers the reads of its application, and how it writes.

mod recent;
mod client_clock;
pub(super) mod view;
pub(super) mod drafts;
pub(super) mod write;
