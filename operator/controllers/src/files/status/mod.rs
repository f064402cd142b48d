//! Computes the part of an OverlayNode's status that is about ConfigMaps and files. Performs no I/O.
//!
//! A deployment pipeline has two questions:
//!
//! - Has the mesh got my ConfigMap? `status.configMaps` answers that, with one item for each ConfigMap.
//! - Have all pods applied it? `status.files` answers that, with one item for each key.
//!
//! The input is `Observed`. The controller of the mesh writes the result, together with the rest of the status. Start
//! with `summary`.
//!
//! | Module | Does |
//! | --- | --- |
//! | `objection` | defines a pod's states, and the reasons why a pod does not count as having applied a version |
//! | `pod_health` | decides whether a version is to blame for a pod's crashes or unreadiness |
//! | `pod_state` | decides from a pod's health, report and mounts whether it has applied a version |
//! | `history` | remembers when a version came, and which applications have failed on it |
//! | `warnings` | collects the warnings about a key |
//! | `key_value` | decides whether the mesh shows the operator's last write, before which no report counts |
//! | `counts`, `file` | combine the results above into one item of `status.files` |
//! | `rollout` | adds the state of a canary rollout to one item of `status.configMaps` |
//! | `entries` | names the entries of ConfigMaps that programs may misread |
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
mod entries;
pub(super) mod summary;
mod condition;
mod events;
pub(super) mod pacing;
