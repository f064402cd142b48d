//! Computes the part of an OverlayNode's status that is about ConfigMaps and files. Performs no I/O.
//!
//! The status answers two questions of a pipeline: has the mesh got my ConfigMap, and have all pods applied it? The
//! controller of the mesh writes the result, together with the rest of the status.
//!
//! | Module | Does |
//! | --- | --- |
//! | `objection`, `pod_health`, `pod_state` | decide for each pod whether it has applied a version |
//! | `history` | remembers when a version came, and which applications have failed on it |
//! | `warnings` | collects the warnings about a key |
//! | `key_value` | decides whether the mesh shows the right version of a key |
//! | `counts`, `file` | add these up to one item of `status.files` |
//! | `rollout` | adds a rollout to one item of `status.configMaps` |
//! | `summary` | assembles both lists as a `FilesStatus` |
//! | `condition`, `events` | derive the condition `FilesApplied` and the events |
//! | `pacing` | decides when a new status is published |

mod objection;
mod pod_health;
mod pod_state;
mod history;
mod warnings;
mod key_value;
mod counts;
mod file;
mod rollout;
pub(super) mod summary;
mod condition;
mod events;
pub(super) mod pacing;
