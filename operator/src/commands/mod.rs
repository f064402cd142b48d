//! The commands that people and pipelines run.
//!
//! | Module | Command | Purpose |
//! | --- | --- | --- |
//! | [`local`] | `local` | runs the meshes of manifests as processes on this machine |
//! | [`token`] | `token` | issues a token for a client |
//! | [`trust`] | `trust` | rotates the CA and the token root |
//! | [`inject`] | `inject` | adds sidecars to the manifests of applications |
//! | [`check`] | `check` | diagnoses an installation and its meshes |
//! | [`wait`] | `wait` | waits until all pods have applied a ConfigMap |

pub mod local;
pub mod token;
pub mod trust;
pub mod inject;
pub mod check;
pub mod wait;
