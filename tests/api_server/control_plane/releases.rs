//! What earlier releases left in a cluster, and what they find there after a rollback.

use std::fs;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use overlay_tests::operator::helm;
use overlay_tests::programs::{self, recorded, releases, repository};
use serde_json::{Value, json};

use super::fake_daemon::FakeDaemon;
use super::world::{World, find_condition};

/// `helm upgrade --reuse-values` puts the values of the earlier chart in the place of today's.
pub(crate) fn their_values_render_the_same_chart(world: &World) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let chart = folder.path().join("chart");
    ensure!(
        programs::command("cp")
            .arg("-r")
            .arg(repository().join("charts/overlay-operator"))
            .arg(&chart)
            .status()?
            .success()
    );
    // Each release keeps the registry that it has named.
    let images = "--set=image.repository=r/o,daemonImage.repository=r/d";
    let render =
        |version| helm(&world.plane, &["template", "o", &chart.to_string_lossy(), images, "--kube-version", version]);
    let today = render("1.37.0")?;
    ensure!(today.contains("kind: MutatingAdmissionPolicy\n") && !render("1.35.0")?.contains("kind: MutatingAdm"));
    for values in recorded("values.yaml")? {
        fs::copy(&values, chart.join("values.yaml"))?;
        ensure!(render("1.37.0")? == today, "{}", values.display());
    }
    Ok(())
}

pub(crate) fn their_statuses_are_read(world: &World) -> Result<()> {
    let namespace = "rollback";
    let node = world.apply_node(namespace, "mesh", "{replicas: 0, gossip: {maxHops: 8}}")?;
    let warning = world.admin().event(namespace, "OverlayNode", "mesh", "DoubtfulSpec")?;
    ensure!(warning.contains("maxHops has no effect") && node["status"]["warnings"][0] == warning, "{warning}");
    for release in releases()? {
        let stored: Value = serde_json::from_str(&fs::read_to_string(release.join("overlaynode.json"))?)?;
        let name = format!("of-{}", release.file_name().unwrap_or_default().display()).replace(['.', '+'], "-");
        world.apply_node(namespace, &name, &stored["spec"].to_string())?;
        let status = json!([{ "op": "replace", "path": "/status", "value": stored["status"] }]).to_string();
        world.admin().run(&[
            "patch",
            "-n",
            namespace,
            "overlaynode",
            &name,
            "--subresource=status",
            "--type=json",
            "-p",
            &status,
        ])?;
        world.admin().run(&["scale", "-n", namespace, "overlaynode", &name, "--replicas=1"])?;
        world.settled(namespace, &name)?;
        let today = world.observed(namespace, &name)?;
        let entries = "/status/sidecar/applications/0/files/entries";
        ensure!(
            today.pointer(entries) == stored.pointer(entries),
            "the pods {name} would need a restart for their files"
        );
    }
    Ok(())
}

pub(crate) fn a_daemon_before_0_12_stalls_its_mesh(world: &World) -> Result<()> {
    let namespace = "too-old";
    let edit =
        |level: &str| world.apply_node(namespace, "mesh", &format!("{{replicas: 1, logging: {{level: {level}}}}}"));
    edit("info")?;
    let before = world.settled(namespace, "mesh")?;

    FakeDaemon { version: "0.11.0", metrics: "" }.run(world, namespace, "mesh-0", || {
        world.admin().run(&["delete", "-n", namespace, "secret", "mesh-token"])?;
        let node = edit("debug")?;
        let stalled = find_condition(&node, "Stalled").context("no condition")?;
        let is_refused = stalled["status"] == "True" && stalled["reason"] == "DaemonTooOld";
        ensure!(is_refused && stalled["message"].to_string().contains("upgrade to 0.12 first"), "{stalled}");
        let after = world.children(namespace, "mesh")?;
        ensure!(after["ConfigMap/mesh-config"] == before["ConfigMap/mesh-config"], "the edit is applied");
        ensure!(after.contains_key("Secret/mesh-token"), "the tokens are not renewed");
        Ok(())
    })?;
    FakeDaemon { version: "0.12.0", metrics: "" }.run(world, namespace, "mesh-0", || {
        let node = edit("warn")?;
        ensure!(node["status"]["appliedGeneration"] == node["metadata"]["generation"], "{}", node["status"]);
        Ok(())
    })?;
    world.admin().run(&["delete", "-n", namespace, "overlaynode", "mesh"]).map(drop)
}

