//! Keeps the daemon pods of an OverlayNode as its spec describes them.

pub(crate) mod context;
mod validate;
mod trust;
mod daemons;
pub(crate) mod rolling;
pub(crate) mod values;
pub(crate) mod diagnose;
mod sidecars;
pub(crate) mod status;
pub(crate) mod steps;
