//! Turns an `OverlayNode` into what runs it: the daemons' configuration files, and the Kubernetes
//! objects that the `OverlayNode` owns.
//!
//! Every function is pure: the same input gives the same bytes, so an unchanged `OverlayNode` causes
//! no writes.

pub mod names;
pub mod labels;
mod layout;
mod config;
mod static_peers;
mod write_warnings;
mod warnings;
mod copied_secrets;
mod inputs;
mod secret;
mod clients;
mod image;
mod overrides;
mod storage;
mod spread;
mod stateful_set;
mod files;
mod invalid_files;
mod sidecar;
mod pending_entry;
mod network_policy;
mod objects;

pub use clients::{
    InvalidApplications, MeshClient, SidecarUser, accepted_clients, applications, client_secret, client_secret_names,
    clients, sidecar_users,
};
pub use config::{daemon_config, effective, has_room_for_newcomers, min_peers, peers_configs};
pub use copied_secrets::CopiedSecrets;
pub use files::{
    FILES_VOLUME_PREFIX, LIVE, TAKEOVERS, config_maps, file_mounts, files_tenant, files_volume, has_files,
    kubelet_volume, latest_volume, source_of,
};
pub use image::{image, pull_policy};
pub use inputs::{ClientCredentials, Credentials, Inputs, TlsSecret};
pub use invalid_files::{InvalidFile, invalid_files, with_last_valid_files};
pub use layout::*;
pub use objects::{BuildError, MAX_CONFIG, Objects, objects, pod_template, secrets};
pub use overrides::OverrideError;
pub use pending_entry::is_entry_pending;
pub use sidecar::{
    APPLICATION_VARIABLES, SIDECAR_VOLUMES, sidecar, sidecar_arguments, sidecar_variables, sidecar_with_users_of,
};
pub use stateful_set::tls_source_of;
pub use warnings::{memory_advice, too_little_memory, warnings};
