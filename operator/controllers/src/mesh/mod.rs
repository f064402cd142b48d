//! Keeps the daemon pods of an OverlayNode as its spec describes them.
//!
//! Start with `steps`, which shows a whole reconciliation. It has six steps, in this order: dereference, validate,
//! build, apply, follow up and report. *Dereference* reads all that the spec needs from the cluster, so that validating
//! and building need no request. The last two steps run even if an earlier one has failed.
//!
//! The spec is *applied* if its Kubernetes objects were written. The mesh is *held* if they were left alone on purpose:
//! it is paused, or waits for its turn to get a new default image.
//!
//! | Module | Role |
//! | --- | --- |
//! | `controller` | decides when a mesh is reconciled |
//! | `context` | the settings, clients and caches that reconciliations share |
//! | `steps` | one reconciliation, which calls the steps below |
//! | `pod_template`, `dereferenced` | dereference: choose the image and the certificates' source, read the cluster |
//! | `validate` | validate: check that daemons accept the configuration |
//! | `desired` | build: reuse or issue credentials, and build the Kubernetes objects |
//! | `apply`, `sidecars` | apply: write the objects, and describe the sidecar that new pods of applications get |
//! | `follow_up` | follow up: check the daemons, renew credentials, and keep the delivery of ConfigMaps running |
//! | `facts`, `degradation`, `conditions`, `status`, `report` | report: collect the results, write the status, and publish events |
//!
//! The steps rely on these modules:
//!
//! | Module | Role |
//! | --- | --- |
//! | `stateful_set` | reads the replicas, partition and revision of a StatefulSet |
//! | `template_record` | records the pod template that the operator wrote |
//! | `daemons`, `poll` | ask the daemons about their state, on demand and regularly |
//! | `version_check` | refuses a mesh whose daemons are too old |
//! | `values`, `links` | judge the key-value store, and the links between daemons, by the answers |
//! | `zones` | lets a mesh survive the loss of a zone, or says why it would not |
//! | `memory_limits` | warns of daemons whose containers are smaller than the spec says |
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
mod degradation;
mod conditions;
mod status;
mod report;
mod stateful_set;
mod template_record;
mod daemons;
mod version_check;
mod poll;
mod values;
mod links;
mod zones;
mod memory_limits;
mod rolling;
mod trust;
mod diagnose;

pub(crate) use context::Context;
pub(crate) use controller::{Triggers, run};
pub(crate) use diagnose::Diagnoses;
pub(crate) use poll::Polls;
pub(crate) use rolling::config_check::ConfigChecks;
pub(crate) use zones::NodeZones;
