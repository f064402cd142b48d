//! The volume for objects. It belongs to the pod, because the claim templates of a StatefulSet can't change.

use k8s_openapi::api::core::v1::{
    Container, EmptyDirVolumeSource, EphemeralVolumeSource, PersistentVolumeClaimSpec, PersistentVolumeClaimTemplate,
    Volume, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::resource::Storage;

pub(super) const VOLUME: &str = "objects";
/// The resource that is a node's disk.
pub(super) const DISK: &str = "ephemeral-storage";

pub(super) fn volume(storage: &Storage) -> Option<Volume> {
    let named = Volume { name: VOLUME.to_owned(), ..Default::default() };
    let size = volume_size(storage)?;
    let Some(class) = &storage.storage_class_name else {
        let empty_dir = EmptyDirVolumeSource { medium: None, size_limit: Some(size) };
        return Some(Volume { empty_dir: Some(empty_dir), ..named });
    };
    let spec = PersistentVolumeClaimSpec {
        access_modes: Some(vec!["ReadWriteOnce".to_owned()]),
        storage_class_name: Some(class.clone()),
        resources: Some(VolumeResourceRequirements {
            requests: Some([("storage".to_owned(), size)].into()),
            limits: None,
        }),
        ..Default::default()
    };
    let template = PersistentVolumeClaimTemplate { metadata: None, spec };
    Some(Volume { ephemeral: Some(EphemeralVolumeSource { volume_claim_template: Some(template) }), ..named })
}

/// Requests room for an emptyDir, whose size the scheduler ignores. A request of the spec stays, and so does a limit,
/// which Kubernetes then takes for the request.
pub(super) fn request_disk(storage: &Storage, daemon: &mut Container) {
    if storage.storage_class_name.is_some() {
        return;
    }
    let Some(size) = volume_size(storage) else { return };
    let resources = daemon.resources.get_or_insert_default();
    if !resources.limits.as_ref().is_some_and(|limits| limits.contains_key(DISK)) {
        resources.requests.get_or_insert_default().entry(DISK.to_owned()).or_insert(size);
    }
}

/// A tenth and 32 MiB more than the objects take, for the file system: the kubelet evicts a pod that exceeds its
/// emptyDir. An odd number of MiB, which the API server doesn't rewrite in another unit. None for a bad size.
pub(super) fn volume_size(storage: &Storage) -> Option<Quantity> {
    let mib = storage.size.bytes()?.div_ceil(1 << 20);
    Some(Quantity(format!("{}Mi", (mib + mib / 10 + 32) | 1)))
}
