//! Applies changed files while the daemon runs: within a second, and at once on SIGHUP.

mod watch;
mod config;
mod keys;

pub use config::{ConfigFiles, ConfigReloader, ConfigSubscribers, LiveSettings, RunningConfig};
pub use keys::{KeyReloader, forward_keys};
