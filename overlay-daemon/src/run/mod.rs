//! `overlay-daemon run`: starts all tasks of a daemon, runs them until a signal, and drains.
//!
//! ```text
//! Prepared::new   read the configuration, and confine the process before any thread starts
//! start           bind the listeners, connect the tasks with channels, and start them
//! Daemon::run     wait for SIGTERM or SIGINT, and drain
//! ```

use std::process::ExitCode;

use anyhow::Context as _;
use overlay_service::signals::{Signals, TERMINATION};

use crate::runtime::AcceptRuntimes;

mod prepare;
mod listeners;
mod start;
mod daemon;

pub use prepare::{Prepared, RunArgs};

/// Runs a daemon until SIGTERM or SIGINT, and drains it. Call it on the hub's runtime.
///
/// # Errors
/// The daemon cannot start.
pub async fn run(prepared: Prepared, runtimes: AcceptRuntimes) -> anyhow::Result<ExitCode> {
    let mut signals = Signals::catch(&TERMINATION).context("cannot catch signals")?;
    let daemon = start::start(prepared, &runtimes).await?;
    Ok(daemon.run(&mut signals).await)
}
