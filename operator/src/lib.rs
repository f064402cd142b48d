//! The operator: turns `OverlayNode` resources into running daemons, in a Kubernetes cluster or on one
//! machine.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.
//!
//! | Module | What it does |
//! | --- | --- |
//! | [`api`] | the `OverlayNode` resource and its CustomResourceDefinition |
//! | [`manifest`] | reads, validates and writes manifests where there is no API server |
//! | [`trust`] | issues certificates and signs tokens |
//! | [`build`] | builds configuration files and Kubernetes objects from an `OverlayNode` |
//! | [`reconcile`] | `overlay-operator run`: applies them to a cluster |
//! | [`local`] | `overlay-operator local`: runs the daemons as child processes |
//! | [`token`] | `overlay-operator token create` |
//! | [`rotate`] | `overlay-operator trust`: replaces the CA and the token root |
//! | [`inject`] | `overlay-operator inject`: adds sidecars to manifests |
//! | [`check`] | `overlay-operator check`: finds problems of an installation |
//! | [`wait`] | `overlay-operator wait`: waits until all pods have applied a ConfigMap |

pub mod api;
pub mod manifest;
pub mod trust;
pub mod build;
mod log_target;
mod k8s;
mod daemon_admin;
mod volume_use;
mod key_secrets;
mod telemetry;
mod controllers;
pub mod runtime;
pub mod commands;
