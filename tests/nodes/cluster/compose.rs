//! `deploy/compose.yaml`. The tests have no Docker, so its services run as the containers of a pod.

use anyhow::{Context, Result};
use overlay_tests::cluster::image;
use overlay_tests::wait::Poll;
use serde_json::{Value, json};

use super::applications::{self, template};
use super::world::{APPS, World};

/// The application is another user, and reaches the sidecar by the pod's address.
pub(crate) fn its_services_work_together(world: &World) -> Result<()> {
    applications::load_image(world)?;
    let file: Value = serde_saphyr::from_str(&std::fs::read_to_string(World::file("deploy/compose.yaml"))?)?;
    let mesh = &file["services"]["mesh"];
    let app = &file["services"]["app"];
    let image = image::default_name(mesh["build"]["target"].as_str().context("the mesh has no target")?)?;
    let text = |value: &Value| value.as_str().map(str::to_owned).context("a text is missing");
    let mounts = |service: &Value| {
        let volume = text(&service["volumes"][0])?;
        anyhow::Ok(json!([{ "name": "token", "mountPath": volume.split(':').nth(1) }]))
    };
    let mut spec = template(&text(&app["entrypoint"][2])?.replace("$$", "$"))["spec"].take();
    let mut security = spec["containers"][0]["securityContext"].clone();
    security["runAsUser"] = Value::Null;
    spec["initContainers"] = json!([{
        "name": "mesh", "image": image, "args": mesh["command"], "restartPolicy": "Always",
        "volumeMounts": mounts(mesh)?, "securityContext": security,
        "startupProbe": {
            "exec": { "command": mesh["healthcheck"]["test"].as_array().and_then(|words| words.get(1..)) },
            "periodSeconds": 1, "timeoutSeconds": 10, "failureThreshold": 300,
        },
    }]);
    spec["containers"][0]["volumeMounts"] = mounts(app)?;
    spec["containers"][0]["env"] = json!([
        { "name": "IP", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } },
        { "name": "OVERLAY_URL", "value": text(&app["environment"]["OVERLAY_URL"])?.replace("//mesh:", "//$(IP):") },
        { "name": "OVERLAY_TOKEN_FILE", "value": app["environment"]["OVERLAY_TOKEN_FILE"] },
    ]);
    spec["volumes"] = json!([{ "name": "token", "emptyDir": { "medium": "Memory" } }]);
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "compose" }, "spec": spec });
    world.admin().apply(APPS, &pod.to_string())?;
    world.until("the application to publish", || {
        let status = world.admin().must_get(APPS, "pod", "compose")?["status"].take();
        Ok(if status["phase"] == "Succeeded" { Poll::Ready(()) } else { Poll::Pending(status.to_string()) })
    })?;
    world.kubectl(&format!("delete pod compose -n {APPS}")).map(drop)
}
