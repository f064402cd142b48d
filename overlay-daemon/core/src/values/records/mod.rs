//! The records that daemons and clients exchange.

pub(super) mod hop_countdown;
pub(super) mod peer_record;
pub(super) mod standing;
pub(super) mod client_record;
pub(super) mod write_record;
