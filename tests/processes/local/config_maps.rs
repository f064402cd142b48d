//! ConfigMaps and files on a laptop.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use overlay_tests::local_mesh::{Mesh, one_mesh, runtime_folder};
use overlay_tests::objects::output;
use overlay_tests::{profile, programs, wait};
use rustix::process::Signal;

use super::development::local;

const SPEC: &str = r#"replicas: 1, values: {configMaps: [{name: settings, key: conf/app}, {name: flags, keys: "flags/*"}]},
  sidecar: {applications: [{serviceAccount: app, files: [{key: conf/app, mountPath: /etc/app}, {key: flags/dark, mountPath: /flags}]}]}"#;

fn config_map(name: &str, data: &str) -> String {
    format!("---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {data}}}\n")
}

fn manifests(settings: &str, flags: &str) -> String {
    one_mesh("mesh", profile::primary(), SPEC) + &config_map("settings", settings) + &config_map("flags", flags)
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
    let value = |words: &[&str]| output(programs::daemon()?.arg("value").args(words).arg("--socket").arg(socket));
    value(&["set", "conf/app", "by somebody else"])?;
    wait::until_true("the ConfigMap to be written again", || Ok(value(&["get", "conf/app"])?.contains("two")))
}

#[test]
fn the_key_of_a_config_map_is_unknown_until_it_is_written_again() -> Result<()> {
    let mesh = Mesh::start(&manifests("{a.txt: one}", "{dark: 'on'}"))?;
    let daemon = &mesh.ready()?[0];
    let get = |key: &str| -> Result<String> {
        let output = programs::daemon()?.args(["value", "get", key, "--socket"]).arg(&daemon.socket).output()?;
        Ok(format!("{:?} {}", output.status.code(), String::from_utf8_lossy(&output.stderr)))
    };
    wait::until_text("Some(0)", || get("conf/app"))?;

    // Without its ConfigMap, the key is not written after the restart.
    mesh.edit(&(one_mesh("mesh", profile::primary(), SPEC) + &config_map("flags", "{dark: 'off'}")))?;
    wait::until_text("no ConfigMap settings", || Ok(mesh.operator.log()))?;
    mesh.restart_daemon(daemon, Signal::KILL)?;
    wait::until_text("Some(0)", || get("flags/dark"))?;
    let answer = get("conf/app")?;
    ensure!(answer.starts_with("Some(1)") && answer.contains("conf/app is unknown until its source"), "{answer}");
    ensure!(get("conf/apple")?.starts_with("Some(3)"));
    ensure!(!fs::read_to_string(daemon.file("overlay.toml"))?.contains("conf/app"), "a daemon of 0.12 refuses that");

    mesh.edit(&one_mesh("mesh", profile::primary(), "replicas: 1"))?;
    wait::until_text("Some(3)", || get("conf/app"))
}

