//! The daemon's *shell* around `overlay-core`: sockets, TLS, keys, tasks and the admin server. The core decides, and
//! this crate moves bytes and tells the time.
//!
//! **This crate is internal:** any version may change it. Programs use `overlay-client`.
//!
//! # The path of a frame
//!
//! [`accept`] and [`dial`] get an authenticated connection from [`overlay_transport`], which uses the TLS
//! configurations of [`overlay_transport::credentials`]. Each connection becomes a [`session`] with two tasks:
//!
//! ```text
//! socket ──> reader ──mpsc──> hub (owns the core's Daemon) ──oneshot──> writer ──> socket
//! ```
//!
//! The reader decompresses payloads and verifies capability tokens. The [`hub`] is the only task that makes
//! decisions, and it never waits for a session. A writer gets its next batch when it has sent the last one.
//!
//! # Beside it
//!
//! | Module | Task |
//! | --- | --- |
//! | [`objects`] | verifies, stores and serves objects, on a thread of its own |
//! | [`readiness`] | decides whether the daemon is ready, and whether it sheds writes |
//! | [`reload`] | applies changed configuration, peers and keys |
//! | [`admin`] | serves metrics and readiness over HTTP |
//!
//! [`run`] starts and stops all of them. [`runtime`] describes on which threads they run.
//!
//! The program has two more parts, each a crate. [`overlay_cli`] has the commands that are clients of a mesh, and one of
//! them starts `overlay-sidecar`. This crate has only the daemon's own commands, [`run`] and [`check`].

pub mod allocator;
pub mod confine;
pub mod config_file;
pub mod logging;
pub mod runtime;

pub mod metrics;
pub mod hub;
pub mod objects;
pub mod session;
pub mod accept;
pub mod dial;

mod expiry;
pub mod readiness;
pub mod reload;
pub mod admin;
pub mod run;
pub mod check;
