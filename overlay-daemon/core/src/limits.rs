//! Limits that both the records on the wire and the configuration depend on. They stand below both, so that neither has to
//! import the other for them.

/// Peers of a daemon, at most. This also bounds the metric label `peer`.
pub const MAX_PEERS: usize = 64;
/// The maximum length of a daemon's name.
pub(crate) const MAX_NAME_BYTES: usize = 63;
