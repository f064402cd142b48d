//! Ends a controller that is stopped before it has begun.

use futures::FutureExt;
use kube::runtime::reflector::{Lookup, Store};
use tokio_util::sync::CancellationToken;

/// Ends when `stop` is triggered before all objects of `store` were listed. A controller's graceful shutdown stops the
/// watch and would then wait for the list for ever, although nothing has begun that it could finish.
pub(crate) async fn stopped_before_sync<K>(store: Store<K>, stop: CancellationToken)
where
    K: Lookup + Clone + 'static,
    K::DynamicType: Eq + std::hash::Hash + Clone,
{
    stop.cancelled().await;
    if store.wait_until_ready().now_or_never().is_some() {
        std::future::pending().await
    }
}