#[test]
fn a_flag_of_a_config_map_is_json() -> Result<()> {
    let mesh = Mesh::start(&manifests("{a.txt: one}", "{dark: 'false'}"))?;
    let socket = &mesh.ready()?[0].socket;
    let mut list = programs::daemon()?;
    let listed = output(list.args(["value", "list", "flags/dark", "-o", "json", "--socket"]).arg(socket))?;
    ensure!(listed.contains(r#""content_type":"application/json","data":false"#), "{listed}");
    Ok(())
}

#[test]
fn entries_that_programs_may_misread_are_named() -> Result<()> {
    let mesh = Mesh::start(&manifests("{as-file.json: broken}", "{dark: 'False', fine: 'false', limits.json: '1'}"))?;
    wait::until_text("warning: ConfigMap flags: dark: it looks like a flag", || Ok(mesh.operator.log()))?;
    mesh.ready()?;
    mesh.edit(&manifests("{as-file.json: broken}", "{dark: 'true', fine: 'false', limits.json: '1,'}"))?;
    wait::until_text("warning: ConfigMap flags: limits.json: it is not valid JSON", || Ok(mesh.operator.log()))?;
    let log = mesh.operator.log();
    ensure!(!log.contains("fine") && !log.contains("as-file.json"), "{log}");
    Ok(())
}

#[test]
fn the_changes_of_others_are_undone_and_named() -> Result<()> {
    let mesh = Mesh::start(&manifests("{a.txt: one}", "{dark: light, gone: x, same: x}"))?;
    let socket = &mesh.ready()?[0].socket;
    let value = |words: &str| {
        let mut command = programs::daemon()?;
        output(command.arg("value").args(words.split(' ')).arg("--socket").arg(socket))
    };
    for words in ["set flags/dark black", "set flags/further x", "delete flags/gone", "delete conf/app", "set other x"]
    {
        value(words)?;
    }
    let undone = || -> Vec<String> {
        let log = mesh.operator.log();
        log.lines().filter(|line| line.contains("which is undone")).map(str::to_owned).collect()
    };
    for key in ["flags/dark", "flags/further", "flags/gone", "conf/app"] {
        wait::until_text(key, || Ok(undone().join("\n")))?;
    }
    assert_eq!([value("get flags/dark")?, value("get flags/gone")?, value("get other")?], ["light", "x", "x"]);
    ensure!(value("get conf/app")?.contains("one") && value("get flags/further").is_err());
    ensure!(undone().iter().all(|line| !line.contains("flags/same")), "{:?}", undone());
    Ok(())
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
        (one_mesh("mesh", profile::primary(), SPEC), 0, "the manifests have no ConfigMap settings"),
    ] {
        let output = run(&manifests, &["--dry-run"])?;
        ensure!(
            output.status.code() == Some(code) && String::from_utf8_lossy(&output.stderr).contains(message),
            "{output:?}"
        );
    }
    Ok(())
}

#[test]
fn files_get_their_mode_and_keep_their_previous_version() -> Result<()> {
    let folder = runtime_folder()?;
    let fields = "{key: conf/app, mode: 0700, keepPrevious: true,";
    fs::write(
        folder.path().join("all.yaml"),
        manifests("{a.txt: one}", "{dark: 'on'}").replace("{key: conf/app,", fields),
    )?;
    let script = "sed -i 's/a.txt: one/a.txt: two/' all.yaml; cd $OVERLAY_FILES/etc/app
        until grep -q two a.txt; do sleep 0.1; done
        stat -L -c %a a.txt; cat ..previous/a.txt";
    let arguments = ["all.yaml", "--ready-timeout", "5m", "--", "timeout", "5m", "sh", "-c", script];
    let output = local(folder.path(), &arguments)?.output()?;
    ensure!(output.status.success() && output.stdout == b"700\none", "{output:?}");
    Ok(())
}

#[test]
#[ignore = "takes long: tests/run processes"]
fn a_misindented_or_mistyped_config_map_is_named_with_its_fix() -> Result<()> {
    const GOOD: &str = "---\napiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: settings\ndata:\n  a.txt: one\n";
    let folder = runtime_folder()?;
    let others = one_mesh("mesh", profile::primary(), SPEC) + &config_map("flags", "{}");
    let mut wrong = Vec::new();
    for (good, bad, code, message) in [
        ("  a.txt", "a.txt", 1, "a.txt: unknown field: if it is a file, indent it below data"),
        ("\ndata:\n", "\n  data:\n  ", 1, "metadata.data: is indented too far"),
        ("\ndata:\n", "\n  labels:\n    data:\n    ", 1, "metadata.labels.data: is indented too far"),
        ("\ndata:\n", "\n", 1, "metadata.a.txt: unknown field"),
        ("\ndata:", "\nData:", 1, "did you mean data?"),
        ("\ndata:", "\nstringData:", 1, "stringData: unknown field"),
        (" one", "\n    port: 80", 1, "put '|' after its name"),
        ("\ndata:\n  a.txt: one", "\nbinaryData:\n  a: >\n    AAAA\n    AAAA", 1, "base64 without spaces"),
        ("apiVersion: v1\n", "", 1, "apiVersion: is required: v1"),
        ("kind: ConfigMap\n", "", 1, "kind: is required, such as ConfigMap"),
        ("ConfigMap", "Configmap", 0, "set kind to ConfigMap"),
        ("v1", "apps/v1", 0, "set apiVersion to v1"),
        ("  name", "name", 0, "set metadata.name to settings"),
        ("  name", "  namespace: prod\n  name", 0, "set metadata.namespace to default"),
    ] {
        fs::write(folder.path().join("all.yaml"), others.clone() + &GOOD.replace(good, bad))?;
        let output = local(folder.path(), &["all.yaml", "--dry-run"])?.output()?;
        if output.status.code() != Some(code) || !String::from_utf8_lossy(&output.stderr).contains(message) {
            wrong.push(format!("{message}: {output:?}"));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[test]
#[ignore = "takes long: tests/run processes"]
fn a_wait_ends_only_when_the_edit_is_applied() -> Result<()> {
    let edition =
        |settings: &str, flags: &str| manifests(settings, flags).replace("/etc/app}", "/etc/app, maxSize: 64Ki}");
    let mesh = Mesh::start(&edition("{a.txt: one}", "{dark: one, gone: x}"))?;
    let ready = mesh.event("ready")?;
    let root = Path::new(ready["sidecars"][0]["files"].as_str().context("no folder is named")?);
    let wait_for = |words: &str| {
        let mut wait = programs::operator()?;
        output(wait.arg("wait").args(words.split(' ')).current_dir(mesh.folder()).env("XDG_RUNTIME_DIR", mesh.folder()))
    };
    let fails = |words: &str, reason: &str| {
        let result = wait_for(words);
        ensure!(result.as_ref().is_err_and(|error| format!("{error:#}").contains(reason)), "{words}: {result:?}");
        Ok(())
    };
    for (text, name, file) in
        [("one", "settings", "etc/app/a.txt"), ("two", "settings", "etc/app/a.txt"), ("three", "flags", "flags/dark")]
    {
        mesh.edit(&edition(&format!("{{a.txt: {text}}}"), &format!("{{dark: {text}, gone: x}}")))?;
        wait_for(&format!("cm/{name} -f mesh.yaml"))?;
        assert_eq!(fs::read_to_string(root.join(file))?, text);
    }

    // The follower of the old folder must leave no report, which would hold up each wait until it expires.
    // It tries to withdraw that only for a moment. So on a slow machine, the folder moves again.
    let mut folder = "flags".to_owned();
    let mut moves = 0;
    wait::until_text("1 of 1 has applied", || {
        let previous = root.join(&folder);
        moves += 1;
        folder = format!("moved-{moves}");
        mesh.edit(&edition("{a.txt: three}", "{dark: three, gone: x}").replace("/flags}", &format!("/{folder}}}")))?;
        wait::until_true("the moved folder", || Ok(root.join(&folder).join("dark").exists() && !previous.exists()))?;
        wait_for("cm/flags -f mesh.yaml")
    })?;
    wait_for("cm/settings -f mesh.yaml")?;

    // The run never sees these edits.
    fs::write(mesh.folder().join("unseen.yaml"), edition("{a.txt: four}", "{dark: three}"))?;
    fails("cm/settings -f unseen.yaml --timeout 2s", "gave up")?;
    fails("cm/flags -f unseen.yaml --timeout 2s", "gave up")?;
    fs::write(mesh.folder().join("unseen.yaml"), edition("{a.txt: four}", "{gone: x}"))?;
    fails("cm/flags -f unseen.yaml", "has no entry for it")?;
    fails("cm/other -f mesh.yaml", "add it to spec.values.configMaps")?;

    mesh.edit(&edition("null, a.txt: five", "{dark: three}"))?;
    fails("cm/settings -f mesh.yaml", "indent it below data")?;
    wait::until_true("the refusal of the edit", || Ok(mesh.operator.log().contains("the edit is not applied")))?;
    assert_eq!(fs::read_to_string(root.join("etc/app/a.txt"))?, "three");

    mesh.edit(&edition(&format!("{{a.txt: {}}}", "x".repeat(70_000)), "{dark: three}"))?;
    fails("cm/settings -f mesh.yaml", "raise maxSize")
}

#[test]
fn a_wait_trusts_a_fresh_mesh_and_needs_only_one_of_its_daemons() -> Result<()> {
    let edition = manifests("{a.txt: one}", "{dark: one}").replace("replicas: 1", "replicas: 2");
    let mesh = Mesh::start(&edition)?;
    let daemons = mesh.ready()?;
    let mut seconds = 3;
    let mut wait_for = |file: &str| -> Result<String> {
        let mut wait = programs::operator()?;
        wait.args(["wait", "cm/settings", "--timeout", &format!("{seconds}s"), "-f", file]);
        let output = wait.current_dir(mesh.folder()).env("XDG_RUNTIME_DIR", mesh.folder()).output()?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(!printed.contains("followers may not have reported yet"), "{printed}");
        ensure!(printed.contains("1 of 1 has applied") == output.status.success(), "{printed}");
        // On a slow machine, reading the manifest can use up the time.
        if printed.contains("no daemon has answered") {
            seconds *= 2;
        }
        Ok(printed)
    };
    wait::until_text("have not confirmed conf/app", || wait_for("mesh.yaml"))?;

    // The run never sees this application, so its follower stays missing.
    let further = "applications: [{serviceAccount: other, files: [{key: conf/app}]}, ";
    fs::write(mesh.folder().join("unseen.yaml"), edition.replace("applications: [", further))?;
    wait::until_text("only 1 of 2 followers have reported", || wait_for("unseen.yaml"))?;

    fs::remove_file(&daemons[0].socket)?;
    wait::until_text("1 of 1 has applied", || wait_for("mesh.yaml"))?;
    ensure!(!daemons[0].socket.exists(), "the first daemon is reachable again");
    Ok(())
}
