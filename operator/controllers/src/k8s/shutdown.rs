//! Ends a controller that is stopped before it has begun.
//!
//! kube's `Controller` reconciles nothing until its watch has listed all objects into its `Store`, the cache. The
//! operator may be told to stop before that, for example while the API server is unreachable.

use futures::FutureExt;
use kube::runtime::reflector::{Lookup, Store};
use tokio_util::sync::CancellationToken;

/// Completes only if `stop` is triggered before `store` has its first list. Run it in a `select!` with the controller.
///
/// `stop` must be the token that also starts the controller's graceful shutdown. That shutdown stops the watch, and
/// would then wait for the first list for ever. No reconciliation has begun, so the `select!` can drop the controller.
pub(crate) async fn stopped_before_sync<K>(store: Store<K>, stop: CancellationToken)
where
    K: Lookup + Clone + 'static,
    K::DynamicType: Eq + std::hash::Hash + Clone,
{
    stop.cancelled().await;
    // Poll once, to learn whether the list is there without waiting for it.
    let is_synced = store.wait_until_ready().now_or_never().is_some();
    if is_synced {
        // The controller finishes its running reconciliations, and ends by itself. Returning would cancel them.
        std::future::pending().await
    }
}
