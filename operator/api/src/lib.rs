//! The `OverlayNode` resource, what is built from it, and all else that the operator's controllers and commands share.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.
//!
//! Each module uses only modules that stand above it in this table.
//!
//! | Module | What it does |
//! | --- | --- |
//! | [`resource`] | the `OverlayNode` resource and its CustomResourceDefinition |
//! | [`trust`] | issues certificates and signs tokens |
//! | [`build`] | builds configuration files and Kubernetes objects from an `OverlayNode` |
//! | [`manifest`] | reads, validates and writes manifests where there is no API server |
//! | [`log_target`] | the target of log events |
//! | [`short_list`] | keeps a list of names in a message short |
//! | [`k8s`] | kubeconfigs, connections, paging, owners and pods |
//! | [`daemon_admin`] | reads the state of a daemon from its admin port |
//! | [`reason`] | the reasons of an `OverlayNode`'s conditions |
//! | [`volume_use`] | finds out whether a change of a file reaches a pod's program |
//! | [`key_secrets`] | the Secrets with the installation's CA and token root |
//!
//! These terms are used throughout the operator. [`overlay_files::follower`] and [`overlay_files::rollout`] define
//! those for files and their rollouts.
//!
//! | Term | Meaning |
//! | --- | --- |
//! | mesh | the daemons of one OverlayNode. In the code, `node` is that OverlayNode |
//! | installation's keys | the CA and the *token root*, which sign the certificates and the tokens of all meshes |
//! | application | an item of `spec.sidecar.applications`: a ServiceAccount with its own credentials and `files` |
//! | shared credentials | what the sidecars of other pods in the mesh's namespace use, if the mesh offers them |
//! | injection | adding the sidecar and the follower to a pod, by the chart's admission policy or by `inject` |
//! | takeover | pointing a pod's mounts of a ConfigMap at the follower's volume instead of the kubelet's |
//! | stable copy | the operator's ConfigMap with the stable version of a rollout |
//! | template list | a ConfigMap that names the pod templates which start with the stable version |

pub mod resource;
pub mod trust;
pub mod build;
pub mod manifest;
pub mod log_target;
pub mod short_list;
pub mod k8s;
pub mod daemon_admin;
pub mod reason;
pub mod volume_use;
pub mod key_secrets;
