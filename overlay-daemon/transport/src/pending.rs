//! Connections without a complete ClientHello. Their number is limited: a new one evicts the oldest, so
//! that silent connections cannot keep honest clients out.

use overlay_shared_state::{EvictingPool, PoolEntry};
use tokio::sync::oneshot;

use super::descriptors::DescriptorPermit;

/// The pending connections of one listener. Clones share them.
///
/// Each entry holds a sender. Evicting the entry drops it, which the connection notices.
#[derive(Clone, Default)]
pub(super) struct PendingConnections(EvictingPool<oneshot::Sender<()>, DescriptorPermit>);

/// The slot of one pending connection, released when it is dropped.
pub(super) struct PendingSlot {
    entry: PoolEntry<oneshot::Sender<()>, DescriptorPermit>,
    evicted: oneshot::Receiver<()>,
}

impl PendingConnections {
    /// Adds a connection, and evicts the oldest if there are `max` already. Without a `descriptor`, the
    /// new connection takes over that of the oldest. Returns `None` if there is none to take: connections
    /// that have sent a ClientHello are not evicted.
    pub(super) fn insert(&self, max: usize, descriptor: Option<DescriptorPermit>) -> Option<PendingSlot> {
        let (sender, evicted) = oneshot::channel();
        let entry = self.0.insert(max, sender, descriptor)?;
        Some(PendingSlot { entry, evicted })
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl PendingSlot {
    /// Waits until the connection is evicted.
    pub(super) async fn evicted(&mut self) {
        // Nothing is ever sent: this returns when the sender is dropped.
        let _ = (&mut self.evicted).await;
    }

    /// Leaves the pool with a complete ClientHello, and keeps the descriptor. Returns `None` if the
    /// connection was evicted at the same time.
    pub(super) fn complete(self) -> Option<DescriptorPermit> {
        self.entry.take()
    }
}

#[cfg(test)]
mod tests {
    use super::super::descriptors::DescriptorLimit;
    use super::*;

    #[tokio::test]
    async fn a_new_connection_evicts_the_oldest() {
        let pending = PendingConnections::default();
        let descriptors = DescriptorLimit::new(64);
        let insert = || pending.insert(2, descriptors.try_acquire()).unwrap();
        let mut first = insert();
        let second = insert();
        drop(second);
        let mut third = insert();
        assert_eq!(pending.len(), 2);
        let _fourth = insert();
        assert_eq!(pending.len(), 2);
        first.evicted().await;
        drop(first);
        assert_eq!(pending.len(), 2, "the slot of the first is the fourth's now");
        let kept = tokio::select! { biased; () = third.evicted() => false, () = std::future::ready(()) => true };
        assert!(kept);
    }

    /// S3: when no descriptor is left, a new connection takes that of the oldest pending one, and never
    /// that of a connection with a ClientHello.
    #[tokio::test]
    async fn s3_descriptors_are_taken_from_pending_connections_only() {
        let pending = PendingConnections::default();
        let descriptors = DescriptorLimit::new(2);
        let mut silent = pending.insert(10, descriptors.try_acquire()).unwrap();
        assert!(descriptors.try_acquire().is_none());
        let sends_hello = pending.insert(10, None).expect("evicts the silent one");
        silent.evicted().await;
        let descriptor = sends_hello.complete().unwrap();
        assert!(silent.complete().is_none() && pending.insert(10, None).is_none());
        drop(descriptor);
        assert!(pending.insert(10, descriptors.try_acquire()).is_some());
    }
}
