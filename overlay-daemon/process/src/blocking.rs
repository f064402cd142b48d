//! Runs a program's blocking calls on the [`threads`] of the process, and tells its user if none can start.

use std::io;

use overlay_transport::system::threads;
use tracing::subscriber::NoSubscriber;

use crate::stderr;

/// Runs `work` as soon as it has a thread, and logs a warning if it has to wait.
///
/// # Errors
/// `work` panics.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    threads::run(work, warn).await
}

/// The daemon and the operator log through `tracing`. The other commands print plain lines.
fn warn(error: &io::Error) {
    if tracing::dispatcher::get_default(|log| log.is::<NoSubscriber>()) {
        stderr::print_line(format_args!("warning: {error}; trying again"));
    } else {
        tracing::warn!("{error}; trying again");
    }
}
