//! What `overlay-operator inject` says and does before it needs a cluster.

use std::fs;

use anyhow::{Result, ensure};
use overlay_tests::programs;
use serde_json::{Value, json};

const LABEL: &str = "overlay.rustyonions.io/sidecar";
const ANNOTATION: &str = "overlay.rustyonions.io/sidecar-status";

/// The manifest that is printed, or None after an error, and standard error.
fn inject(manifest: &Value) -> Result<(Option<Value>, String)> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, manifest.to_string())?;
    let mut command = programs::operator()?;
    command.arg("inject").arg(file.path()).env("KUBECONFIG", "/dev/null");
    let output = command.output()?;
    let printed = output.status.success().then(|| serde_saphyr::from_slice(&output.stdout)).transpose()?;
    Ok((printed, String::from_utf8(output.stderr)?))
}

fn object(kind: &str, mut metadata: Value, spec: Value) -> Value {
    metadata["name"] = "cart".into();
    json!({ "apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec })
}

fn deployment(outer: Value, inner: Value) -> Value {
    object(
        "Deployment",
        outer,
        json!({ "template": { "metadata": inner, "spec": { "containers": [{ "name": "a" }] } } }),
    )
}

#[test]
fn a_label_without_effect_gets_a_warning() -> Result<()> {
    let none = || json!({});
    let label = || json!({ "labels": { LABEL: "mesh" } });
    let job = json!({ "jobTemplate": { "metadata": label(), "spec": deployment(none(), none())["spec"] } });
    let by_hand = json!({ "containers": [{ "name": "overlay-sidecar" }] });
    for (manifest, part) in [
        (
            deployment(label(), none()),
            format!("line 1: Deployment cart: {LABEL} in the labels of the Deployment has no"),
        ),
        (deployment(none(), json!({ "annotations": { LABEL: "mesh" } })), "annotations of the pod template".into()),
        (deployment(none(), json!({ LABEL: "mesh" })), "metadata of the pod template".into()),
        (object("CronJob", none(), job), "labels of the outer template".into()),
        (deployment(none(), json!({ "labels": { "overlay.rustyonion.io/sidecar": "mesh" } })), "rustyonion.io".into()),
        (deployment(none(), json!({ "labels": { "overlay.rustyonions.io/inject": "true" } })), "/inject in".into()),
        (deployment(none(), json!({ "labels": { LABEL: true } })), "is true, and adds no sidecar".into()),
        (object("Namespace", label(), none()), "no effect on a Namespace".into()),
        (object("Prometheus", none(), json!({ "podMetadata": label() })), "no pod template".into()),
        (object("Pod", label(), by_hand), "was not injected, and stays as it is".into()),
        (deployment(none(), none()), "no sidecar is added".into()),
        (json!({ "replicas": 3 }), "needs apiVersion and kind".into()),
    ] {
        let (printed, said) = inject(&manifest)?;
        ensure!(said.lines().count() == 1 && said.starts_with("warning: ") && said.contains(&part), "{part}: {said}");
        assert_eq!(printed, Some(manifest));
    }
    Ok(())
}

#[test]
fn a_label_that_names_no_mesh_is_an_error() -> Result<()> {
    for value in ["", "shop/mesh", "mesh.shop.svc", "Mesh"] {
        let (printed, said) = inject(&deployment(json!({}), json!({ "labels": { LABEL: value } })))?;
        ensure!(printed.is_none() && said.contains("write NAME or NAME.NAMESPACE"), "{value}: {said}");
    }
    Ok(())
}

#[test]
fn a_sidecar_goes_with_its_label_or_with_the_pods_network() -> Result<()> {
    let own = json!({ "name": "OWN", "value": "1" });
    let mut spec = json!({
        "containers": [{
            "name": "a", "env": [own, { "name": "OVERLAY_URL" }, { "name": "OVERLAY_TOKEN_FILE" }],
            "volumeMounts": [{ "name": "overlay-sidecar-token" }],
        }],
        "initContainers": [{ "name": "overlay-sidecar" }],
        "volumes": [{ "name": "overlay-sidecar-tls" }, { "name": "overlay-sidecar-token" }],
    });
    let mut bare = json!({ "containers": [{ "name": "a", "env": [own] }] });
    let mut metadata = json!({ "annotations": { ANNOTATION: "1234" } });
    let (printed, said) = inject(&object("Pod", metadata.clone(), spec.clone()))?;
    assert_eq!(printed, Some(object("Pod", json!({}), bare.clone())));
    ensure!(said.contains("Pod cart: its sidecar is removed"), "{said}");

    spec["hostNetwork"] = true.into();
    bare["hostNetwork"] = true.into();
    metadata["labels"] = json!({ LABEL: "mesh" });
    let (printed, said) = inject(&object("Pod", metadata.clone(), spec))?;
    metadata["annotations"][ANNOTATION] = "none, because the pod uses hostNetwork".into();
    assert_eq!(printed, Some(object("Pod", metadata, bare)));
    ensure!(said.contains("gets no sidecar, because it uses hostNetwork"), "{said}");
    Ok(())
}
