//! Connections that go on as a stream of bytes to somewhere else, after the answer 101.

use std::future::pending;
use std::sync::{Arc, Mutex, PoisonError};

use overlay_shared_state::ByteCounter;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional_with_sizes};

use super::metered::MeteredStream;
use crate::budget::Budget;

/// The buffer of each direction. It takes a whole piece of an object, which tokio's 8 KiB would pass in eight writes.
const BUFFER_BYTES: usize = 64 << 10;

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

struct FarEnd {
    stream: Box<dyn Duplex>,
    own_memory: ByteCounter,
    _guard: Box<dyn Send>,
}

/// The extension of a response with the status 101. The client must wait for that before it sends more.
#[derive(Clone, Default)]
pub struct Tunnel(Arc<Mutex<Option<FarEnd>>>);

impl Tunnel {
    /// What its buffers take. Whoever opens it counts them.
    pub const BYTES: usize = 2 * BUFFER_BYTES;

    /// A tunnel to `far_end`, which holds `guard` until it closes. `own_memory` counts what it takes.
    pub fn new(
        far_end: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        own_memory: ByteCounter,
        guard: impl Send + 'static,
    ) -> Self {
        Self(Arc::new(Mutex::new(Some(FarEnd { stream: Box::new(far_end), own_memory, _guard: Box::new(guard) }))))
    }

    fn take(&self) -> Option<FarEnd> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Takes over the far end of a response's tunnel.
    pub(super) fn adopt(&self, other: &Self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = other.take();
    }

    /// Passes bytes in both directions until they end or the budget ends the tunnel, if there is a far end.
    pub(super) async fn run(&self, stream: &mut MeteredStream, budget: &Budget) {
        if let Some(mut far_end) = self.take() {
            let copying = copy_bidirectional_with_sizes(stream, &mut far_end.stream, BUFFER_BYTES, BUFFER_BYTES);
            // Copying allocates nothing, and must not wait for room: only its writes notice that a stall is evicted.
            tokio::select! {
                _ = copying => {}
                _ = budget.run_sheddable(&far_end.own_memory, Box::pin(pending::<()>())) => stream.reset(),
            }
        }
    }
}
