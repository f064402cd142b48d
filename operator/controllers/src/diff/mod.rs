//! Compares the desired objects with the existing ones, and finds those that have to be applied.
//!
//! Existing objects contain fields that the API server and others have set. So an object is
//! unchanged if its desired fields are a subset of the existing ones: quantities are compared by
//! value, and lists that server-side apply merges may have more elements, in another order.
//!
//! A subset does not show fields that are no longer desired. For these, each object carries an
//! annotation with a digest of everything that was desired when it was last applied.
//!
//! The digest also tells who has caused a difference. If it has changed, the operator wants something new. If it is the
//! same, somebody has edited the object, as with `kubectl scale`. Applying then *reverts* the edit, and warns the user.
//! Or an admission policy has rewritten the field, and would do so again. A dry run tells these two cases apart: see
//! [`change_after_admission`].

use kube::ResourceExt;
use overlay_api::build::{Objects, labels};
use overlay_api::reason::Reason;
use overlay_api::resource::{GROUP, KIND, equal_quantities};
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::k8s::foreign_fields;
use crate::k8s::kind::ObjectKind;
use crate::problem::Problem;

/// The annotation with the digest of the desired object. It is a desired field itself, so a new digest causes a write.
pub(crate) const DIGEST: &str = "overlay.rustyonions.io/applied";

/// An owned object as it should be. No `Debug`: Secrets contain private keys.
#[derive(Clone, PartialEq)]
pub(crate) struct DesiredObject {
    pub kind: ObjectKind,
    pub name: String,
    /// The manifest to apply.
    pub manifest: Value,
}

impl DesiredObject {
    pub(crate) fn new<K: Serialize + ResourceExt>(kind: ObjectKind, object: &K) -> Result<Self, Problem> {
        let manifest = serde_json::to_value(object).map_err(|e| Problem::invalid_spec(&e))?;
        Ok(Self::from_manifest(kind, object.name_any(), manifest))
    }

    /// Everything in `objects`, in the order in which it has to be applied.
    pub(crate) fn all(objects: &Objects) -> Result<Vec<Self>, Problem> {
        // The StatefulSet comes last, so that its pods find their ServiceAccount, Secrets and configuration. `before`
        // and `after` are the objects that every mesh has, on either side of the clients' Secrets and the
        // NetworkPolicy.
        let tls = objects.tls.as_ref().map(|tls| Self::new(ObjectKind::Secret, tls));
        let before = [
            Self::new(ObjectKind::ServiceAccount, &objects.service_account),
            Self::new(ObjectKind::Secret, &objects.token),
            Self::new(ObjectKind::ConfigMap, &objects.config),
        ];
        let clients = objects.clients.iter().map(|secret| Self::new(ObjectKind::Secret, secret));
        let policy = objects.network_policy.as_ref().map(|policy| Self::new(ObjectKind::NetworkPolicy, policy));
        let after = [
            Self::new(ObjectKind::Service, &objects.peers),
            Self::new(ObjectKind::Service, &objects.client),
            Self::new(ObjectKind::PodDisruptionBudget, &objects.disruption_budget),
            Self::new(ObjectKind::StatefulSet, &objects.stateful_set),
        ];
        tls.into_iter().chain(before).chain(clients).chain(policy).chain(after).collect()
    }

    /// Adds the digest to `manifest`.
    fn from_manifest(kind: ObjectKind, name: String, mut manifest: Value) -> Self {
        // The digest leaves out a StatefulSet's `partition`, the ordinal below which Kubernetes updates no pod. The
        // operator raises it whenever it changes the pod template, also to revert somebody's edit of that template. If
        // that changed the digest, the revert would look like a new spec, and the user would get no warning.
        let mut without_partition = manifest.clone();
        if let Some(partition) = without_partition.pointer_mut("/spec/updateStrategy/rollingUpdate/partition") {
            *partition = Value::Null;
        }
        let digest = digest(&without_partition);
        let metadata = object_entry(&mut manifest, "metadata");
        if let Value::Object(annotations) = object_entry(metadata, "annotations") {
            annotations.insert(DIGEST.to_owned(), Value::String(digest));
        }
        Self { kind, name, manifest }
    }
}

/// Identifies a manifest, or a part of one, by 16 hexadecimal digits.
#[must_use]
pub(crate) fn digest(manifest: &Value) -> String {
    blake3::hash(manifest.to_string().as_bytes()).to_hex()[..16].to_owned()
}

