//! Finds the pods and pod templates in manifests, and the labels that ask for a sidecar where that has no effect.

use serde_json::Value;

use crate::api::{API_VERSION, KIND};
use crate::build::labels::{SIDECAR, SIDECAR_STATUS};
use crate::manifest::Object;

/// The Kubernetes object that a pod or pod template is part of.
#[derive(Clone, Debug, Default)]
pub(super) struct Owner {
    /// Its file, line, kind and name, with which messages begin.
    pub(super) title: String,
    pub(super) name: String,
    pub(super) namespace: Option<String>,
    /// The innermost one on the way to the pod.
    misplaced: Option<Misplaced>,
}

/// A label or annotation that was meant to choose a sidecar, and doesn't.
#[derive(Clone, Debug)]
struct Misplaced {
    /// Its key, and where it stands.
    description: String,
    value: Value,
}

/// A pod or pod template.
#[derive(Debug)]
pub(super) struct Pod<'a> {
    pub(super) owner: Owner,
    pub(super) value: &'a mut Value,
}

/// What the manifests contain.
#[derive(Debug, Default)]
pub(super) struct Contents<'a> {
    pub(super) pods: Vec<Pod<'a>>,
    /// The names of OverlayNodes.
    pub(super) meshes: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// The titles of Namespaces that have the label.
    labelled_namespaces: Vec<String>,
}

/// The value of the label that asks for a sidecar.
pub(super) fn mesh(pod: &Value) -> Option<&str> {
    pod["metadata"]["labels"][SIDECAR].as_str()
}

impl<'a> Contents<'a> {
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
        let asking = contents.pods.iter().filter(|pod| mesh(pod.value).is_some()).count();
        if asking == 0 || asking < contents.pods.len() {
            let advice = "has no effect on a Namespace: add it to the labels of each pod template that needs a sidecar";
            let titles = contents.labelled_namespaces.iter();
            contents.warnings.extend(titles.map(|title| format!("{title}: the label {SIDECAR} {advice}")));
        }
        if asking == 0 && contents.warnings.is_empty() {
            contents
                .warnings
                .push(format!("no sidecar is added, since no pod or pod template has the label {SIDECAR}"));
        }
        contents
    }

    fn search(&mut self, value: &'a mut Value, location: &str, outer: &Owner) {
        let is_pod = value["spec"]["containers"].is_array();
        let inner = (is_pod || value["metadata"].is_object()).then(|| outer.enter(value, location, is_pod));
        let owner = inner.as_ref().unwrap_or(outer);
        if value["kind"] == KIND && value["apiVersion"] == API_VERSION {
            return self.meshes.push(owner.name.clone());
        }
        if is_pod {
            self.warnings.extend(owner.label_mistake(value).map(|mistake| format!("{}: {mistake}", owner.title)));
            return self.pods.push(Pod { owner: owner.clone(), value });
        }
        if value["kind"] == "Namespace" && mesh(value).is_some() {
            self.labelled_namespaces.push(owner.title.clone());
        }
        let labels_its_pods = is_resource(value) && contains_label(&value["spec"]);
        let before = self.pods.len();
        match value {
            Value::Object(fields) => fields.values_mut().for_each(|field| self.search(field, location, owner)),
            Value::Array(items) => items.iter_mut().for_each(|item| self.search(item, location, owner)),
            _ => {}
        }
        if labels_its_pods && self.pods.len() == before {
            self.warnings.push(format!(
                "{}: it has the label {SIDECAR}, but no pod template with spec.containers to add a sidecar to: \
                 run inject on complete manifests, or let the cluster add the sidecar",
                owner.title
            ));
        }
    }
}

impl Owner {
    /// The owner of what is inside `value`.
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
        let holder = value["kind"].as_str().unwrap_or(if is_pod { "pod template" } else { "outer template" });
        for (field, entries) in
            [("metadata", metadata), ("annotations", &metadata["annotations"]), ("labels", &metadata["labels"])]
        {
            let is_right = |key: &str| is_pod && field == "labels" && key == SIDECAR;
            let mut entries = entries.as_object().into_iter().flatten();
            if let Some((key, value)) = entries.find(|(key, _)| resembles_label(key) && !is_right(key)) {
                let description = format!("{key} in the {field} of the {holder}");
                owner.misplaced = Some(Misplaced { description, value: value.clone() });
            }
        }
        owner
    }

    /// A misplaced label is no mistake if the pod has the same: kustomize and helm put common labels everywhere.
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

/// The label itself, a misspelling, or a key in the manner of other injectors.
fn resembles_label(key: &str) -> bool {
    const MAX_TYPOS: usize = 3;
    let key = key.to_lowercase();
    let is_misspelt =
        || key.len().abs_diff(SIDECAR.len()) <= MAX_TYPOS && strsim::osa_distance(&key, SIDECAR) <= MAX_TYPOS;
    key != SIDECAR_STATUS
        && (key.contains("rustyonions") && (key.contains("sidecar") || key.contains("inject")) || is_misspelt())
}

/// Whether the label is among any labels in `value`. Selectors don't count.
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
