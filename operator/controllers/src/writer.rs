//! Sends writes to the API server, and counts them for the metrics.
//!
//! An object may be deleted and created again between a read and a write. So a write that is meant for the object that
//! was read names its UID or its resource version.
//!
//! Only the writes of the Lease for leader election do not pass through here. They have a client of their own.

use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::api::{Api, DeleteParams, DynamicObject, Patch, PatchParams, PostParams, Preconditions};
use kube::core::NamespaceResourceScope;
use kube::runtime::events::EventType;
use kube::{Client, Resource, ResourceExt};
use overlay_api::build::{labels, names};
use overlay_api::resource::{API_VERSION, KIND, OverlayNode, OverlayNodeStatus};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::diff::{DIGEST, DesiredObject};
use crate::events::{Events, Notice};
use crate::k8s::certificate_request::PodCertificateRequest;
use crate::k8s::foreign_fields;
use crate::k8s::foreign_text::apply_body;
use crate::k8s::kind::ObjectKind;
use crate::log_target;
use crate::telemetry::metrics::{Metrics, WriteKind};

#[derive(Clone)]
pub(crate) struct Writer {
    client: Client,
    metrics: Arc<Metrics>,
    pub events: Arc<Events>,
}

impl Writer {
    #[must_use]
    pub(crate) fn new(client: Client, metrics: Arc<Metrics>, events: Arc<Events>) -> Self {
        Self { client, metrics, events }
    }

    /// A writer that counts in the same metric, but uses the connections of `client`. Whole ConfigMaps are written on
    /// separate connections, because a connection keeps the buffer of its largest response.
    #[must_use]
    pub(crate) fn with_client(&self, client: Client) -> Self {
        Self { client, ..self.clone() }
    }

    /// Writes an object by server-side apply, and returns it as it is stored.
    pub(crate) async fn apply(&self, namespace: &str, object: &DesiredObject) -> Result<Value, kube::Error> {
        let api: Api<DynamicObject> = Api::namespaced_with(self.client.clone(), namespace, &object.kind.resource());
        self.metrics.count_write(WriteKind::Object(object.kind));
        let stored = api.patch(&object.name, &apply_params(), &apply_patch(&object.manifest)?).await?;
        serde_json::to_value(stored).map_err(kube::Error::SerdeError)
    }

    /// Returns the object as [`Self::apply`] would store it, and writes nothing.
    pub(super) async fn dry_run(&self, namespace: &str, object: &DesiredObject) -> Result<Value, kube::Error> {
        let api: Api<DynamicObject> = Api::namespaced_with(self.client.clone(), namespace, &object.kind.resource());
        let admitted = api.patch(&object.name, &apply_params().dry_run(), &apply_patch(&object.manifest)?).await?;
        serde_json::to_value(admitted).map_err(kube::Error::SerdeError)
    }

    /// Makes the operator the manager of the [fields of others](foreign_fields) in `existing`. Does nothing if the
    /// object has changed since, which starts another reconciliation.
    ///
    /// An apply removes only fields that the operator manages, so this step lets the next apply remove them.
    pub(super) async fn take_over_fields(
        &self,
        namespace: &str,
        object: &DesiredObject,
        existing: &Value,
    ) -> Result<(), kube::Error> {
        let api: Api<DynamicObject> = Api::namespaced_with(self.client.clone(), namespace, &object.kind.resource());
        let patch = json!({ "metadata": {
            "resourceVersion": existing["metadata"]["resourceVersion"],
            "managedFields": foreign_fields::taken_over(object.kind, existing),
            // Without the digest, the object counts as changed, and is applied again even if the operator stops right
            // after this patch.
            "annotations": { DIGEST: null },
        } });
        self.metrics.count_write(WriteKind::Object(object.kind));
        ignore_gone_or_changed(api.patch(&object.name, &merge_params(), &Patch::Merge(&patch)).await)
    }

