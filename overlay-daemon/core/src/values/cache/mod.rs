//! A client's copy of the keys that it uses.

pub(super) mod state;
pub(super) mod interests;
pub(super) mod selection;
mod mirror_entries;
pub(super) mod mirror;
