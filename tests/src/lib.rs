//! What the tests of whole programs share: the built programs, child processes that never outlive
//! their test, a client for each protocol, a Kubernetes control plane on loopback, a Kubernetes node,
//! a Tor network and a network that can be cut. The assertions are in the test targets beside this
//! crate.

pub mod wait;
pub mod programs;
pub mod sanitizer;
pub mod files;
pub mod process;
pub mod ports;
pub mod network;
pub mod nginx;
pub mod http;
pub mod profile;
pub mod trust;
pub mod oap;
pub mod objects;
pub mod probe;
pub mod quic;
pub mod tls_options;
pub mod quic_attacker;
pub mod daemon;
pub mod subscriber;
pub mod local_mesh;
pub mod status;
pub mod write_watcher;
pub mod tor;
pub mod api_server;
pub mod kubectl;
pub mod control_plane;
pub mod operator;
pub mod cluster;
pub mod manual;
pub mod cases;
#[cfg(test)]
mod tables;
#[cfg(test)]
mod source_rules;

// Only the test targets use these. As dev-dependencies, they would give `cargo test` other features than `cargo build`, and
// both would compile the workspace.
use {h2 as _, jsonschema as _, k8s_openapi as _, overlay_core as _, overlay_files as _, ureq as _};