/// The object under `key`, which is created if it is missing.
fn object_entry<'a>(object: &'a mut Value, key: &str) -> &'a mut Value {
    if !object.get(key).is_some_and(Value::is_object) {
        object[key] = json!({});
    }
    &mut object[key]
}

/// The OverlayNode that owns the desired objects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner<'a> {
    pub name: &'a str,
    pub uid: &'a str,
}

/// An existing object that does not belong to the OverlayNode, but has a name that it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Conflict {
    /// It belongs to something else.
    Foreign {
        kind: ObjectKind,
        name: String,
        /// Who created it, if known: kind and name of its controller, or the program in its label.
        owner: Option<String>,
    },
    /// It belongs to a deleted OverlayNode with the same name, and Kubernetes will delete it.
    Leftover { kind: ObjectKind, name: String },
}

/// An object that has to be applied.
pub(crate) struct Change<'a> {
    pub object: &'a DesiredObject,
    /// None if the object has to be created.
    pub existing: Option<&'a Value>,
    /// The path of a field that somebody else has changed since the operator applied the same manifest.
    pub reverted_field: Option<String>,
    /// The existing object, if it has [foreign fields](foreign_fields) to remove.
    pub with_foreign_fields: Option<&'a Value>,
}

/// Returns the objects that have to be applied. `existing` has an entry for each desired object, in
/// the same order.
///
/// # Errors
/// Existing objects belong to something else. All of them are returned, so that they can be
/// resolved at once.
pub(crate) fn diff<'a>(
    desired: &'a [DesiredObject],
    existing: &'a [Option<Value>],
    owner: Owner<'_>,
) -> Result<Vec<Change<'a>>, Vec<Conflict>> {
    let mut changed = Vec::new();
    let mut conflicts = Vec::new();
    for (desired, existing) in desired.iter().zip(existing) {
        match existing {
            None => changed.push(Change {
                object: desired,
                existing: None,
                reverted_field: None,
                with_foreign_fields: None,
            }),
            Some(existing) => match check_owner(desired, existing, owner) {
                Err(conflict) => conflicts.push(conflict),
                Ok(()) => changed.extend(change(desired, existing)),
            },
        }
    }
    if conflicts.is_empty() { Ok(changed) } else { Err(conflicts) }
}

/// Compares one object that belongs to the OverlayNode. None if it needs no write.
pub(crate) fn change<'a>(object: &'a DesiredObject, existing: &'a Value) -> Option<Change<'a>> {
    compare(object, &object.manifest, existing)
}

/// Like [`change`], but expects the values of `admitted`, which is the result of a dry run of `object`.
pub(crate) fn change_after_admission<'a>(
    object: &'a DesiredObject,
    admitted: &Value,
    existing: &'a Value,
) -> Option<Change<'a>> {
    compare(object, &desired_fields(&object.manifest, admitted), existing)
}

/// The part of `admitted` that `manifest` sets. The rest, such as the status, may change at any time.
fn desired_fields(manifest: &Value, admitted: &Value) -> Value {
    let Value::Object(fields) = manifest else { return admitted.clone() };
    fields.iter().filter_map(|(key, field)| Some((key.clone(), desired_fields(field, admitted.get(key)?)))).collect()
}

fn compare<'a>(object: &'a DesiredObject, expected: &Value, existing: &'a Value) -> Option<Change<'a>> {
    if let Some(path) = differing_field(expected, existing) {
        // A difference despite the same digest is somebody's edit. The exception is the partition, which the digest
        // leaves out: the operator itself changes it at each step of a rolling restart.
        let is_reverted = !path.ends_with(".partition") && was_applied(object, existing);
        let reverted_field = is_reverted.then_some(path);
        return Some(Change { object, existing: Some(existing), reverted_field, with_foreign_fields: None });
    }
    // Foreign fields are removed only once nothing else differs. Comparing the object before and after that write then
    // shows which field somebody had set: see `changed_in_spec`.
    let has_foreign_fields = foreign_fields::taken_over(object.kind, existing).is_some();
    has_foreign_fields.then_some(Change {
        object,
        existing: Some(existing),
        reverted_field: None,
        with_foreign_fields: Some(existing),
    })
}

