//! The options that choose a cluster.

use std::fs;

use anyhow::{Result, ensure};
use overlay_tests::programs;
use serde_json::Value;

use super::injection::pod_with;
use super::world::World;

pub(crate) fn every_command_uses_the_chosen_one(world: &World) -> Result<()> {
    let node = world.apply_node("contexts", "mesh", "{replicas: 0, sidecar: {publish: [a]}}")?;
    let mut config: Value =
        serde_json::from_str(&world.admin().run(&["config", "view", "--flatten", "-o", "json"])?)?;
    config["contexts"][0]["name"] = "chosen".into();
    config["contexts"][0]["context"]["namespace"] = "contexts".into();
    let folder = tempfile::tempdir()?;
    for (name, content) in [("config", config), ("mesh.json", node), ("pod.json", pod_with("mesh", "{}")?)] {
        fs::write(folder.path().join(name), content.to_string())?;
    }
    let run = |line: &str| -> Result<String> {
        let mut command = programs::operator()?;
        command.args(line.split(' ')).current_dir(&folder).env("KUBECONFIG", world.admin().kubeconfig());
        let output = command.output()?;
        Ok(format!("{}: {}", output.status, String::from_utf8([output.stdout, output.stderr].concat())?))
    };

    let token = "token create --file mesh.json --publish a";
    for (command, expected) in [
        ("trust status", "exit status: 0"),
        ("inject pod.json", "overlay-sidecar"),
        ("check -n contexts", "in namespace contexts"),
        ("wait configmap/a", "does not exist in namespace contexts"),
        (&format!("{token} --namespace overlay-system"), "exit status: 0"),
    ] {
        let said = run(&format!("{command} --kubeconfig config --context chosen"))?;
        ensure!(said.contains(expected), "{command}: {said}");
        let said = run(&format!("--kubeconfig=config --context chosen {command}"))?;
        ensure!(said.contains(expected), "options before {command}: {said}");
        for option in ["--context", "--kubeconfig"] {
            let said = run(&format!("{command} {option} mistyped"))?;
            ensure!(said.starts_with("exit status: 1") && said.contains("mistyped"), "{command} {option}: {said}");
        }
    }
    for without_cluster in [token, "wait configmap/a --file mesh.json", "local --dry-run mesh.json"] {
        for line in [format!("{without_cluster} --context chosen"), format!("--context chosen {without_cluster}")] {
            let said = run(&line)?;
            ensure!(said.starts_with("exit status: 2"), "{line}: {said}");
        }
    }

    fs::write(folder.path().join("empty"), "")?;
    for command in ["check", "trust status"] {
        let mut process = programs::operator()?;
        process.args(command.split(' ')).env("KUBECONFIG", folder.path().join("empty"));
        let output = process.output()?;
        let said = String::from_utf8([output.stdout, output.stderr].concat())?;
        let names_cause_and_fix = said.contains("chooses a cluster") && said.contains("kubectl config use-context");
        ensure!(names_cause_and_fix && !said.contains("incluster"), "{command}: {said}");
    }
    Ok(())
}
