//! `deploy/up` on laptops, with real kubectl, helm and API server. The scripts `docker` and `kind` in this folder stand for
//! the desktop engines, which need a virtual machine.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use overlay_tests::control_plane::ControlPlane;
use overlay_tests::objects::output;
use overlay_tests::operator::helm;
use overlay_tests::programs::{self, repository};
use overlay_tests::wait;
use serde_json::{Value, json};

use super::super::world::World;
use super::refusal;

const SYSTEM: &str = "overlay-system";
const DOCKER: &str = "docker://28.5.2";
const CONTAINERD: &str = "containerd://2.1.3";
const CONTAINERD_STORE: &str = "[[driver-type io.containerd.snapshotter.v1]]";
const NEEDS_REGISTRY: &str = "name a registry that its nodes can pull from";

/// The name of a cluster in the kubeconfig, and its only node.
#[derive(Clone, Copy)]
struct Cluster<'a> {
    name: &'a str,
    node: &'a str,
    runtime: &'a str,
    provider: &'a str,
}

const ORBSTACK: Cluster = Cluster { name: "orbstack", node: "orbstack", runtime: DOCKER, provider: "k3s://orbstack" };

/// A control plane without an operator. Its folder is the user's home.
struct Laptop {
    plane: ControlPlane,
}

impl Laptop {
    fn kubeconfig(&self) -> PathBuf {
        self.plane.folder().join("laptop.kubeconfig")
    }

    fn switch_to(&self, cluster: Cluster) -> Result<()> {
        let admin = self.plane.admin();
        let mut config: Value = serde_json::from_slice(&fs::read(admin.kubeconfig())?)?;
        config["clusters"][0]["name"] = cluster.name.into();
        config["contexts"][0]["context"]["cluster"] = cluster.name.into();
        fs::write(self.kubeconfig(), config.to_string())?;

        let node = json!({
            "apiVersion": "v1", "kind": "Node", "metadata": { "name": cluster.node },
            "spec": { "providerID": cluster.provider },
            "status": { "nodeInfo": { "architecture": "arm64", "containerRuntimeVersion": cluster.runtime } },
        });
        admin.run(&["delete", "nodes", "--all"])?;
        admin.run_with(&["create", "-f", "-"], Some(&node.to_string())).map(drop)
    }

    /// A command line in a clone, with an engine of this host name.
    fn shell(&self, engine: &str, line: &str) -> Result<Command> {
        let kubectl = self.plane.programs().program("kubectl");
        let programs = kubectl.parent().context("kubectl is in no folder")?;
        let fakes = repository().join("tests/api_server/control_plane/deploy");
        let mut command = programs::command("bash");
        command.args(["-c", line]).current_dir(repository());
        command.env("PATH", format!("{}:{}:{}", fakes.display(), programs.display(), env::var("PATH")?));
        command.env("HOME", self.plane.folder()).env("KUBECONFIG", self.kubeconfig());
        command.env("ENGINE_NAME", engine).env("ENGINE_MIB", "8000").env("ENGINE_STORE", "[[Supports d_type true]]");
        Ok(command)
    }

    fn check(&self, engine: &str) -> Result<Command> {
        self.shell(engine, "deploy/up --check")
    }

    /// Runs `deploy/up` to its end, and returns its calls of docker and kind. No pod could start here.
    fn up(&self, engine: &str) -> Result<String> {
        let calls = self.plane.folder().join("calls");
        fs::write(&calls, "")?;
        output(self.shell(engine, "deploy/up -- --set replicas=0")?.env("KIND_SEES", self.kubeconfig()))?;
        Ok(fs::read_to_string(calls)?)
    }
}