/// Finds objects that the spec no longer has. The operator may not list Secrets, so the mesh's ConfigMap names the
/// optional objects in annotations: the Secrets of clients, and the NetworkPolicy.
///
/// Returns the names that the existing ConfigMap has in `annotation`, and the desired one does not.
#[must_use]
pub(crate) fn removed(annotation: &str, desired: &[DesiredObject], existing: &[Option<Value>]) -> Vec<String> {
    let names = |object: &Value| -> Vec<String> {
        let names = object["metadata"]["annotations"][annotation].as_str().unwrap_or_default();
        names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect()
    };
    let pairs = desired.iter().zip(existing).filter(|(desired, _)| desired.kind == ObjectKind::ConfigMap);
    let removed = pairs.filter_map(|(desired, existing)| {
        let kept = names(&desired.manifest);
        Some(names(existing.as_ref()?).into_iter().filter(move |name| !kept.contains(name)))
    });
    removed.flatten().collect()
}

/// Whether the operator has applied the same manifest before.
fn was_applied(desired: &DesiredObject, existing: &Value) -> bool {
    let digest = |object: &Value| object["metadata"]["annotations"][DIGEST].clone();
    digest(&desired.manifest) == digest(existing)
}

/// Checks that an existing object belongs to the OverlayNode, so that the operator may write it.
///
/// An object without a controller belongs to the OverlayNode if it has its label: backups may restore objects without
/// owner references.
fn check_owner(desired: &DesiredObject, existing: &Value, owner: Owner<'_>) -> Result<(), Conflict> {
    let kind = desired.kind;
    let name = desired.name.clone();
    let references = existing.pointer("/metadata/ownerReferences").and_then(Value::as_array);
    let controller = references.into_iter().flatten().find(|r| r["controller"] == true);
    let Some(controller) = controller else {
        let is_labelled = existing["metadata"]["labels"][labels::NAME] == *owner.name;
        let owner = creator(kind, &name, existing);
        return if is_labelled { Ok(()) } else { Err(Conflict::Foreign { kind, name, owner }) };
    };
    if controller["uid"] == *owner.uid {
        return Ok(());
    }
    let text = |key: &str| controller[key].as_str().unwrap_or_default().to_owned();
    let group = text("apiVersion").split_once('/').map(|(group, _)| group.to_owned());
    // An OverlayNode with the same name but another UID is a deleted predecessor.
    if text("kind") == KIND && text("name") == owner.name && group.as_deref() == Some(GROUP) {
        return Err(Conflict::Leftover { kind, name });
    }
    Err(Conflict::Foreign { kind, name, owner: Some(format!("{}/{}", text("kind"), text("name"))) })
}

/// The program that created an object without a controller, if it is known.
fn creator(kind: ObjectKind, name: &str, existing: &Value) -> Option<String> {
    // Kubernetes creates these without a label for it.
    if matches!((kind, name), (ObjectKind::Service, "kubernetes") | (ObjectKind::ServiceAccount, "default")) {
        return Some("Kubernetes".to_owned());
    }
    let program = existing["metadata"]["labels"][labels::MANAGED_BY].as_str();
    // The operator's own label names no other owner: the object has no controller, and may be left over.
    program.filter(|program| *program != labels::OPERATOR).map(str::to_owned)
}

/// Reports `conflicts` as one problem. Foreign objects need a person; leftovers disappear by
/// themselves. The message suggests a deletion only if none of the objects has a known owner.
#[must_use]
pub(crate) fn conflict_problem(conflicts: &[Conflict]) -> Problem {
    let mut foreign = Vec::new();
    let mut leftovers = Vec::new();
    let mut has_known_owner = false;
    for conflict in conflicts {
        match conflict {
            Conflict::Foreign { kind, name, owner: Some(owner) } => {
                has_known_owner = true;
                foreign.push(format!("{kind} {name} (of {owner})"));
            }
            Conflict::Foreign { kind, name, owner: None } => {
                foreign.push(format!("{kind} {name} (without the label of this OverlayNode)"));
            }
            Conflict::Leftover { kind, name } => leftovers.push(format!("{kind} {name}")),
        }
    }
    if foreign.is_empty() {
        let message =
            format!("waiting for Kubernetes to delete objects of the previous OverlayNode: {}", leftovers.join(", "));
        return Problem { reason: Reason::AwaitingCollection, message };
    }
    let message = format!(
        "objects that belong to something else have names that this OverlayNode needs: {}; {}",
        foreign.join(", "),
        if has_known_owner {
            "give the OverlayNode another name"
        } else {
            "delete them if nothing uses them, or give the OverlayNode another name"
        },
    );
    Problem { reason: Reason::NameConflict, message }
}

/// The path of a field in the `spec` of `before` that is gone or has another value in `after`. After a write that has
/// removed foreign fields, this names such a field for the user's warning.
#[must_use]
pub(crate) fn changed_in_spec(before: &Value, after: &Value) -> Option<String> {
    difference(&before["spec"], &after["spec"], "spec", "").map(|path| format!("spec{path}"))
}

