//! Removes *foreign fields*: fields that somebody has added to an object of the operator, such as a `nodeSelector`.
//!
//! Server-side apply removes only fields that the operator manages. So the operator first declares itself their
//! manager in `metadata.managedFields`, and its next apply removes them or sets them back to their defaults.
//!
//! Three kinds of additions stay:
//!
//! - Labels and annotations, also those of the pod template. `kubectl rollout restart` works by setting one.
//! - Fields that admission webhooks add, because they have no manager.
//! - All fields of a Service except its selector.
//!
//! `managedFields` has an entry for each manager. Its `fieldsV1` is a tree of field names with the prefix `f:`, such as
//! `{"f:spec": {"f:replicas": {}}}`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use overlay_api::build::labels::OPERATOR;
use serde_json::{Value, json};

use super::kind::ObjectKind;

/// Whether an entry of `managedFields` can contain foreign fields. The operator's watches drop all other entries from
/// their caches, to save memory.
#[must_use]
pub(crate) fn may_have_foreign_fields(entry: &ManagedFieldsEntry) -> bool {
    entry.manager.as_deref() != Some(OPERATOR) && entry.fields_v1.as_ref().is_some_and(|f| f.0.get("f:spec").is_some())
}

/// Whether this entry of a StatefulSet's `managedFields` shows that somebody has edited the spec of its pods. A change
/// by an admission policy has no such entry.
#[must_use]
pub(crate) fn is_edit_of_pods(entry: &ManagedFieldsEntry) -> bool {
    let pod_fields = entry.fields_v1.as_ref().and_then(|fields| fields.0.pointer("/f:spec/f:template/f:spec"));
    may_have_foreign_fields(entry) && pod_fields.is_some()
}

/// The `managedFields` of `object` with the operator as the manager of the foreign fields. None if it has none.
///
/// This function sends no request. `Writer::take_over_fields` patches the result into the object. The diff and the
/// rolling restart call it only to learn whether there are foreign fields.
#[must_use]
pub(crate) fn taken_over(kind: ObjectKind, object: &Value) -> Option<Vec<Value>> {
    let mut entries = object["metadata"]["managedFields"].as_array()?.clone();
    let mut taken = Vec::new();
    for entry in entries.iter_mut().filter(|entry| entry["manager"] != OPERATOR) {
        if let Some(fields) = entry.get_mut("fieldsV1") {
            taken.extend(take(kind, fields));
        }
    }
    if taken.is_empty() {
        return None;
    }

    // Add the fields to the entry of the operator's applies, which may not exist yet.
    let own_index = entries.iter().position(|entry| entry["manager"] == OPERATOR && entry["operation"] == "Apply");
    let mut own = own_index.map(|index| entries.remove(index)).unwrap_or_else(|| {
        json!({ "manager": OPERATOR, "operation": "Apply", "apiVersion": object["apiVersion"], "fieldsType": "FieldsV1" })
    });
    for spec in taken {
        merge(&mut own, json!({ "fieldsV1": { "f:spec": spec } }));
    }
    entries.push(own);
    Some(entries)
}

/// Removes the foreign fields from `fields`, the `fieldsV1` of another manager. Returns them as a tree that begins
/// below `f:spec`, or None if that manager has none.
fn take(kind: ObjectKind, fields: &mut Value) -> Option<Value> {
    if kind == ObjectKind::Service {
        return Some(json!({ "f:selector": remove(fields, &["f:spec", "f:selector"])? }));
    }
    // Take the whole spec, but leave the pod template's labels and annotations to their manager.
    let kept = remove(fields, &["f:spec", "f:template", "f:metadata"]);
    let spec = remove(fields, &["f:spec"]);
    if let Some(metadata) = kept {
        merge(fields, json!({ "f:spec": { "f:template": { "f:metadata": metadata } } }));
    }
    spec
}

/// Removes and returns the subtree at `path`. Also removes the parents that become empty, because `{}` in `fieldsV1`
/// means that the manager owns that field itself.
fn remove(fields: &mut Value, path: &[&str]) -> Option<Value> {
    let fields = fields.as_object_mut()?;
    let (first, rest) = path.split_first()?;
    if rest.is_empty() {
        return fields.remove(*first);
    }
    let parent = fields.get_mut(*first)?;
    let removed = remove(parent, rest)?;
    if *parent == json!({}) {
        fields.remove(*first);
    }
    Some(removed)
}

/// Adds the tree of field names `from` to the tree `into`.
fn merge(into: &mut Value, from: Value) {
    if let (Value::Object(into), Value::Object(from)) = (into, from) {
        for (key, value) in from {
            merge(into.entry(key).or_insert_with(|| json!({})), value);
        }
    }
}
