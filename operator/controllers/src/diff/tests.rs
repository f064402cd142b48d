use serde_json::json;

use super::*;

const UID: &str = "11111111-2222-3333-4444-555555555555";

fn owner() -> Owner<'static> {
    Owner { name: "mesh", uid: UID }
}

fn desired(manifest: &Value) -> DesiredObject {
    let kind = match manifest["kind"].as_str() {
        Some("Service") => ObjectKind::Service,
        Some("ConfigMap") => ObjectKind::ConfigMap,
        _ => ObjectKind::StatefulSet,
    };
    let name = manifest["metadata"]["name"].as_str().unwrap().to_owned();
    DesiredObject::from_manifest(kind, name, manifest.clone())
}

/// An object as the builder makes it, and the same object as an API server (1.37) stored it.
fn pair(built: &str, stored: &str) -> (DesiredObject, Value) {
    let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    let desired = desired(&parse(built));
    let mut existing = parse(stored);
    existing["metadata"]["annotations"][DIGEST] = desired.manifest["metadata"]["annotations"][DIGEST].clone();
    (desired, existing)
}

fn stateful_set() -> (DesiredObject, Value) {
    pair(include_str!("../../../api/src/build/objects/stateful-set.json"), include_str!("live-stateful-set.json"))
}

fn is_changed(desired: &DesiredObject, existing: &Value) -> bool {
    let existing = [Some(existing.clone())];
    !diff(std::slice::from_ref(desired), &existing, owner()).unwrap().is_empty()
}

#[test]
fn defaults_of_the_api_server_are_no_change() {
    let (desired, existing) = stateful_set();
    assert!(!is_changed(&desired, &existing));
    let (desired, existing) = pair(include_str!("service.json"), include_str!("live-service.json"));
    assert!(!is_changed(&desired, &existing));
}

/// Changes one field of the existing object at a time.
#[test]
fn a_different_field_is_a_change() {
    let table: [(&str, Value); 12] = [
        ("/spec/replicas", json!(2)),
        ("/spec/template/spec/containers/0/image", json!("other")),
        ("/spec/template/spec/containers/0/args/0", json!("check")),
        ("/spec/template/spec/containers/0/args", json!(["run"])),
        ("/spec/template/spec/containers/0/ports/0/containerPort", json!(1)),
        ("/spec/template/spec/containers/0/securityContext/capabilities/drop", json!(["ALL", "NET_RAW"])),
        ("/spec/template/spec/automountServiceAccountToken", json!(true)),
        ("/spec/template/spec/volumes/3/emptyDir/medium", json!("")),
        ("/spec/template/spec/volumes/1", Value::Null),
        ("/metadata/labels", json!({ "overlay.rustyonions.io/name": "mesh" })),
        ("/metadata/annotations", json!({ DIGEST: "of another manifest" })),
        ("/metadata/annotations", Value::Null),
    ];
    let (desired, existing) = stateful_set();
    for (pointer, value) in table {
        let mut existing = existing.clone();
        *existing.pointer_mut(pointer).unwrap_or_else(|| panic!("{pointer} is not in the existing object")) = value;
        assert!(is_changed(&desired, &existing), "{pointer}");
    }
}

#[test]
fn a_reverted_change_names_the_field() {
    let (desired, existing) = stateful_set();
    let reverted = |pointer: &str, value: Value| {
        let mut existing = existing.clone();
        *existing.pointer_mut(pointer).unwrap() = value;
        diff(std::slice::from_ref(&desired), &[Some(existing)], owner()).unwrap()[0].reverted_field.clone()
    };
    assert_eq!(reverted("/spec/replicas", json!(2)).as_deref(), Some("spec.replicas"));
    let image = reverted("/spec/template/spec/containers/0/image", json!("other"));
    assert_eq!(image.as_deref(), Some("spec.template.spec.containers[0].image"));
    let digest = format!("/metadata/annotations/{}", DIGEST.replace('/', "~1"));
    assert_eq!(reverted(&digest, json!("of another manifest")), None, "the operator changes it");
}

