//! Finds the controller of an object, such as the ReplicaSet of a pod.
//!
//! An object may have several owner references. The API server accepts at most one with `controller: true`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt};

/// The owner that controls `object`, if there is one.
pub fn controller(object: &impl Resource) -> Option<&OwnerReference> {
    object.owner_references().iter().find(|owner| owner.controller == Some(true))
}

/// Whether `owner` controls `object`. This compares UIDs, so a deleted owner with the same name does not count.
pub fn is_controlled_by(object: &impl Resource, owner: &impl Resource) -> bool {
    controller(object).is_some_and(|controller| Some(&controller.uid) == owner.meta().uid.as_ref())
}
