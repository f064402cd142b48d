//! The versions of keys, and the order in which readers get them.

pub(super) mod targets;
pub(super) mod entry;
pub(super) mod filters;
pub(super) mod store;
pub(super) mod cursor;
pub(super) mod reports;
pub(super) mod wire;
