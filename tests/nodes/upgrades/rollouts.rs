//! Today's operator with the rollouts of a release, live and from a recording. See `tests/fixtures/releases/README.md`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use overlay_tests::cluster::reloader::{self, NOTIFY, Shop, template};
use overlay_tests::cluster::world::World;
use overlay_tests::operator::store_as_0_12;
use overlay_tests::programs;
use overlay_tests::wait::{self, Poll};
use serde_json::{Value, json};

use super::TODAY;

/// The namespace of the recording.
const NAMESPACE: &str = "default";

/// One rollout is under way during the upgrade, and another has failed. No pod restarts, or sees a version twice.
pub(crate) fn check_running_and_failed(world: &World, upgrade: impl FnOnce() -> Result<()>) -> Result<()> {
    reloader::load_image(world)?;
    let running = Shop { world, namespace: "running" };
    let failed = Shop { world, namespace: "failed" };
    for (shop, content, message) in [(running, "second", "observing"), (failed, "unready", "was rolled back")] {
        shop.open("rollout: {observe: 1h}", NOTIFY)?;
        shop.deploy(&template("web"), 2)?;
        shop.expect_applied(2)?;
        shop.configure(content)?;
        shop.expect_message(message)?;
    }
    upgrade()?;

    for shop in [running, failed] {
        wait::until_true("today's operator", || {
            Ok(shop.kubectl("get overlaynode mesh -o jsonpath={.status.versions.operator}")?.trim() == TODAY)
        })?;
    }
    running.expect_message("observing")?;
    running.expect_histories("web", &["first", "first second"])?;
    for shop in [running, failed] {
        shop.apply_mesh("rollout: {newTemplates: Latest, observe: 5s}", NOTIFY)?;
    }
    running.expect_applied(2)?;
    running.expect_histories("web", &["first second"; 2])?;
    failed.expect("wait configmap/app", 1, "turned unready")?;
    failed.deploy(&template("web"), 3)?;
    failed.expect_histories("web", &["first", "first", "first unready first"])
}

/// Creates a recorded object as a restore from a backup does. Returns it as it was recorded.
fn restore(world: &World, file: &Path) -> Result<Value> {
    let recorded: Value = serde_json::from_slice(&fs::read(file)?)?;
    let mut object = recorded.clone();
    let metadata = object["metadata"].as_object_mut().context("no metadata")?;
    metadata.retain(|field, _| ["name", "labels", "annotations"].contains(&field.as_str()));
    object.as_object_mut().context("no object")?.remove("status");
    if object["kind"] == "OverlayNode" {
        store_as_0_12(world.admin(), NAMESPACE, &object)?;
    } else {
        world.admin().run_with(&["create", "-n", NAMESPACE, "-f-"], Some(&object.to_string()))?;
    }
    Ok(recorded)
}

/// The new OverlayNode has no status, so the operator learns of the failure only from the stable copy.
pub(crate) fn check_stable_copy(world: &World, recording: &Path) -> Result<()> {
    let stage = recording.join("rolled-back");
    restore(world, &stage.join("config-map.json"))?;
    restore(world, &stage.join("stable-copy.json"))?;
    let before = &restore(world, &stage.join("overlaynode.json"))?["status"]["configMaps"][0]["rollout"];
    let today = wait::until("the operator to read the stable copy", || {
        let node = world.admin().must_get(NAMESPACE, "overlaynode", "mesh")?;
        let rollout = node["status"]["configMaps"][0]["rollout"].clone();
        Ok(if rollout["stable"].is_string() { Poll::Ready(rollout) } else { Poll::Pending(node["status"].to_string()) })
    })?;
    for member in ["state", "stable", "candidate", "step"] {
        ensure!(today[member] == before[member], "the rollout is {today}, and was {before}");
    }
    world.wait_ready(NAMESPACE, "mesh")
}

/// `inject` undoes what the release has injected, so the result is that of the plain manifest.
pub(crate) fn check_injected_manifest(world: &World, recording: &Path) -> Result<()> {
    let inject = |name: &str| -> Result<Value> {
        let file = world.cluster.folder().join(name);
        fs::copy(recording.join(name), &file)?;
        let output = world.operator(&format!("inject -n {NAMESPACE} {}", file.display()))?;
        ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_saphyr::from_slice(&output.stdout)?)
    };
    let again = inject("injected.yaml")?;
    let fresh = inject("deployment.yaml")?;
    ensure!(again == fresh, "injected again: {again}\ninjected once: {fresh}");
    Ok(())
}

/// The recorded pod starts with the stable version, and is the canary of the next one. Its sidecar and its follower
/// are today's program, in an image with the recorded name.
pub(crate) fn check_pod(world: &World, recording: &Path) -> Result<()> {
    world.cluster.load("docker.io/library/busybox:1.37", &["/bin/sh", "/bin/cat", "/bin/sleep"].map(PathBuf::from))?;
    world.kubectl(&format!("create serviceaccount app -n {NAMESPACE}"))?;
    let file = recording.join("pod.json");
    let pod: Value = serde_json::from_slice(&fs::read(&file)?)?;
    let image = "/spec/initContainers/1/image";
    let recorded_image = pod.pointer(image).and_then(Value::as_str).context("no follower")?;
    world.cluster.load(recorded_image, &[programs::built("overlay-daemon")?])?;
    restore(world, &file)?;
    let name = pod["metadata"]["name"].as_str().context("no name")?;
    let deadline = wait::DEADLINE.as_secs();
    world.kubectl(&format!("wait -n {NAMESPACE} pod/{name} --for=condition=Ready --timeout={deadline}s"))?;
    let running = world.admin().must_get(NAMESPACE, "pod", name)?;
    ensure!(running.pointer(image) == pod.pointer(image), "admission has replaced the release's follower");
    let greeting = || world.kubectl(&format!("exec -n {NAMESPACE} {name} -c app -- cat /etc/settings/greeting.txt"));
    let first = greeting()?;
    ensure!(first.trim() == "stable", "the pod starts with {first:?}");

    let patch = json!({ "data": { "greeting.txt": "next" } });
    world.kubectl(&format!("patch -n {NAMESPACE} configmap settings -p {patch}"))?;
    wait::until_true("the pod to become the canary", || Ok(greeting()? == "next"))
        .with_context(|| world.state(NAMESPACE))
}
