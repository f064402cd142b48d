//! The operator's own readiness and metrics. The controllers update them, and [`crate::runtime`] serves them.
//!
//! | Module | Content |
//! | --- | --- |
//! | `health` | whether the operator is ready, for `/readyz` |
//! | `meshes` | the status of each OverlayNode as metrics |
//! | `metrics` | all metrics, for `/metrics` |

pub(crate) mod health;
pub(crate) mod meshes;
pub(crate) mod metrics;
