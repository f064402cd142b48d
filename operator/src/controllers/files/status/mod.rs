//! Computes the part of an OverlayNode's status that is about ConfigMaps and files. Performs no I/O.
//!
//! The status answers two questions of a pipeline: has the mesh got my ConfigMap, and have all pods applied it? The
//! controller of the mesh writes the result, together with the rest of the status.
//!
//! | Module | Does |
//! | --- | --- |
//! | `pod_state` | decides for each pod whether it has applied a version |
//! | `history` | remembers when a version came, and which applications have failed on it |
//! | `warnings` | collects the warnings about a key |
//! | `file` | adds these up to one item of `status.files` |
//! | `rollout` | adds a rollout to one item of `status.configMaps` |
//! | `summary` | assembles both lists as a `FilesStatus` |
//! | `condition`, `events` | derive the condition `FilesApplied` and the events |
//! | `pacing` | decides when a new status is published |

mod pod_state;
mod history;
mod warnings;
mod file;
mod rollout;
pub(super) mod summary;
mod condition;
mod events;
pub(super) mod pacing;
