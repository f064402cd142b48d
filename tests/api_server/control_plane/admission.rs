//! An admission policy that rewrites the images of StatefulSets to those of a mirror.

use anyhow::{Result, ensure};
use overlay_tests::wait;
use serde_json::json;

use super::mesh::causes_no_writes;
use super::world::World;

const NAMESPACE: &str = "mirrored";
const POLICY: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: mirror}
spec:
  reinvocationPolicy: Never
  matchConstraints:
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: mirrored}}
    resourceRules: [{apiGroups: [apps], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [statefulsets]}]
  matchConditions:
    - {name: elsewhere, expression: "!object.spec.template.spec.containers[0].image.startsWith('mirror/')"}
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >
          [JSONPatch{op: 'replace', path: '/spec/template/spec/containers/0/image',
          value: 'mirror/' + object.spec.template.spec.containers[0].image}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: mirror}
spec: {policyName: mirror}
"#;
const PROBE: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: probe}
spec:
  selector: {matchLabels: {a: b}}
  template: {metadata: {labels: {a: b}}, spec: {containers: [{name: probe, image: probe}]}}
";

fn enforce_mirror(world: &World) -> Result<()> {
    world.namespace(NAMESPACE)?;
    world.admin().apply(NAMESPACE, POLICY)?;
    let create = ["create", "-n", NAMESPACE, "--dry-run=server", "-o", "json", "-f", "-"];
    wait::until_text("mirror/probe", || Ok(world.admin().try_run(&create, Some(PROBE))?.stdout))
}

/// On a control plane of its own, because the default image concerns all meshes.
pub(crate) fn a_rewritten_image_blocks_no_upgrade(_: &World) -> Result<()> {
    let world = World::start()?;
    enforce_mirror(&world)?;
    for name in ["a", "b"] {
        world.apply_node(NAMESPACE, name, "{replicas: 1}")?;
        world.settled(NAMESPACE, name)?;
        world.mark_ready(NAMESPACE, name)?;
        world.node_where(NAMESPACE, name, "a ready pod", |node| node["status"]["readyReplicas"] == 1)?;
    }
    world.operator.borrow_mut().stop()?;
    world.operator.borrow_mut().set_option("--daemon-image", "daemon:new");
    world.operator.borrow_mut().start()?;

    for name in ["a", "b"] {
        wait::until_text("mirror/daemon:new", || {
            let pod = world.admin().get(NAMESPACE, "pod", &format!("{name}-0"))?.unwrap_or_default();
            Ok(pod["spec"]["containers"][0]["image"].to_string())
        })?;
        world.node_where(NAMESPACE, name, "its turn", |node| node["status"]["upgrade"]["phase"] == "Rolling")?;
        world.mark_ready(NAMESPACE, name)?;
        world.node_where(NAMESPACE, name, "the end of its turn", |node| node["status"]["upgrade"].is_null())?;
    }
    Ok(())
}

pub(crate) fn a_rewritten_image_hides_no_edit_and_causes_no_writes(world: &World) -> Result<()> {
    enforce_mirror(world)?;
    for name in ["edited", "quiet"] {
        world.apply_node(NAMESPACE, name, "{replicas: 0}")?;
    }
    let added = json!({ "spec": { "template": { "spec": { "nodeSelector": { "disk": "ssd" } } } } });
    world.patch(NAMESPACE, "statefulset/edited", &added)?;
    let message = world.admin().event(NAMESPACE, "OverlayNode", "edited", "ChangeReverted")?;
    ensure!(message.contains("nodeSelector") && !message.contains("image"), "{message}");
    let pod = world.admin().must_get(NAMESPACE, "statefulset", "edited")?["spec"]["template"]["spec"].take();
    ensure!(pod["nodeSelector"].is_null() && pod["containers"][0]["image"].to_string().contains("mirror/"), "{pod}");

    world.condition(NAMESPACE, "quiet", "Ready", ("True", "ScaledToZero"))?;
    causes_no_writes(world, NAMESPACE, "quiet")?;
    world.admin().run(&["delete", "-n", NAMESPACE, "overlaynodes", "--all"])?;
    world.admin().run_with(&["delete", "-f", "-"], Some(POLICY)).map(drop)
}
