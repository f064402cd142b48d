//! Reads and writes whole ConfigMaps, and bounds the memory that their data takes.
//!
//! A ConfigMap can have 1 MiB. A new leader that read 200 of them at once would need several hundred MiB. So each
//! request to the API server needs a permit, and each upload to daemons reserves its bytes.
//!
//! Requests and uploads have separate quotas. The state of a rollout is saved in a ConfigMap, and that request must not
//! block while uploads wait for daemons.
//!
//! Each quota has a total for the operator, and a smaller share for each mesh (`*_OF_MESH`). So a slow mesh can't take
//! all permits.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::quota::{Permit, Quota};
use super::watches::{ConfigMapChanges, Watches};
use crate::events::Events;
use crate::writer::Writer;

/// Concurrent requests for whole ConfigMaps. Each takes several times the size of its content.
const MAX_REQUESTS: usize = 6;
/// How many of those requests one mesh may have.
const MAX_REQUESTS_OF_MESH: usize = 2;
/// The bytes that may be on their way to daemons at once.
const MAX_UPLOAD_BYTES: usize = 12 << 20;
/// How many of those bytes one mesh may have.
const MAX_UPLOAD_BYTES_OF_MESH: usize = 2 << 20;
/// Kubernetes' limit for the content of a ConfigMap.
const MAX_CONTENT_BYTES: u32 = 1 << 20;

/// The watches, connections and quotas that all meshes share.
pub(crate) struct ConfigMapPool {
    watches: Arc<Watches>,
    content_client: kube::Client,
    writer: Writer,
    requests: Arc<Semaphore>,
    upload_bytes: Arc<Semaphore>,
}

impl ConfigMapPool {
    /// `cluster` runs the watches, which carry only metadata. `content_client` reads and writes whole ConfigMaps, and
    /// must have its own connections. A connection keeps the buffer of its largest response, so only a few connections
    /// should ever carry whole ConfigMaps.
    pub(crate) fn new(cluster: kube::Client, content_client: kube::Client, writer: &Writer) -> Self {
        Self {
            watches: Arc::new(Watches::new(cluster)),
            writer: writer.with_client(content_client.clone()),
            content_client,
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
            upload_bytes: Arc::new(Semaphore::new(MAX_UPLOAD_BYTES)),
        }
    }

    /// Creates the access of one mesh. Each call creates a new share of both quotas.
    pub(crate) fn for_mesh(&self, namespace: &str) -> ConfigMaps {
        ConfigMaps {
            namespace: namespace.to_owned(),
            watches: Arc::clone(&self.watches),
            api: Api::namespaced(self.content_client.clone(), namespace),
            writer: self.writer.clone(),
            requests: Quota::new(MAX_REQUESTS_OF_MESH, &self.requests),
            upload_bytes: Quota::new(MAX_UPLOAD_BYTES_OF_MESH, &self.upload_bytes),
        }
    }
}

/// The access of one mesh to the ConfigMaps of its namespace.
pub(crate) struct ConfigMaps {
    namespace: String,
    watches: Arc<Watches>,
    api: Api<ConfigMap>,
    writer: Writer,
    requests: Quota,
    upload_bytes: Quota,
}

impl ConfigMaps {
    /// Subscribes to changes of a ConfigMap's metadata, which tell the caller when to read the ConfigMap again.
    /// Subscribe before the first read, because earlier changes may not be reported.
    pub(crate) fn subscribe(&self, name: &str) -> ConfigMapChanges {
        self.watches.subscribe(&self.namespace, name)
    }

    /// Reads a ConfigMap, or None if it does not exist. The caller holds a [`Self::permit`].
    pub(crate) async fn get(&self, name: &str) -> kube::Result<Option<ConfigMap>> {
        overlay_api::k8s::read::get(&self.api, name).await
    }

    /// Creates a ConfigMap. The caller holds a [`Self::permit`].
    pub(crate) async fn create(&self, config_map: &ConfigMap) -> kube::Result<ConfigMap> {
        self.writer.create_config_map(&self.namespace, config_map).await
    }

    /// Sends a merge patch. The caller holds a [`Self::permit`].
    pub(crate) async fn patch(&self, name: &str, patch: Value) -> kube::Result<ConfigMap> {
        self.writer.patch_config_map(&self.namespace, name, patch).await
    }

    /// Publishes what has happened to a ConfigMap. That needs no permit.
    pub(crate) fn events(&self) -> &Events {
        &self.writer.events
    }

    /// Waits for a turn to send requests. Keep the permit until the ConfigMap's data is dropped. Meanwhile, don't wait
    /// for the mesh, which may be unreachable, or for another permit, which can deadlock.
    pub(crate) async fn permit(&self) -> Permit<'_> {
        self.requests.acquire(1).await
    }

    /// Reserves memory for one ConfigMap that the caller keeps while daemons answer. The size is unknown before the
    /// read, so this reserves the maximum. Shrink the result once the size is known.
    ///
    /// Call this before [`Self::permit`]: it may wait for other uploads, and so for the mesh.
    pub(crate) async fn reserve_upload(&self) -> Permit<'_> {
        self.upload_bytes.acquire(MAX_CONTENT_BYTES).await
    }
}
