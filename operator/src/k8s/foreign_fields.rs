//! Removes *foreign fields*: fields that somebody has added to an owned object, such as a `nodeSelector`.
//!
//! Server-side apply removes only fields that the operator manages. So the operator first declares itself their
//! manager in `metadata.managedFields`, and its next apply removes them or sets them back to their defaults.
//!
//! Labels and annotations stay, also those of the pod template: `kubectl rollout restart` works with one. So does what
//! admission webhooks add, which has no manager, and all of a Service but its selector.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use serde_json::{Value, json};

use super::kind::ObjectKind;
use crate::build::labels::OPERATOR;

/// Whether an entry of `managedFields` can contain foreign fields. The caches keep no other entries.
#[must_use]
pub(crate) fn may_have_some(entry: &ManagedFieldsEntry) -> bool {
    entry.manager.as_deref() != Some(OPERATOR) && entry.fields_v1.as_ref().is_some_and(|f| f.0.get("f:spec").is_some())
}

/// The `managedFields` of `object` with the operator as the manager of the foreign fields. None if it has none.
#[must_use]
pub(crate) fn taken_over(kind: ObjectKind, object: &Value) -> Option<Vec<Value>> {
    let mut entries = object["metadata"]["managedFields"].as_array()?.clone();
    let others = entries.iter_mut().filter(|entry| entry["manager"] != OPERATOR);
    let taken: Vec<Value> = others.filter_map(|entry| take(kind, entry.get_mut("fieldsV1")?)).collect();
    if taken.is_empty() {
        return None;
    }
    let own = entries.iter().position(|entry| entry["manager"] == OPERATOR && entry["operation"] == "Apply");
    let mut own = own.map(|index| entries.remove(index)).unwrap_or_else(|| {
        json!({ "manager": OPERATOR, "operation": "Apply", "apiVersion": object["apiVersion"], "fieldsType": "FieldsV1" })
    });
    for spec in taken {
        merge(&mut own, json!({ "fieldsV1": { "f:spec": spec } }));
    }
    entries.push(own);
    Some(entries)
}

/// Removes the foreign fields from the set that one manager has, and returns them.
fn take(kind: ObjectKind, fields: &mut Value) -> Option<Value> {
    if kind == ObjectKind::Service {
        return Some(json!({ "f:selector": remove(fields, &["f:spec", "f:selector"])? }));
    }
    let kept = remove(fields, &["f:spec", "f:template", "f:metadata"]);
    let spec = remove(fields, &["f:spec"]);
    if let Some(metadata) = kept {
        merge(fields, json!({ "f:spec": { "f:template": { "f:metadata": metadata } } }));
    }
    spec
}

/// Removes a member, and the parents that it leaves empty: an empty one would stand for the whole field.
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

fn merge(into: &mut Value, from: Value) {
    if let (Value::Object(into), Value::Object(from)) = (into, from) {
        from.into_iter().for_each(|(key, value)| merge(into.entry(key).or_insert_with(|| json!({})), value));
    }
}
