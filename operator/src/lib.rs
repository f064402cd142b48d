//! The commands of `overlay-operator`, which turns `OverlayNode` resources into running daemons, in a Kubernetes cluster
//! or on one machine.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.
//!
//! | Crate | Content |
//! | --- | --- |
//! | [`overlay_api`] | the resource and what is built from it. It defines the terms that all three crates use |
//! | [`overlay_controllers`] | `overlay-operator run`, which is the operator in a cluster |
//! | this one | the other [`commands`], and the program |

pub mod commands;
