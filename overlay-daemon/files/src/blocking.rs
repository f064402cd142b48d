//! File operations, which must not block the thread that serves the client's sessions.

use std::io;

/// Runs `work` on a thread for blocking calls, as soon as there is one. It then runs to its end even if the future is
/// dropped.
pub(crate) async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<io::Error> + Send + 'static,
{
    overlay_process::blocking::run(work).await?
}
