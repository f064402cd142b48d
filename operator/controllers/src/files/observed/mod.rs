//! The operator's current knowledge about the ConfigMaps, keys and pods of one mesh.
//!
//! The status and the rollouts are both computed from [`Observed`]. Whole pods would take too much memory there, so
//! each pod is reduced to a [`ListedPod`] as it arrives.
//!
//! Reports alone are not enough: a broken pod sends none, and a program can accept a version and then crash on it. So
//! the operator also watches the pods, and most modules here read facts from them.
//!
//! | Module | Does |
//! | --- | --- |
//! | `vitals` | reads restarts, readiness and probes from a pod |
//! | `health` | judges whether a change of the files has harmed a pod |
//! | `availability` | reads since when a pod is down, and whether its node is unreachable or shuts down |
//! | `revision` | finds the pods that a rolling update is replacing, whose failures need not condemn a release |
//! | `listed_pod` | collects these facts for one pod |
//! | `state` | defines `Observed`: the pods, their reports, and the results of writing and rolling out ConfigMaps |
//! | `pods` | watches and lists the pods of one application |

pub(super) mod vitals;
pub(super) mod health;
mod availability;
pub(super) mod revision;
mod listed_pod;
mod state;
pub(super) mod pods;

pub(super) use listed_pod::{ListedPod, Pods};
pub(super) use state::{Observed, ObservedRollout, SourceState, Written, reports_by_name};
