//! Makes the objects of an OverlayNode equal to the desired objects, with as few requests as possible.
//!
//! Most reconciliations change nothing, and the caches are enough to see that. But the caches lag behind the operator's
//! own writes: right after a StatefulSet was updated, they still show the old one. So the caches only decide whether there
//! may be anything to do, and live objects decide what is written.

use std::fmt::Debug;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::core::NamespaceResourceScope;
use kube::{Resource, ResourceExt};
use overlay_api::build::{labels, names};
use overlay_api::k8s::owners::is_controlled_by;
use overlay_api::resource::OverlayNode;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::dereference::{ExistingSecrets, PodCounts, Reader};
use crate::diff::{
    Change, DesiredObject, Owner, change_after_admission, changed_in_spec, conflict_problem, diff, differing_field,
    removed,
};
use crate::k8s::kind::ObjectKind;
use crate::log_target;
use crate::problem::Problem;
use crate::writer::Writer;

/// Applies the objects that differ from the existing ones, and deletes those that the spec no longer has.
///
/// `secrets` are the existing Secrets, which the caller has just read. `pods` is an output for the status: it gets the
/// counts of the last StatefulSet that this function has read or written.
///
/// # Errors
/// A name belongs to something else, or a request fails.
pub(crate) async fn apply_changes(
    reader: &Reader,
    writer: &Writer,
    node: &OverlayNode,
    secrets: &ExistingSecrets,
    desired: &[DesiredObject],
    pods: &mut PodCounts,
) -> Result<(), Problem> {
    let namespace = names::namespace(node);
    let uid = node.uid().unwrap_or_default();
    let owner = Owner { name: names::name(node), uid: &uid };

    // The counts of pods must be those of the StatefulSet that is compared.
    let cached = read_existing(reader, namespace, secrets, desired, ReadFrom::Cache).await?;
    for (object, cached) in desired.iter().zip(&cached) {
        update_pod_counts(node, object.kind, cached.as_ref(), pods);
    }
    // A conflict in the cache is checked again with live objects.
    if diff(desired, &cached, owner).is_ok_and(|changed| changed.is_empty()) {
        return Ok(());
    }

    // The cache shows a difference, but may be stale. So may the spec.
    let live = read_existing(reader, namespace, secrets, desired, ReadFrom::ApiServer).await?;
    for (object, live) in desired.iter().zip(&live) {
        update_pod_counts(node, object.kind, live.as_ref(), pods);
    }
    let changes = diff(desired, &live, owner).map_err(|conflicts| conflict_problem(&conflicts))?;
    if !changes.is_empty() {
        reader.confirm_spec(node).await?;
    }

    // The operator may not list Secrets or NetworkPolicies. So two annotations of the mesh's ConfigMap name them: one
    // the Secrets of clients, and one the NetworkPolicy. Delete those objects first, because applying the new ConfigMap
    // overwrites the annotations.
    for name in removed(labels::CLIENT_SECRETS, desired, &live) {
        delete_owned(writer, node, ObjectKind::Secret, &name, reader.secret(namespace, &name).await).await?;
    }
    for name in removed(labels::NETWORK_POLICY, desired, &live) {
        let policy = reader.get::<NetworkPolicy>(namespace, &name).await;
        delete_owned(writer, node, ObjectKind::NetworkPolicy, &name, policy).await?;
    }
    for change in changes {
        let object = change.object;
        let failed = |error| request_failed(object, &error);
        let Some(change) = confirm_change(writer, namespace, change).await.map_err(failed)? else { continue };
        let applied = apply_change(writer, node, change).await.map_err(failed)?;
        update_pod_counts(node, object.kind, Some(&applied), pods);
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq)]
enum ReadFrom {
    Cache,
    ApiServer,
}

/// The existing object for each of the `desired` objects, in the same order. Secrets and NetworkPolicies have no cache,
/// because the operator may not watch them. Secrets come from `secrets`, and a NetworkPolicy is always read live.
async fn read_existing(
    reader: &Reader,
    namespace: &str,
    secrets: &ExistingSecrets,
    desired: &[DesiredObject],
    from: ReadFrom,
) -> Result<Vec<Option<Value>>, Problem> {
    let reads = desired.iter().map(|object| async move {
        if object.kind == ObjectKind::Secret {
            return Ok(secrets.get(&object.name).map(|secret| json!(secret)));
        }
        if from == ReadFrom::Cache
            && let Ok(cached) = reader.caches.object(object.kind, namespace, &object.name)
        {
            return Ok(cached);
        }
        reader.object(object.kind, namespace, &object.name).await.map_err(|error| request_failed(object, &error))
    });
    futures::future::try_join_all(reads).await
}

/// Checks with a dry run whether a seeming edit is the work of an admission policy. None if nothing is left to write.
pub(crate) async fn confirm_change<'a>(
    writer: &Writer,
    namespace: &str,
    change: Change<'a>,
) -> Result<Option<Change<'a>>, kube::Error> {
    match change.existing {
        Some(existing) if change.reverted_field.is_some() => {
            let admitted = writer.dry_run(namespace, change.object).await?;
            Ok(change_after_admission(change.object, &admitted, existing))
        }
        _ => Ok(Some(change)),
    }
}

/// Writes one object, and reports if that has undone somebody's edit. Returns the object as it is stored.
async fn apply_change(writer: &Writer, node: &OverlayNode, change: Change<'_>) -> Result<Value, kube::Error> {
    let Change { object, reverted_field, with_foreign_fields, .. } = change;
    let namespace = names::namespace(node);
    // Server-side apply removes fields that somebody has added only after the operator has become their manager.
    if let Some(existing) = with_foreign_fields {
        writer.take_over_fields(namespace, object, existing).await?;
    }
    let applied = writer.apply(namespace, object).await?;
    // A field that somebody has added is found by comparing the object's spec before and after the write.
    let reverted_field = reverted_field.or_else(|| changed_in_spec(with_foreign_fields?, &applied));
    tracing::info!(
        target: log_target::APPLY,
        namespace,
        kind = object.kind.as_str(),
        name = object.name,
        reverted_field,
        "applied"
    );
    // Tell the user in an event that the edit was undone. If the field still differs from the manifest, an admission
    // policy sets it, and perhaps no person has edited it.
    if let Some(field) = &reverted_field
        && differing_field(&object.manifest, &applied).as_ref() != Some(field)
    {
        writer.report_reverted(node, object, field).await;
    }
    Ok(applied)
}

fn request_failed(object: &DesiredObject, error: &kube::Error) -> Problem {
    Problem::request_failed(object.kind.as_str(), &object.name, error)
}

/// Deletes an object that the spec no longer has, if it exists and `node` controls it. `read` is the result of the
/// caller's GET of that object.
async fn delete_owned<K>(
    writer: &Writer,
    node: &OverlayNode,
    kind: ObjectKind,
    name: &str,
    read: Result<Option<K>, kube::Error>,
) -> Result<(), Problem>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug,
{
    let failed = |error| Problem::request_failed(kind.as_str(), name, &error);
    match read.map_err(failed)?.filter(|object| is_controlled_by(object, node)) {
        Some(object) => writer.delete_unused(kind, &object).await.map_err(failed),
        None => Ok(()),
    }
}

/// Updates `pods` if `object` is the StatefulSet.
fn update_pod_counts(node: &OverlayNode, kind: ObjectKind, object: Option<&Value>, pods: &mut PodCounts) {
    if kind == ObjectKind::StatefulSet
        && let Some(set) = object.and_then(|object| serde_json::from_value::<StatefulSet>(object.clone()).ok())
    {
        *pods = PodCounts::new(node, &set);
    }
}