pub(crate) fn it_suits_laptops(_: &World) -> Result<()> {
    let laptop = Laptop { plane: ControlPlane::start()? };
    // They share one control plane, and only the last leaves an installation behind.
    let results = [
        a_machine_of_5_gib_is_enough(&laptop).context("memory"),
        desktop_clusters_must_share_the_engine(&laptop).context("desktop clusters"),
        kind_must_see_the_nodes(&laptop).context("kind"),
        a_release_without_images_can_be_removed(&laptop).context("a failed helm install"),
        images_go_only_where_they_are_needed(&laptop).context("whole runs"),
    ];
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

fn a_machine_of_5_gib_is_enough(laptop: &Laptop) -> Result<()> {
    laptop.switch_to(ORBSTACK)?;
    output(laptop.check("orbstack")?.env("ENGINE_MIB", "4966"))?;
    refusal(laptop.check("orbstack")?.env("ENGINE_MIB", "3927"), "the build needs 5 GiB").map(drop)
}

fn desktop_clusters_must_share_the_engine(laptop: &Laptop) -> Result<()> {
    for (name, engine) in [
        ("docker-desktop", "docker-desktop"),
        ("rancher-desktop", "lima-rancher-desktop"),
        // On Windows, the machine has the name of the computer.
        ("rancher-desktop", "MY-PC"),
        ("colima", "colima"),
        ("colima-work", "colima-work"),
    ] {
        laptop.switch_to(Cluster { name, node: &engine.to_lowercase(), runtime: DOCKER, provider: "" })?;
        output(&mut laptop.check(engine)?).context(name)?;
        refusal(&mut laptop.check("another-engine")?, NEEDS_REGISTRY).context(name)?;
    }
    for (name, runtime) in [("colima", CONTAINERD), ("production", DOCKER)] {
        laptop.switch_to(Cluster { name, node: name, runtime, provider: "" })?;
        refusal(laptop.check(name)?.env("ENGINE_STORE", CONTAINERD_STORE), NEEDS_REGISTRY).context(name)?;
    }
    Ok(())
}

fn kind_cluster<'a>(name: &'a str, provider: &'a str) -> Cluster<'a> {
    Cluster { name, node: provider.rsplit('/').next().unwrap_or_default(), runtime: CONTAINERD, provider }
}

fn kind_must_see_the_nodes(laptop: &Laptop) -> Result<()> {
    const UNSEEN: &str = "kind cannot see the nodes";
    laptop.switch_to(kind_cluster("kind-kind", "kind://docker/kind/kind-control-plane"))?;
    output(laptop.check("laptop")?.env("KIND_SEES", laptop.kubeconfig()))?;
    refusal(laptop.check("docker-desktop")?.env("ENGINE_STORE", CONTAINERD_STORE), UNSEEN)?;
    let other = laptop.plane.folder().join("other.kubeconfig");
    fs::write(&other, "certificate-authority-data: b3RoZXI=")?;
    refusal(laptop.check("laptop")?.env("KIND_SEES", other), "kind sees another cluster called kind")?;

    // Docker Desktop hides the containers of its own kind.
    laptop.switch_to(kind_cluster("docker-desktop", "kind://docker/desktop/desktop-control-plane"))?;
    output(laptop.check("docker-desktop")?.env("ENGINE_STORE", CONTAINERD_STORE))?;
    refusal(laptop.check("colima")?.env("ENGINE_STORE", CONTAINERD_STORE), UNSEEN)?;
    refusal(&mut laptop.check("docker-desktop")?, UNSEEN).map(drop)
}

/// Reports this state of its container for the operator's only pod, as a kubelet would.
fn set_operator_state(laptop: &Laptop, state: &Value) -> Result<()> {
    let admin = laptop.plane.admin();
    wait::until_true("the operator's pod", || Ok(admin.list(SYSTEM, "pod", "")?.len() == 1))?;
    let pod = admin.run(&["get", "pods", "-n", SYSTEM, "-o", "name"])?;
    let container = json!({ "name": "overlay-operator", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state });
    let patch = json!({ "status": { "containerStatuses": [container] } }).to_string();
    admin.run(&["patch", pod.trim(), "-n", SYSTEM, "--subresource=status", "--type=merge", "-p", &patch]).map(drop)
}

fn a_release_without_images_can_be_removed(laptop: &Laptop) -> Result<()> {
    laptop.switch_to(ORBSTACK)?;
    let chart = repository().join("charts/overlay-operator");
    let chart = chart.to_string_lossy();
    let install = ["install", "overlay-operator", &chart, "-n", SYSTEM, "--create-namespace", "--set=replicas=1"];
    let failed = helm(&laptop.plane, &[&install[..], &["--wait", "--timeout=2s"]].concat());
    ensure!(failed.is_err(), "a pod has started without a kubelet");

    for state in [json!({ "running": {} }), json!({ "waiting": { "reason": "CrashLoopBackOff" } })] {
        set_operator_state(laptop, &state)?;
        let said = refusal(&mut laptop.check("orbstack")?, "an installation that deploy/up has not made")?;
        ensure!(!said.contains("helm uninstall"), "{said}");
    }
    set_operator_state(laptop, &json!({ "waiting": { "reason": "ImagePullBackOff" } }))?;
    let said = refusal(&mut laptop.check("orbstack")?, "It keeps the CRD, all meshes and their keys")?;
    let uninstall = said.lines().find(|line| line.starts_with("  helm uninstall ")).context("no command")?;
    output(&mut laptop.shell("orbstack", uninstall)?)?;
    output(&mut laptop.check("orbstack")?).map(drop)
}

fn images_go_only_where_they_are_needed(laptop: &Laptop) -> Result<()> {
    laptop.switch_to(ORBSTACK)?;
    let calls = laptop.up("orbstack")?;
    ensure!(["docker save", "docker push", "kind "].iter().all(|call| !calls.contains(call)), "{calls}");
    let deployment = laptop.plane.admin().must_get(SYSTEM, "deployment", "overlay-operator")?;
    let container = &deployment["spec"]["template"]["spec"]["containers"][0];
    let image = container["image"].as_str().context("no image")?;
    ensure!(calls.contains(&format!("docker tag localhost/overlay-operator:dev {image}\n")), "{image}: {calls}");
    assert_eq!(container["imagePullPolicy"], "IfNotPresent");

    laptop.switch_to(kind_cluster("kind-kind", "kind://docker/kind/kind-control-plane"))?;
    let calls = laptop.up("laptop")?;
    assert_eq!(calls.matches("kind load image-archive --name kind ").count(), 2, "{calls}");
    Ok(())
}
