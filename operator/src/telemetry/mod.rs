//! The operator's own readiness and metrics. The controllers update them, and `runtime` serves them.

pub(crate) mod health;
pub(crate) mod meshes;
pub(crate) mod metrics;
