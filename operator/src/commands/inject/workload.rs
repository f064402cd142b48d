//! Finds the pods and pod templates in manifests, and warns of sidecar labels that have no effect.
//!
//! Any JSON object with `spec.containers` counts as a pod, however deeply it is nested. So the search works for
//! Deployments, CronJobs, Lists and custom resources without knowing their kinds.
//!
//! A common mistake is to label the Deployment instead of its pod template. On its way down, the search remembers such
//! a misplaced or misspelt label. It warns unless the pod has the real label with the same value.

use overlay_api::build::labels::{SIDECAR, SIDECAR_STATUS};
use overlay_api::manifest::Object;
use overlay_api::resource::{API_VERSION, KIND, OverlayNode};
use serde_json::Value;

/// The manifest that a pod or pod template is part of, such as a Deployment. This is not an owner reference.
#[derive(Clone, Debug, Default)]
pub(super) struct Owner {
    /// The object's file, line, kind and name. Messages begin with this.
    pub(super) title: String,
    /// The object's name. A pod gets a warning if this is the name of an application, but its ServiceAccount is not.
    pub(super) name: String,
    /// The innermost namespace that the manifest names. None stands for the command's default namespace.
    pub(super) namespace: Option<String>,
    /// The innermost misplaced label between the top of the document and the pod.
    misplaced: Option<MisplacedLabel>,
}

/// A label or annotation that was meant to choose a sidecar, and doesn't.
#[derive(Clone, Debug)]
struct MisplacedLabel {
    /// The key and its position, such as "KEY in the labels of the Deployment".
    description: String,
    /// The value of the misplaced label, to compare it with that of the pod's real label.
    value: Value,
}

/// A pod or pod template.
#[derive(Debug)]
pub(super) struct Pod<'a> {
    pub(super) owner: Owner,
    pub(super) value: &'a mut Value,
}

/// An OverlayNode in the manifests.
#[derive(Debug)]
pub(super) struct Mesh {
    pub(super) name: String,
    /// None stands for the command's default namespace.
    namespace: Option<String>,
    value: Value,
}

impl Mesh {
    pub(super) fn namespace<'a>(&'a self, default_namespace: &'a str) -> &'a str {
        self.namespace.as_deref().unwrap_or(default_namespace)
    }

    /// `live` with the spec of this manifest. None if the result is invalid, which kubectl reports.
    ///
    /// A field that the manifest lacks stays, because `kubectl apply` keeps the fields that it has not set itself.
    pub(super) fn applied_to(&self, live: &OverlayNode) -> Option<OverlayNode> {
        let mut node = serde_json::to_value(live).ok()?;
        merge_patch(node.get_mut("spec")?, &self.value["spec"]);
        serde_json::from_value(node).ok()
    }
}

/// Applies a JSON merge patch (RFC 7386): objects are merged, null removes a member, and all else is replaced.
fn merge_patch(target: &mut Value, patch: &Value) {
    let (Value::Object(members), Value::Object(changes)) = (&mut *target, patch) else {
        return target.clone_from(patch);
    };
    for (name, change) in changes {
        if change.is_null() {
            members.remove(name);
        } else {
            merge_patch(members.entry(name).or_insert(Value::Null), change);
        }
    }
}

/// The result of searching the manifests.
#[derive(Debug, Default)]
pub(super) struct Contents<'a> {
    pub(super) pods: Vec<Pod<'a>>,
    /// The user gets an error if the cluster lacks one of these, and a warning if one changes a pod's entry.
    pub(super) meshes: Vec<Mesh>,
    pub(super) warnings: Vec<String>,
    /// The titles of Namespaces that have the label.
    labelled_namespaces: Vec<String>,
}

/// The value of the label that asks for a sidecar.
pub(super) fn mesh_label(pod: &Value) -> Option<&str> {
    pod["metadata"]["labels"][SIDECAR].as_str()
}

