//! The three control loops, and the reads and writes that they share.

pub(crate) mod problem;
pub(crate) mod watch;
pub(crate) mod dereference;
pub(crate) mod capabilities;
pub(crate) mod diff;
pub(crate) mod events;
pub(crate) mod apply;
pub(crate) mod installation;
pub(crate) mod signer;
pub(crate) mod files;
pub(crate) mod mesh;
