//! Reads the state of a daemon from its admin port.

pub(crate) mod admin_client;
pub(crate) mod daemon_metrics;
pub(crate) mod values;