    /// Replaces one file of `config`, unless the file is missing or has these bytes already.
    ///
    /// While a mesh's spec is not applied, because of a pause or a problem, the renewal of credentials calls this to
    /// update the trusted CAs. The ConfigMap's other files must then stay as they are.
    pub(crate) async fn replace_file(&self, config: &ConfigMap, file: &str, content: &[u8]) -> Result<(), kube::Error> {
        // A ConfigMap without the file has no CAs to update.
        if config.data.as_ref().and_then(|data| data.get(file)).is_none_or(|old| old.as_bytes() == content) {
            return Ok(());
        }
        let patch = json!({ "metadata": { "uid": config.uid() }, "data": { file: String::from_utf8_lossy(content) } });
        self.patch_config_map(&config.namespace().unwrap_or_default(), &config.name_any(), patch).await.map(drop)
    }

    /// Creates a ConfigMap, and returns it as it is stored.
    pub(crate) async fn create_config_map(&self, namespace: &str, config_map: &ConfigMap) -> kube::Result<ConfigMap> {
        let api: Api<ConfigMap> = Api::namespaced(self.client.clone(), namespace);
        self.metrics.count_write(WriteKind::Object(ObjectKind::ConfigMap));
        api.create(&create_params(), config_map).await
    }

    /// Sends a merge patch, and returns the ConfigMap as it is stored.
    pub(crate) async fn patch_config_map(&self, namespace: &str, name: &str, patch: Value) -> kube::Result<ConfigMap> {
        let api: Api<ConfigMap> = Api::namespaced(self.client.clone(), namespace);
        self.metrics.count_write(WriteKind::Object(ObjectKind::ConfigMap));
        api.patch(name, &merge_params(), &Patch::Merge(patch)).await
    }

    /// Publishes a warning event on `node`: somebody has edited `field` of an owned object, and the operator has
    /// restored it.
    pub(super) async fn report_reverted(&self, node: &OverlayNode, object: &DesiredObject, field: &str) {
        let kind = object.kind.as_str();
        let name = &object.name;
        let note =
            format!("{kind} {name}: restored {field}, which somebody else had changed. Change the OverlayNode instead");
        let notice = Notice { type_: EventType::Warning, action: "Apply", reason: "ChangeReverted", note: &note };
        self.events.publish_once(&node.object_ref(&()), notice).await;
    }

    /// Applies the status of `node`. Fails if another OverlayNode has its name by now.
    pub(crate) async fn apply_status(&self, node: &OverlayNode, status: &OverlayNodeStatus) -> Result<(), kube::Error> {
        let name = names::name(node);
        let api: Api<OverlayNode> = Api::namespaced(self.client.clone(), names::namespace(node));
        let object = json!({
            "apiVersion": API_VERSION,
            "kind": KIND,
            "metadata": { "name": name, "uid": node.meta().uid },
            "status": status,
        });
        self.metrics.count_write(WriteKind::Status);
        api.patch_status(name, &apply_params(), &apply_patch(&object)?).await.map(|_| ())
    }