/// The path of the first field of `desired` that `existing` lacks or that has another value there.
#[must_use]
pub(crate) fn differing_field(desired: &Value, existing: &Value) -> Option<String> {
    difference(desired, existing, "", "").map(|path| path.trim_start_matches('.').to_owned())
}

/// Whether `existing` has every field of `desired`, with the same value.
#[must_use]
pub(crate) fn is_subset(desired: &Value, existing: &Value) -> bool {
    difference(desired, existing, "", "").is_none()
}

/// The path of a field of `desired` that `existing` lacks or that has another value there, such as
/// `.spec.ports[0].port`. The path is relative: it is empty if the compared values themselves differ. None means that
/// nothing differs.
///
/// `field` is the key of the compared value, and `parent` is the key of the object around it, such as `cpu` and
/// `limits`. They only serve to recognise quantities and merged lists. Callers pass "" where there is no such key, as
/// at the top of a manifest.
fn difference(desired: &Value, existing: &Value, field: &str, parent: &str) -> Option<String> {
    let is_equal = match (desired, existing) {
        (Value::Object(desired), Value::Object(existing)) => return object_difference(desired, existing, field),
        (Value::Array(desired), Value::Array(existing)) => return array_difference(desired, existing, field, parent),
        (Value::String(a), Value::String(b)) if is_quantity(field, parent) => equal_quantities(a, b),
        _ => desired == existing,
    };
    (!is_equal).then(String::new)
}

/// Fields of a pod that the API server omits if they are `false` or 0.
const OMITTED_IF_ZERO: [&str; 9] =
    ["hostIPC", "hostNetwork", "hostPID", "hostPort", "initialDelaySeconds", "readOnly", "stdin", "stdinOnce", "tty"];

fn object_difference(desired: &Map<String, Value>, existing: &Map<String, Value>, field: &str) -> Option<String> {
    desired.iter().find_map(|(key, desired)| {
        // Within this closure, None means that the field is equal, and the search goes on. An empty subpath means that
        // the field itself is missing.
        let subpath = match existing.get(key) {
            Some(existing) => difference(desired, existing, key, field)?,
            None if is_omitted(key, desired) => return None,
            None => String::new(),
        };
        Some(format!(".{key}{subpath}"))
    })
}

/// Whether the API server omits the field `key` if it has this value.
fn is_omitted(key: &str, value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(s) => s.is_empty(),
        Value::Array(a) => a.is_empty(),
        Value::Object(o) => o.is_empty(),
        // Of most fields, it keeps `false` and 0: they differ from the default.
        other => (*other == false || *other == 0) && OMITTED_IF_ZERO.contains(&key),
    }
}

/// Like `difference`, for lists. In a merged list, each desired element may match any existing one. Other lists must
/// match element by element.
fn array_difference(desired: &[Value], existing: &[Value], field: &str, parent: &str) -> Option<String> {
    if !is_merged(field) && desired.len() != existing.len() {
        return Some(String::new());
    }
    desired.iter().enumerate().find_map(|(index, desired)| {
        let compare = |existing: &Value| difference(desired, existing, field, parent);
        let subpath = if is_merged(field) {
            if existing.iter().any(|existing| compare(existing).is_none()) {
                return None;
            }
            // No element matches. An element with the same name gives a more precise path.
            let same_name = existing.iter().find(|existing| existing["name"] == desired["name"]);
            same_name.and_then(compare).unwrap_or_default()
        } else {
            compare(existing.get(index)?)?
        };
        Some(format!("[{index}]{subpath}"))
    })
}

/// Whether server-side apply merges the list, so that others may add elements. Any other list is replaced as
/// a whole.
fn is_merged(field: &str) -> bool {
    matches!(
        field,
        "claims"
            | "containers"
            | "env"
            | "hostAliases"
            | "imagePullSecrets"
            | "initContainers"
            | "ownerReferences"
            | "ports"
            | "resourceClaims"
            | "schedulingGates"
            | "topologySpreadConstraints"
            | "volumeDevices"
            | "volumeMounts"
            | "volumes"
    )
}

/// Whether the field is a Kubernetes quantity. The API server rewrites those, for example `1000m` as `1`.
fn is_quantity(field: &str, parent: &str) -> bool {
    matches!(parent, "limits" | "requests") || matches!(field, "divisor" | "sizeLimit")
}

#[cfg(test)]
mod tests;
