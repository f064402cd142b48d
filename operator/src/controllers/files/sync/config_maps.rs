//! Gives links access to ConfigMaps, and bounds the contents that they hold at once.
//!
//! Requests and uploads have separate quotas, so that a rollout can be saved while uploads wait for daemons.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use tokio::sync::Semaphore;

use super::quota::{Permit, Quota};
use super::watches::{Versions, Watches};

/// Concurrent requests for whole ConfigMaps. Each takes several times the size of its content.
const MAX_REQUESTS: usize = 6;
const MAX_REQUESTS_OF_MESH: usize = 2;
/// The contents that are on their way to daemons.
const MAX_UPLOAD_BYTES: usize = 12 << 20;
const MAX_UPLOAD_BYTES_OF_MESH: usize = 2 << 20;
/// Kubernetes' limit for the content of a ConfigMap.
const MAX_CONTENT_BYTES: u32 = 1 << 20;

/// The watches, connections and quotas that all links share.
pub(crate) struct ConfigMapPool {
    watches: Arc<Watches>,
    content_client: kube::Client,
    requests: Arc<Semaphore>,
    upload_bytes: Arc<Semaphore>,
}

impl ConfigMapPool {
    /// `content_client` must have its own connections. A connection keeps the buffer of its largest response, so only a few
    /// should ever carry contents.
    pub(crate) fn new(cluster: kube::Client, content_client: kube::Client) -> Self {
        Self {
            watches: Arc::new(Watches::new(cluster)),
            content_client,
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
            upload_bytes: Arc::new(Semaphore::new(MAX_UPLOAD_BYTES)),
        }
    }

    pub(crate) fn for_mesh(&self, namespace: &str) -> ConfigMaps {
        ConfigMaps {
            namespace: namespace.to_owned(),
            watches: Arc::clone(&self.watches),
            api: Api::namespaced(self.content_client.clone(), namespace),
            requests: Quota::new(MAX_REQUESTS_OF_MESH, &self.requests),
            upload_bytes: Quota::new(MAX_UPLOAD_BYTES_OF_MESH, &self.upload_bytes),
        }
    }
}

/// The access of one link to the ConfigMaps of its namespace.
pub(crate) struct ConfigMaps {
    namespace: String,
    watches: Arc<Watches>,
    api: Api<ConfigMap>,
    requests: Quota,
    upload_bytes: Quota,
}

impl ConfigMaps {
    pub(crate) fn versions(&self, name: &str) -> Versions {
        self.watches.subscribe(&self.namespace, name)
    }

    /// Reads and writes whole ConfigMaps. Use it only with a [`Self::permit`].
    pub(crate) fn api(&self) -> &Api<ConfigMap> {
        &self.api
    }

    /// Waits for a turn to use [`Self::api`]. Keep the permit until the contents are dropped. Meanwhile, don't wait for the
    /// mesh, which may be unreachable, or for another permit, which can deadlock.
    pub(crate) async fn permit(&self) -> Permit<'_> {
        self.requests.acquire(1).await
    }

    /// Reserves the bytes of one ConfigMap that is kept while daemons answer. Call it before [`Self::permit`], and shrink
    /// the result once the size is known.
    pub(crate) async fn reserve_upload(&self) -> Permit<'_> {
        self.upload_bytes.acquire(MAX_CONTENT_BYTES).await
    }
}
