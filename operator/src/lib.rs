//! The operator: turns `OverlayNode` resources into running daemons, in a Kubernetes cluster or on one
//! machine.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.
//!
//! Each module uses only modules that stand above it in this table.
//!
//! | Module | What it does |
//! | --- | --- |
//! | [`api`] | the `OverlayNode` resource and its CustomResourceDefinition |
//! | [`trust`] | issues certificates and signs tokens |
//! | [`build`] | builds configuration files and Kubernetes objects from an `OverlayNode` |
//! | [`manifest`] | reads, validates and writes manifests where there is no API server |
//! | `log_target` | the targets of log events, which users name in filters |
//! | `k8s` | connections, watches, paging, owners and pods |
//! | `daemon_admin` | reads the state of a daemon from its admin port |
//! | `volume_use` | finds out whether a change of a file reaches a pod's program |
//! | `key_secrets` | the Secrets with the installation's CA and token root |
//! | `telemetry` | the operator's own readiness and metrics |
//! | `controllers` | the three control loops: meshes, files and the signer |
//! | [`runtime`] | `overlay-operator run`: start, leader election and HTTP |
//! | [`commands`] | `overlay-operator check`, `wait`, `inject`, `local`, `token` and `trust` |

pub mod api;
pub mod trust;
pub mod build;
pub mod manifest;
mod log_target;
mod k8s;
mod daemon_admin;
mod volume_use;
mod key_secrets;
mod telemetry;
mod controllers;
pub mod runtime;
pub mod commands;