#[test]
fn fields_of_others_are_no_change() {
    let (desired, mut existing) = stateful_set();
    existing["metadata"]["annotations"]["deployment.example/restartedAt"] = json!("now");
    existing["spec"]["template"]["metadata"]["annotations"]["kubectl.kubernetes.io/restartedAt"] = json!("now");
    existing["spec"]["template"]["spec"]["containers"].as_array_mut().unwrap().insert(0, json!({ "name": "proxy" }));
    existing["spec"]["template"]["spec"]["containers"][1]["env"]
        .as_array_mut()
        .unwrap()
        .insert(0, json!({ "name": "X" }));
    existing["spec"]["template"]["spec"]["volumes"].as_array_mut().unwrap().reverse();
    assert!(!is_changed(&desired, &existing));
}

/// The digest shows it; a comparison of fields would not.
#[test]
fn a_removed_field_is_a_change() {
    let base = json!({ "kind": "StatefulSet", "metadata": { "name": "mesh" }, "spec": { "replicas": 3 } });
    let mut selected = base.clone();
    selected["spec"]["nodeSelector"] = json!({ "disk": "fast" });
    let mut existing = desired(&selected).manifest;
    existing["metadata"]["ownerReferences"] = json!([{ "uid": UID, "controller": true }]);
    assert!(!is_changed(&desired(&selected), &existing));
    assert!(is_changed(&desired(&base), &existing));
}

#[test]
fn quantities_compare_by_value_and_empty_equals_absent() {
    for (desired, existing, same) in [
        (json!({ "limits": { "cpu": "1000m" } }), json!({ "limits": { "cpu": "1" } }), true),
        (json!({ "requests": { "memory": "1024Mi" } }), json!({ "requests": { "memory": "1Gi" } }), true),
        (json!({ "sizeLimit": "1024Ki" }), json!({ "sizeLimit": "1Mi" }), true),
        (json!({ "limits": { "cpu": "1000m" } }), json!({ "limits": { "cpu": "2" } }), false),
        (json!({ "name": "1000m" }), json!({ "name": "1" }), false),
        (json!({ "a": {}, "b": [], "c": null, "d": "" }), json!({}), true),
        (json!({ "a": false }), json!({}), false),
        (json!({ "a": 0 }), json!({}), false),
        (json!({ "tty": false, "hostPort": 0 }), json!({}), true),
        (json!({ "tty": true }), json!({}), false),
        (json!({ "tolerations": [{ "key": "a" }] }), json!({ "tolerations": [{ "key": "a" }, { "key": "b" }] }), false),
        (json!({ "tolerations": [{ "key": "" }] }), json!({ "tolerations": [{}] }), true),
        (
            json!({ "ports": [{ "containerPort": 1 }, { "containerPort": 2 }] }),
            json!({ "ports": [{ "containerPort": 2, "protocol": "TCP" }, { "containerPort": 1, "protocol": "TCP" }] }),
            true,
        ),
    ] {
        assert_eq!(is_subset(&desired, &existing), same, "{desired} in {existing}");
    }
}

#[test]
fn missing_objects_are_applied_in_order() {
    let all: Vec<DesiredObject> = ["ConfigMap", "Service", "StatefulSet"]
        .map(|kind| desired(&json!({ "kind": kind, "metadata": { "name": "mesh" } })))
        .into();
    let kinds = |existing: &[Option<Value>]| {
        diff(&all, existing, owner()).unwrap().iter().map(|c| c.object.kind).collect::<Vec<_>>()
    };
    assert_eq!(kinds(&[None, None, None]), [ObjectKind::ConfigMap, ObjectKind::Service, ObjectKind::StatefulSet]);
    let mut service = all[1].manifest.clone();
    service["metadata"]["labels"] = json!({ labels::NAME: "mesh" });
    assert_eq!(kinds(&[None, Some(service), None]), [ObjectKind::ConfigMap, ObjectKind::StatefulSet]);
}

