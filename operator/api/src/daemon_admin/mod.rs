//! Reads the state of a daemon from its admin port. Controllers and commands share this, so that they judge alike.
//!
//! | Module | Role |
//! | --- | --- |
//! | `admin_client` | gets `/readyz` or `/metrics` |
//! | `daemon_metrics` | parses the text of `/metrics` |
//! | `values` | finds problems of a mesh's key-value store in those metrics |

pub mod admin_client;
pub mod daemon_metrics;
pub mod values;