/// The operator of 0.11 has kept such a mesh in the forms of 0.1, and added further files beside them.
pub(crate) fn secrets_and_configuration_of_0_1_are_converted(world: &World) -> Result<()> {
    for (namespace, release) in [("first-release", "0.1.0+6432908"), ("second-release", "0.1.0+d5d25a3")] {
        let folder = repository().join("tests/fixtures/releases").join(release);
        let recorded = |file: &str| fs::read_to_string(folder.join(file));
        let apply = |spec: &str| {
            world.apply_node(namespace, "mesh", &format!("{{replicas: 0, tls: {{source: SelfManaged}}, {spec}}}"))?;
            world.children(namespace, "mesh")
        };
        // The recorded configuration has only the tenant 0.
        let tenants = "auth: {tenants: ['0', '00000000-0000-0000-0000-000000000005']}";
        apply(tenants)?;
        let objects = apply(&format!("{tenants}, paused: true"))?;

        let config = recorded("overlay.toml")?;
        let config = json!({ "overlay.toml": config, "overlay.toml.since-0.2": config });
        store_as_operator(world, &objects["ConfigMap/mesh-config"], config)?;
        let encoded = |file: &str| recorded(file).map(|text| STANDARD.encode(text));
        let tls = json!({
            "ca.crt": encoded("trust/ca.crt")?, "tls.crt": encoded("trust/tls.crt")?, "tls.key": encoded("trust/tls.key")?,
        });
        store_as_operator(world, &objects["Secret/mesh-tls"], tls.clone())?;
        let peer = encoded("trust/peer")?;
        let tokens = json!({
            "token-keys.json": encoded("trust/token-keys.json")?, "local": encoded("token")?,
            "peer": peer, "peer.v1": peer, "peer.v2": peer,
        });
        store_as_operator(world, &objects["Secret/mesh-token"], tokens)?;

        // A paused mesh keeps its configuration, and gets credentials that fit it.
        let paused = apply(&format!("{tenants}, paused: true, logging: {{level: debug}}"))?;
        assert_eq!(keys(&paused["ConfigMap/mesh-config"]), ["overlay.toml", "overlay.toml.since-0.2"]);
        assert_eq!(keys(&paused["Secret/mesh-token"]), ["local", "peer", "token-keys.json"]);
        ensure!(paused["Secret/mesh-tls"]["data"]["tls.crt"] != tls["tls.crt"], "{release} keeps its certificate");
        for key in ["local", "peer"] {
            let claims = claims(&paused["Secret/mesh-token"]["data"][key])?;
            let is_version_2 = claims["publish"] == json!(["*"]) && claims["actions"].is_null();
            ensure!(is_version_2 && claims["tenants"] == json!(["0"]), "{release}, {key}: {claims}");
        }

        let resumed = apply(tenants)?;
        assert_eq!(resumed["ConfigMap/mesh-config"]["data"], objects["ConfigMap/mesh-config"]["data"]);
        assert_eq!(keys(&resumed["ConfigMap/mesh-config"]), ["overlay.toml"]);
        world.admin().run(&["delete", "-n", namespace, "overlaynode", "mesh"])?;
    }
    Ok(())
}

/// Gives `object` this `data`, as an earlier operator would have applied it.
fn store_as_operator(world: &World, object: &Value, data: Value) -> Result<()> {
    let mut object = object.clone();
    object["data"] = data;
    object["metadata"]["managedFields"] = Value::Null;
    object["metadata"]["resourceVersion"] = Value::Null;
    let apply = ["apply", "--server-side", "--field-manager=overlay-operator", "-f", "-"];
    world.admin().run_with(&apply, Some(&object.to_string())).map(drop)
}

fn keys(object: &Value) -> Vec<&String> {
    object["data"].as_object().into_iter().flat_map(|data| data.keys()).collect()
}

/// The claims of a token in the data of a Secret.
fn claims(data: &Value) -> Result<Value> {
    let token = String::from_utf8(STANDARD.decode(data.as_str().context("no token")?)?)?;
    Ok(serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1).context("no claims")?)?)?)
}

/// The first release created none, so people have their own. A second one would block every drain.
pub(crate) fn a_budget_of_an_administrator_stays(world: &World) -> Result<()> {
    let namespace = "budgets";
    world.namespace(namespace)?;
    for (mesh, budget, covered, gets_own) in
        [("a", "a", "a", false), ("b", "mine", "b", false), ("c", "other", "x", true)]
    {
        let selector = format!("--selector=overlay.rustyonions.io/name={covered}");
        world.admin().run(&["create", "pdb", "-n", namespace, budget, &selector, "--min-available=2"])?;
        world.apply_node(namespace, mesh, "{replicas: 1}")?;
        assert_eq!(
            world.settled(namespace, mesh)?.contains_key(&format!("PodDisruptionBudget/{mesh}")),
            gets_own,
            "{mesh}"
        );
        assert_eq!(world.admin().must_get(namespace, "pdb", budget)?["spec"]["minAvailable"], 2);
    }
    world.admin().run(&[
        "create",
        "pdb",
        "-n",
        namespace,
        "late",
        "--selector=overlay.rustyonions.io/name=c",
        "--min-available=2",
    ])?;
    let warnings = world.apply_node(namespace, "c", "{replicas: 2}")?["status"]["warnings"].to_string();
    ensure!(warnings.contains("c and late: delete one"), "{warnings}");
    Ok(())
}