#[test]
fn objects_of_other_owners_are_conflicts() {
    let object = desired(&json!({ "kind": "ConfigMap", "metadata": { "name": "mesh-config" } }));
    let kind = ObjectKind::ConfigMap;
    let name = "mesh-config".to_owned();
    let reference = |kind: &str, name: &str, uid: &str, controller: bool| json!({ "apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": kind, "name": name, "uid": uid, "controller": controller });
    let label = json!({ labels::NAME: "mesh" });
    let foreign =
        |owner: Option<&str>| Some(Conflict::Foreign { kind, name: name.clone(), owner: owner.map(str::to_owned) });
    let table = [
        ("its own", json!([reference("OverlayNode", "mesh", UID, true)]), json!({}), None),
        ("without owner, with its label", json!([]), label.clone(), None),
        ("without controller, with its label", json!([reference("App", "app", "9", false)]), label.clone(), None),
        ("without owner and label", json!([]), json!({}), foreign(None)),
        ("with the label of another", json!([]), json!({ labels::NAME: "other" }), foreign(None)),
        (
            "of another controller, with its label",
            json!([reference("App", "app", "9", true)]),
            label.clone(),
            foreign(Some("App/app")),
        ),
        (
            "of another OverlayNode",
            json!([reference("OverlayNode", "other", "9", true)]),
            label.clone(),
            foreign(Some("OverlayNode/other")),
        ),
        (
            "of a deleted OverlayNode with its name",
            json!([reference("OverlayNode", "mesh", "9", true)]),
            label,
            Some(Conflict::Leftover { kind, name: name.clone() }),
        ),
    ];
    for (case, references, labels, want) in table {
        let existing =
            json!({ "metadata": { "name": "mesh-config", "ownerReferences": references, "labels": labels } });
        let got = diff(std::slice::from_ref(&object), &[Some(existing)], owner()).err();
        assert_eq!(got, want.map(|one| vec![one]), "{case}");
    }
}

#[test]
fn all_conflicts_are_reported_at_once() {
    let objects: Vec<DesiredObject> = ["mesh-config", "mesh", "mesh-peers"]
        .map(|name| desired(&json!({ "kind": "Service", "metadata": { "name": name } })))
        .into();
    let foreign = json!({ "metadata": { "name": "any" } });
    let conflicts = diff(&objects, &[Some(foreign.clone()), None, Some(foreign)], owner()).err().unwrap();
    let name = |conflict: &Conflict| match conflict {
        Conflict::Foreign { name, .. } | Conflict::Leftover { name, .. } => name.clone(),
    };
    assert_eq!(conflicts.iter().map(name).collect::<Vec<_>>(), ["mesh-config", "mesh-peers"]);
}

/// Deleting an object of Kubernetes or of another program would do harm, or the program would create it again.
#[test]
fn only_objects_of_nobody_may_be_deleted() {
    let object = |kind: ObjectKind, name: &str| {
        DesiredObject::from_manifest(kind, name.to_owned(), json!({ "metadata": { "name": name } }))
    };
    let helm = json!({ labels::MANAGED_BY: "Helm" });
    for (kind, name, labels, owner) in [
        (ObjectKind::ConfigMap, "mesh-config", json!({}), None),
        (ObjectKind::Service, "kubernetes", json!({ "provider": "kubernetes" }), Some("of Kubernetes")),
        (ObjectKind::ServiceAccount, "default", json!({}), Some("of Kubernetes")),
        (ObjectKind::Service, "mesh", helm, Some("of Helm")),
    ] {
        let existing = json!({ "metadata": { "name": name, "labels": labels } });
        let conflicts = diff(&[object(kind, name)], &[Some(existing)], owner_named(name)).err().unwrap();
        let message = conflict_problem(&conflicts).message;
        assert_eq!(message.contains("delete"), owner.is_none(), "{message}");
        assert!(owner.is_none_or(|owner| message.contains(owner)), "{message}");
    }
}

fn owner_named(name: &str) -> Owner<'_> {
    Owner { name, uid: UID }
}

#[test]
fn secrets_that_the_config_map_no_longer_names_are_removed() {
    let config_map = |clients: &str| {
        let annotations = json!({ labels::CLIENT_SECRETS: clients });
        json!({ "kind": "ConfigMap", "metadata": { "name": "mesh-config", "annotations": annotations } })
    };
    let unnamed = json!({ "kind": "ConfigMap", "metadata": { "name": "mesh-config" } });
    for (existing, now, removed) in [
        (Some(config_map("a,b,c")), config_map("b"), vec!["a", "c"]),
        (Some(config_map("a")), unnamed.clone(), vec!["a"]),
        (Some(unnamed), config_map("a"), vec![]),
        (None, config_map("a"), vec![]),
    ] {
        assert_eq!(super::removed(labels::CLIENT_SECRETS, &[desired(&now)], &[existing]), removed);
    }
}
