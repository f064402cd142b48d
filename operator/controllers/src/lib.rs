//! `overlay-operator run`: the three control loops, the reads and writes that they share, and the [`runtime`] that starts
//! them. [`overlay_api`] defines the terms.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.
//!
//! | Loop | Task |
//! | --- | --- |
//! | `mesh` | keeps the daemons of each OverlayNode as its spec describes them, and writes its status |
//! | `files` | brings ConfigMaps through a mesh to the files of pods, and can try a new version in canary pods first |
//! | `signer` | answers the kubelets' PodCertificateRequests, which give each daemon pod its own certificate |
//!
//! | Shared module | Role |
//! | --- | --- |
//! | `log_target` | the targets of log events, which users name in filters |
//! | `k8s` | watches, caches and retries, and other access to Kubernetes that no command needs |
//! | `telemetry` | the operator's own readiness and metrics |
//! | `problem` | why something has failed, as the reason and message of a condition |
//! | `unreadable` | remembers the OverlayNodes that can't be parsed |
//! | `application_pod` | the few fields that are cached of an application's pod |
//! | `watch`, `dereference` | keep caches, and read a reconciliation's objects from them or from the API server |
//! | `capabilities` | finds out whether the cluster supports pod certificates, and whether it assigns user ids |
//! | `diff` | compares the objects that the operator wants with those that exist |
//! | `events`, `writer` | publish Kubernetes events, and send and count writes to the API server |
//! | `apply` | writes the objects that `diff` finds missing or different |
//! | `installation` | creates and rotates the keys that all meshes share: the CA, and the key that signs tokens |

mod log_target;
mod k8s;
mod telemetry;
mod problem;
mod unreadable;
mod application_pod;
mod watch;
mod dereference;
mod capabilities;
mod diff;
mod events;
mod writer;
mod apply;
mod installation;
mod signer;
mod files;
mod mesh;
pub mod runtime;
#[cfg(test)]
mod testing;