impl<'a> Contents<'a> {
    /// Searches all documents, and collects the warnings. `location` is a document's file and line.
    pub(super) fn of(objects: &'a mut [Object]) -> Self {
        let mut contents = Self::default();
        for Object { location, value } in objects {
            if !is_resource(value) {
                contents
                    .warnings
                    .push(format!("{location}: kubectl will refuse this document: it needs apiVersion and kind"));
            }
            contents.search(value, location, &Owner { title: location.clone(), ..Owner::default() });
        }
        // Other injectors obey a label on the Namespace. Such a label is harmless only if every pod has the label too.
        let labelled_pods = contents.pods.iter().filter(|pod| mesh_label(pod.value).is_some()).count();
        if labelled_pods == 0 || labelled_pods < contents.pods.len() {
            let advice = "has no effect on a Namespace: add it to the labels of each pod template that needs a sidecar";
            let titles = contents.labelled_namespaces.iter();
            contents.warnings.extend(titles.map(|title| format!("{title}: the label {SIDECAR} {advice}")));
        }
        // The command would add nothing. Say so, unless a more specific warning may already explain why.
        if labelled_pods == 0 && contents.warnings.is_empty() {
            contents
                .warnings
                .push(format!("no sidecar is added, since no pod or pod template has the label {SIDECAR}"));
        }
        contents
    }

    /// Searches `value` recursively. `outer` is the owner of the JSON that contains `value`.
    fn search(&mut self, value: &'a mut Value, location: &str, outer: &Owner) {
        let is_pod = value["spec"]["containers"].is_array();
        // A pod, or any object with metadata, may change the owner. Other JSON keeps the outer owner.
        let inner = (is_pod || value["metadata"].is_object()).then(|| outer.enter(value, location, is_pod));
        let owner = inner.as_ref().unwrap_or(outer);
        if value["kind"] == KIND && value["apiVersion"] == API_VERSION {
            // Its `podOverrides` look like a pod, but must get no sidecar.
            self.meshes.push(Mesh {
                name: owner.name.clone(),
                namespace: owner.namespace.clone(),
                value: value.clone(),
            });
            return;
        }
        if is_pod {
            if let Some(mistake) = owner.label_mistake(value) {
                self.warnings.push(format!("{}: {mistake}", owner.title));
            }
            self.pods.push(Pod { owner: owner.clone(), value });
            return;
        }
        if value["kind"] == "Namespace" && mesh_label(value).is_some() {
            self.labelled_namespaces.push(owner.title.clone());
        }
        // A patch or a custom resource may label its pods without having their containers. The search below then finds
        // no pod, and the user gets a warning.
        let labels_its_pods = is_resource(value) && contains_label(&value["spec"]);
        let pods_before = self.pods.len();
        match value {
            Value::Object(fields) => {
                for field in fields.values_mut() {
                    self.search(field, location, owner);
                }
            }
            Value::Array(items) => {
                for item in items {
                    self.search(item, location, owner);
                }
            }
            _ => {}
        }
        if labels_its_pods && self.pods.len() == pods_before {
            self.warnings.push(format!(
                "{}: it has the label {SIDECAR}, but no pod template with spec.containers to add a sidecar to: \
                 run inject on complete manifests, or let the cluster add the sidecar",
                owner.title
            ));
        }
    }
}

