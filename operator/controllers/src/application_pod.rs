//! The pod of an application, as the operator caches it. There may be many, so only a few fields are parsed and kept.

use std::hash::{DefaultHasher, Hash, Hasher};

use k8s_openapi::api::core::v1::Pod;
use kube::api::ObjectMeta;
use kube::{Resource, ResourceExt};
use overlay_api::build::{SIDECAR_VOLUMES, labels, names};
use serde::Deserialize;

/// A pod whose label asks for a sidecar.
#[derive(Clone, Debug, Deserialize, Resource)]
#[resource(inherit = Pod)]
pub(crate) struct ApplicationPod {
    pub metadata: ObjectMeta,
    #[serde(default)]
    spec: Spec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    service_account_name: String,
    volumes: Vec<Volume>,
}

#[derive(Clone, Debug, Deserialize)]
struct Volume {
    name: String,
    secret: Option<SecretSource>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SecretSource {
    secret_name: Option<String>,
}

impl ApplicationPod {
    /// The name that an entry for the pod's ServiceAccount has in a mesh of `mesh_namespace`.
    pub(crate) fn application(&self, mesh_namespace: &str) -> String {
        let namespace = self.metadata.namespace.as_deref().unwrap_or_default();
        names::application(mesh_namespace, namespace, &self.spec.service_account_name)
    }

    /// The name of the Secret with the sidecar's credentials. None if the pod has no sidecar.
    pub(crate) fn secret(&self) -> Option<&str> {
        let volume = self.spec.volumes.iter().find(|volume| SIDECAR_VOLUMES.contains(&volume.name.as_str()))?;
        volume.secret.as_ref()?.secret_name.as_deref()
    }

    /// Drops the metadata and the volumes by which the status doesn't count sidecars.
    pub(super) fn trim(&mut self) {
        self.labels_mut().retain(|key, _| key == labels::SIDECAR);
        self.annotations_mut().retain(|key, _| key == labels::SIDECAR_STATUS);
        self.finalizers_mut().clear();
        self.metadata.managed_fields = None;
        self.spec.volumes.retain(|volume| SIDECAR_VOLUMES.contains(&volume.name.as_str()));
        self.spec.volumes.shrink_to_fit();
    }

    /// A hash of the trimmed pod that changes only if the counts of sidecars may.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let is_terminating = self.metadata.deletion_timestamp.is_some();
        (self.labels(), self.annotations(), &self.spec.service_account_name, is_terminating).hash(&mut hasher);
        hasher.finish()
    }
}
