//! The time of the mesh, and whether a daemon is current.

pub(super) mod promise;
pub(super) mod clock;
pub(super) mod catch_up;
pub(super) mod write_counts;
pub(super) mod currency;
