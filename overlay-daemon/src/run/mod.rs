//! `overlay-daemon run`: starts all tasks of a daemon, runs them until a signal, and drains.
//!
//! ```text
//! Prepared::new        read the configuration, and confine the process before any thread starts
//! start                bind the listeners, connect the tasks with channels, and start them
//! RunningDaemon::run   wait for SIGTERM or SIGINT, and drain
//! ```

use std::process::ExitCode;

use anyhow::Context as _;
use overlay_process::signals::{Signals, TERMINATION};

use crate::runtime::RuntimeHandles;

mod prepare;
mod listeners;
mod start;
mod daemon;

pub use prepare::{Prepared, RunArgs};

/// Runs a daemon until SIGTERM or SIGINT, and drains it.
///
/// # Errors
/// The daemon cannot start.
pub async fn run(prepared: Prepared, runtimes: RuntimeHandles) -> anyhow::Result<ExitCode> {
    let mut signals = Signals::catch(&TERMINATION).context("cannot catch signals")?;
    // Tasks and sockets belong to the runtime on which they are created.
    let hub = runtimes.sessions.hub.clone();
    let daemon = hub.spawn(async move { start::start(prepared, &runtimes).await }).await.context("cannot start")??;
    Ok(daemon.run(&mut signals).await)
}