impl Owner {
    /// Returns the owner of everything inside `value`: this owner, updated with the kind and metadata of `value`.
    fn enter(&self, value: &Value, location: &str, is_pod: bool) -> Self {
        let mut owner = self.clone();
        let metadata = &value["metadata"];
        if let Some(kind) = value["kind"].as_str() {
            let name = metadata["name"].as_str().or(metadata["generateName"].as_str()).unwrap_or_default();
            owner.title = format!("{location}: {kind} {name}");
            owner.name = name.to_owned();
        }
        if let Some(namespace) = metadata["namespace"].as_str().filter(|namespace| !namespace.is_empty()) {
            owner.namespace = Some(namespace.to_owned());
        }
        // Look for the label wherever a user may have put it by mistake. An "outer template" has metadata, but neither
        // a kind nor containers, like the `jobTemplate` of a CronJob.
        let holder = value["kind"].as_str().unwrap_or(if is_pod { "pod template" } else { "outer template" });
        for (field, entries) in
            [("metadata", metadata), ("annotations", &metadata["annotations"]), ("labels", &metadata["labels"])]
        {
            let is_effective = |key: &str| is_pod && field == "labels" && key == SIDECAR;
            let mut entries = entries.as_object().into_iter().flatten();
            if let Some((key, value)) = entries.find(|(key, _)| resembles_label(key) && !is_effective(key)) {
                let description = format!("{key} in the {field} of the {holder}");
                owner.misplaced = Some(MisplacedLabel { description, value: value.clone() });
            }
        }
        owner
    }

    /// Returns a warning if the pod's label is no string, or if a label is misplaced.
    ///
    /// A misplaced label is no mistake if the pod's label has the same value: kustomize and helm put common labels
    /// everywhere.
    fn label_mistake(&self, pod: &Value) -> Option<String> {
        let label = pod["metadata"]["labels"].get(SIDECAR);
        if let Some(value) = label.filter(|value| !value.is_string()) {
            return Some(format!(
                "the label {SIDECAR} is {value}, and adds no sidecar: write the name of an OverlayNode"
            ));
        }
        let misplaced = self.misplaced.as_ref().filter(|misplaced| label != Some(&misplaced.value))?;
        Some(format!(
            "{} has no effect: only the label {SIDECAR} of a pod or pod template, with the name of an OverlayNode, \
             adds a sidecar",
            misplaced.description
        ))
    }
}

fn is_resource(value: &Value) -> bool {
    value["apiVersion"].is_string() && value["kind"].is_string()
}

/// Whether `key` is the sidecar label, a misspelling of it, or a guess such as `overlay.rustyonions.io/inject`.
fn resembles_label(key: &str) -> bool {
    const MAX_TYPOS: usize = 3;
    let key = key.to_lowercase();
    let is_misspelt =
        || key.len().abs_diff(SIDECAR.len()) <= MAX_TYPOS && strsim::osa_distance(&key, SIDECAR) <= MAX_TYPOS;
    let is_guessed = key.contains("rustyonions") && (key.contains("sidecar") || key.contains("inject"));
    // `inject` itself writes the annotation `sidecar-status`, which would look like a guess.
    key != SIDECAR_STATUS && (is_guessed || is_misspelt())
}

/// Whether the label is among any `labels` in `value`, or any `podLabels`, as Helm values call them. Selectors don't
/// count.
fn contains_label(value: &Value) -> bool {
    match value {
        Value::Object(fields) => {
            ["labels", "podLabels"].iter().any(|key| value[key].get(SIDECAR).is_some())
                || fields.values().any(contains_label)
        }
        Value::Array(items) => items.iter().any(contains_label),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_are_found_in_everything_that_has_a_template() {
        let template = || json!({ "spec": { "containers": [] } });
        let value = json!({ "kind": "List", "items": [
            template(),
            { "kind": "Deployment", "metadata": { "namespace": "shop" }, "spec": { "template": template() } },
            { "kind": "CronJob", "spec": { "jobTemplate": { "spec": { "template": template() } } } },
            { "kind": "ConfigMap", "data": { "a": "b" } },
            { "apiVersion": API_VERSION, "kind": KIND, "spec": { "podOverrides": template() } },
        ]});
        let mut objects = [Object { location: String::new(), value }];
        let namespaces: Vec<_> = Contents::of(&mut objects).pods.into_iter().map(|pod| pod.owner.namespace).collect();
        assert_eq!(namespaces, [None, Some("shop".to_owned()), None]);
    }
}