    /// Sets the annotation [`labels::CONFIG_HASH`] of `pod`. A changed annotation makes the kubelet update the mounted
    /// configuration at once, instead of within two minutes. Does nothing if the pod no longer exists.
    pub(crate) async fn annotate_pod(&self, pod: &Pod, value: &str) -> Result<(), kube::Error> {
        let namespace = pod.namespace().unwrap_or_default();
        let name = pod.name_any();
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &namespace);
        let patch = json!({ "metadata": { "uid": pod.meta().uid, "annotations": { labels::CONFIG_HASH: value } } });
        self.metrics.count_write(WriteKind::PodAnnotation);
        // A conflict is about the UID: a new pod has the name, and has the new configuration.
        ignore_gone_or_changed(api.patch(&name, &merge_params(), &Patch::Merge(&patch)).await)
    }

    /// Applies the status of a PodCertificateRequest, by which a kubelet asks for a pod's certificate. The status is
    /// the answer. Fails if another request has the same name by now.
    pub(crate) async fn answer_certificate_request(
        &self,
        request: &PodCertificateRequest,
        status: &Value,
    ) -> Result<(), kube::Error> {
        let namespace = request.namespace().unwrap_or_default();
        let name = request.name_any();
        let api: Api<PodCertificateRequest> = Api::namespaced(self.client.clone(), &namespace);
        let object = json!({
            "apiVersion": PodCertificateRequest::api_version(&()),
            "kind": PodCertificateRequest::kind(&()),
            "metadata": { "name": name, "uid": request.meta().uid },
            "status": status,
        });
        self.metrics.count_write(WriteKind::CertificateRequestStatus);
        api.patch_status(&name, &apply_params(), &apply_patch(&object)?).await.map(|_| ())
    }

    /// Deletes a pod, so that its StatefulSet creates it anew.
    pub(crate) async fn delete_pod(&self, pod: &Pod) -> Result<(), kube::Error> {
        // A conflict is about the UID: the pod has been replaced already.
        ignore_gone_or_changed(self.delete(pod, WriteKind::PodDeletion, "it is outdated").await)
    }

    /// Deletes an object that the spec no longer asks for.
    pub(crate) async fn delete_unused<K>(&self, kind: ObjectKind, object: &K) -> Result<(), kube::Error>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug,
    {
        self.delete(object, WriteKind::Object(kind), "it was removed from the spec").await
    }

    /// Deletes an object. Does nothing if it no longer exists, and fails if another one has its name.
    async fn delete<K>(&self, object: &K, kind: WriteKind, reason: &str) -> Result<(), kube::Error>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug,
    {
        let namespace = object.namespace().unwrap_or_default();
        let name = object.name_any();
        let api: Api<K> = Api::namespaced(self.client.clone(), &namespace);
        tracing::info!(target: log_target::APPLY, namespace, name, "deleting a {}: {reason}", K::kind(&()));
        self.metrics.count_write(kind);
        let params = DeleteParams::default().preconditions(Preconditions { uid: object.uid(), resource_version: None });
        match api.delete(&name, &params).await {
            Err(kube::Error::Api(status)) if status.is_not_found() => Ok(()),
            other => other.map(drop),
        }
    }

    /// Gives `old` the data of `new`. Returns false if the Secret has changed or was deleted since it was read.
    pub(crate) async fn update_secret(&self, old: &Secret, new: &Secret) -> Result<bool, kube::Error> {
        let api: Api<Secret> = Api::namespaced(self.client.clone(), &old.namespace().unwrap_or_default());
        let patch = json!({ "metadata": { "resourceVersion": old.resource_version() }, "data": new.data });
        self.metrics.count_write(WriteKind::Object(ObjectKind::Secret));
        let result = api.patch(&old.name_any(), &merge_params(), &Patch::Merge(&patch)).await;
        let is_written = result.is_ok();
        ignore_gone_or_changed(result).map(|()| is_written)
    }

    /// Creates a Secret, for the operator's own keys or the state of their rotations. Returns false if the Secret
    /// exists already. Unlike `apply`, this never overwrites existing keys.
    pub(crate) async fn create_secret(&self, namespace: &str, secret: &Secret) -> Result<bool, kube::Error> {
        let api: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
        self.metrics.count_write(WriteKind::Object(ObjectKind::Secret));
        match api.create(&create_params(), secret).await {
            Ok(_) => Ok(true),
            Err(kube::Error::Api(status)) if status.is_already_exists() => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Server-side apply that takes over fields which others have changed.
fn apply_params() -> PatchParams {
    PatchParams::apply(labels::OPERATOR).force()
}

/// The API server parses an apply as YAML, so characters that only JSON allows have to be escaped.
fn apply_patch(object: &Value) -> Result<Patch<Box<RawValue>>, kube::Error> {
    apply_body(object).map(Patch::Apply).map_err(kube::Error::SerdeError)
}

fn create_params() -> PostParams {
    PostParams { field_manager: Some(labels::OPERATOR.to_owned()), ..Default::default() }
}

fn merge_params() -> PatchParams {
    PatchParams { field_manager: Some(labels::OPERATOR.to_owned()), ..Default::default() }
}

/// Treats the responses 404 and 409 as success: the object is gone, or no longer has the UID or resource version that
/// the write has named.
fn ignore_gone_or_changed<T>(result: Result<T, kube::Error>) -> Result<(), kube::Error> {
    match result {
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(()),
        other => other.map(drop),
    }
}
