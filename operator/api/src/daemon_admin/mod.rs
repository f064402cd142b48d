//! Reads the state of a daemon from its admin port. Controllers and commands share this, so that they judge alike.
//!
//! | Module | Role |
//! | --- | --- |
//! | `admin_client` | gets `/readyz` or `/metrics` |
//! | `daemon_metrics` | parses the text of `/metrics` |
//! | `values` | finds problems of a mesh's key-value store in those metrics |

pub(crate) mod admin_client;
pub(crate) mod daemon_metrics;
pub(crate) mod values;
