//! What every session needs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use overlay_core::daemon::SessionId;
use overlay_protocol::transport::Transport;
use overlay_shared_state::ByteCounter;
use overlay_transport::credentials::TokenVerifier;
use overlay_transport::system::clock::Clock;
use overlay_transport::{LiveConfig, WindowMemory};
use tokio::sync::mpsc;

use crate::hub::{BatchSender, Input};
use crate::metrics::Metrics;

/// The channels and services that all sessions share.
#[derive(Clone)]
pub struct SessionContext {
    /// Takes frames and other events.
    pub hub: mpsc::Sender<Input>,
    /// Takes writers that need another batch.
    pub idle_writers: mpsc::Sender<(SessionId, BatchSender)>,
    /// Verifies capability tokens.
    pub verifier: TokenVerifier,
    /// Timeouts and limits.
    pub config: LiveConfig,
    /// The daemon's clock.
    pub clock: Clock,
    /// Counts timeouts and panics.
    pub metrics: Arc<Metrics>,
    /// Counts the memory of read buffers.
    pub read_bytes: ByteCounter,
    /// How much of that the core has memory for.
    pub max_unread_bytes: Arc<AtomicU64>,
    /// The spare memory from which QUIC's windows grow.
    pub window_memory: WindowMemory,
    next_id: Arc<AtomicU64>,
}

impl SessionContext {
    /// A context whose first session has the number 1.
    #[must_use]
    pub fn new(
        hub: mpsc::Sender<Input>,
        idle_writers: mpsc::Sender<(SessionId, BatchSender)>,
        verifier: TokenVerifier,
        config: LiveConfig,
        clock: Clock,
        metrics: Arc<Metrics>,
    ) -> Self {
        let read_bytes = ByteCounter::default();
        let next_id = Arc::new(AtomicU64::new(1));
        Self {
            hub,
            idle_writers,
            verifier,
            config,
            clock,
            metrics,
            read_bytes,
            max_unread_bytes: Arc::new(AtomicU64::new(u64::MAX)),
            window_memory: WindowMemory::default(),
            next_id,
        }
    }

    /// The same context with the timeouts and limits of `transport`.
    pub(super) fn with_transport(&self, transport: Transport) -> Self {
        Self { config: self.config.of(transport), ..self.clone() }
    }

    /// A number for a new session.
    pub(super) fn next_id(&self) -> SessionId {
        SessionId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Waits until the hub's channel has room for one event. Returns `None` if the hub has stopped.
    ///
    /// Sessions use this instead of `hub.send(event).await`, which would reserve memory for the largest
    /// event in the task of every session.
    pub(super) async fn reserve(&self) -> Option<mpsc::Permit<'_, Input>> {
        self.hub.reserve().await.ok()
    }
}
