//! File operations, which must not block the thread that serves the client's sessions.

use std::io;

/// Runs `work` on a thread for blocking calls. It runs to its end even if the future is dropped.
pub(crate) async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<io::Error> + Send + 'static,
{
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
