//! ConfigMaps and files on a laptop.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use overlay_core::config::Profile;
use overlay_tests::local_mesh::{Mesh, one_mesh, runtime_folder};
use overlay_tests::objects::output;
use overlay_tests::{programs, wait};

use super::development::local;

const SPEC: &str = r#"replicas: 1, values: {configMaps: [{name: settings, key: conf/app}, {name: flags, keys: "flags/*"}]},
  sidecar: {applications: [{serviceAccount: app, files: [{key: conf/app, mountPath: /etc/app}, {key: flags/dark, mountPath: /flags}]}]}"#;

fn config_map(name: &str, data: &str) -> String {
    format!("---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {data}}}\n")
}

fn manifests(settings: &str, flags: &str) -> String {
    one_mesh("mesh", Profile::Micronode, SPEC) + &config_map("settings", settings) + &config_map("flags", flags)
}

#[test]
fn an_edit_of_a_config_map_changes_the_files() -> Result<()> {
    let mesh = Mesh::start(&manifests("{a.txt: one, gone.txt: x}", "{dark: 'on'}"))?;
    let ready = mesh.event("ready")?;
    let root = Path::new(ready["sidecars"][0]["files"].as_str().context("no folder is named")?);
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    assert_eq!([read("etc/app/a.txt"), read("etc/app/gone.txt"), read("flags/dark")], ["one", "x", "on"]);

    mesh.edit(&manifests("{a.txt: two}", "{dark: 'off'}"))?;
    wait::until_true("the new files", || {
        Ok([read("etc/app/a.txt"), read("etc/app/gone.txt"), read("flags/dark")] == ["two", "", "off"])
    })?;

    // A late write of an earlier source looks the same as this one.
    let socket = &mesh.ready()?[0].socket;
    let value = |words: &[&str]| {
        output(Command::new(programs::built("overlay-daemon")?).arg("value").args(words).arg("--socket").arg(socket))
    };
    value(&["set", "conf/app", "by somebody else"])?;
    wait::until_true("the ConfigMap to be written again", || Ok(value(&["get", "conf/app"])?.contains("two")))
}

#[test]
fn a_command_starts_with_its_files_and_mistakes_are_named() -> Result<()> {
    let folder = runtime_folder()?;
    let run = |manifests: &str, arguments: &[&str]| -> Result<_> {
        fs::write(folder.path().join("all.yaml"), manifests)?;
        Ok(local(folder.path(), &[&["all.yaml"], arguments].concat())?.output()?)
    };
    let command = ["--ready-timeout", "5m", "--", "sh", "-c", "cat $OVERLAY_FILES/etc/app/a.txt"];
    let output = run(&manifests("{a.txt: one}", "{dark: 'on'}").replace('\n', "\r\n"), &command)?;
    ensure!(output.status.success() && output.stdout == b"one", "{output:?}");

    let output = run(&manifests("{a.txt: one}", "{drak: 'on'}"), &["--ready-timeout", "5s", "--", "true"])?;
    ensure!(output.status.code() == Some(1), "it starts without a file: {output:?}");

    let mistyped = manifests("{}", "{}").replace("{key: conf/app,", "{key: conf/apq,");
    for (manifests, code, message) in [
        (mistyped, 0, "did you mean conf/app?"),
        (manifests("{port: 80}", "{}"), 1, "ConfigMap settings: data.port: must be text: put it in quotes"),
        (one_mesh("mesh", Profile::Micronode, SPEC), 0, "the manifests have no ConfigMap settings"),
    ] {
        let output = run(&manifests, &["--dry-run"])?;
        ensure!(
            output.status.code() == Some(code) && String::from_utf8_lossy(&output.stderr).contains(message),
            "{output:?}"
        );
    }
    Ok(())
}
