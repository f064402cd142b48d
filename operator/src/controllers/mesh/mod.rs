//! Keeps the daemon pods of an OverlayNode as its spec describes them. The daemons of one OverlayNode are a *mesh*.
//!
//! Start with `steps`, which shows a whole reconciliation.
//!
//! | Module | Role |
//! | --- | --- |
//! | `controller` | decides when a mesh is reconciled |
//! | `context` | the settings, clients and caches that reconciliations share |
//! | `steps` | one reconciliation, which calls the steps below |
//! | `pod_template`, `dereferenced` | dereference: complete the spec with the state of the cluster |
//! | `validate` | validate: check that daemons accept the configuration |
//! | `desired` | build: credentials and objects |
//! | `apply`, `sidecars` | apply: write the objects, and choose the sidecar of applications |
//! | `follow_up` | follow up: look after daemons, credentials and files, even if a step has failed |
//! | `facts`, `conditions`, `status`, `report` | report: derive the status, write it, and publish events |
//!
//! The steps rely on these modules:
//!
//! | Module | Role |
//! | --- | --- |
//! | `daemons`, `values` | ask the daemons about their state and their values |
//! | `rolling` | restarts, scales and upgrades a mesh without losing its data |
//! | `trust` | issues, renews and distributes certificates and tokens |
//! | `diagnose` | finds out why daemons are not ready |

mod controller;
mod context;
mod steps;
mod pod_template;
mod dereferenced;
mod validate;
mod desired;
mod apply;
mod sidecars;
mod follow_up;
mod facts;
mod conditions;
mod status;
mod report;
mod daemons;
mod values;
mod rolling;
mod trust;
mod diagnose;

pub(crate) use context::Context;
pub(crate) use controller::{Triggers, run};
pub(crate) use diagnose::Diagnoses;
pub(crate) use rolling::rollout::RolloutChecks;
pub(crate) use values::ValuePolls;
