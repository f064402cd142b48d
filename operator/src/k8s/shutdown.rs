//! Ends a controller that is stopped before it has begun.

use futures::FutureExt;
use kube::runtime::reflector::{Lookup, Store};
use tokio_util::sync::CancellationToken;

/// Completes only if `stop` is triggered before `store` has its first list. Run it in a `select!` with the controller.
///
/// kube's graceful shutdown stops the watch, and would then wait for that list for ever. No reconciliation has begun,
/// so the controller can be dropped.
pub(crate) async fn stopped_before_sync<K>(store: Store<K>, stop: CancellationToken)
where
    K: Lookup + Clone + 'static,
    K::DynamicType: Eq + std::hash::Hash + Clone,
{
    stop.cancelled().await;
    let is_synced = store.wait_until_ready().now_or_never().is_some();
    if is_synced {
        // The controller ends by itself.
        std::future::pending().await
    }
}
