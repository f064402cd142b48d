//! What `overlay-operator local` rejects: with one clear message for each error, exit code 1, and nothing
//! left running.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use overlay_tests::local_mesh::runtime_folder;
use overlay_tests::programs;

use super::single;

const DRAIN: &str = "{delay: 0s, timeout: 1s}";

/// A manifest with this spec, in flow form.
fn manifest(spec: &str) -> String {
    format!("apiVersion: overlay.rustyonions.io/v1alpha1\nkind: OverlayNode\nmetadata: {{name: mesh}}\nspec: {spec}\n")
}

/// Writes manifests to files `0.yaml`, `1.yaml` and so on.
fn write_files(texts: &[&str]) -> Result<(tempfile::TempDir, Vec<PathBuf>)> {
    let folder = tempfile::tempdir()?;
    let files: Vec<_> = (0..texts.len()).map(|n| folder.path().join(format!("{n}.yaml"))).collect();
    for (file, text) in files.iter().zip(texts) {
        fs::write(file, text)?;
    }
    Ok((folder, files))
}

/// Runs `overlay-operator local` until it ends, and returns its standard error too. Its runtime folder must
/// be empty afterwards.
fn run_local(program: &Path, prepare: impl FnOnce(&mut Command)) -> Result<(Output, String)> {
    let folder = runtime_folder()?;
    let mut command = programs::command(program);
    command.arg("local").env("XDG_RUNTIME_DIR", folder.path()).stdin(Stdio::null());
    prepare(&mut command);
    let output = command.output()?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(!stderr.contains("panicked"), "{stderr}");
    ensure!(fs::read_dir(folder.path())?.next().is_none(), "a file is left in the runtime folder: {stderr}");
    Ok((output, stderr))
}

#[test]
fn each_mistake_gets_one_clear_message() -> Result<()> {
    let operator = programs::built("overlay-operator")?;
    let tab = "apiVersion: overlay.rustyonions.io/v1alpha1\nkind: OverlayNode\nmetadata:\n\tname: mesh\nspec: {}\n";
    let table: [(&str, &str, &[&str]); 7] = [
        ("an unknown field", &manifest("{replica: 3}"), &["0.yaml", "document 1", "spec.replica", "unknown field"]),
        ("a port of 70000", &manifest("{transports: {tcp: {port: 70000}}}"), &["spec.transports.tcp.port", "65535"]),
        (
            "a Micronode without amnesia",
            &manifest("{profile: Micronode, amnesia: false}"),
            &["spec.amnesia", "Micronode"],
        ),
        (
            "a rollout without newTemplates",
            &manifest("{values: {configMaps: [{name: a, key: a}, {name: b, key: b, rollout: {}}]}}"),
            &["spec.values.configMaps[1].rollout.newTemplates", "choose Latest", "or Stable"],
        ),
        ("a tab", tab, &["line 4", "tab"]),
        ("an empty file", "", &["0.yaml", "there is no document", "OverlayNode"]),
        (
            "another kind",
            "apiVersion: v1\nkind: Pod\nmetadata: {name: mesh}\n",
            &["line 1", "apiVersion", "OverlayNode"],
        ),
    ];
    for (case, text, parts) in table {
        let (_folder, files) = write_files(&[text])?;
        let (output, stderr) = run_local(&operator, |command| _ = command.args(&files))?;
        ensure!(output.status.code() == Some(1), "{case}: {}: {stderr}", output.status);
        ensure!(stderr.lines().count() == 1 && stderr.starts_with("error: "), "{case}: not one line: {stderr}");
        for part in parts {
            ensure!(stderr.contains(part), "{case}: no {part} in: {stderr}");
        }
        ensure!(output.stdout.is_empty(), "{case}: {}", String::from_utf8_lossy(&output.stdout));
    }
    Ok(())
}

#[test]
fn all_errors_are_reported_at_once() -> Result<()> {
    let operator = programs::built("overlay-operator")?;
    let twice = manifest("{}");
    let (folder, files) = write_files(&[&manifest("{replicas: 1001, gossip: {fanout: 0}}"), &twice, &twice])?;
    let missing = folder.path().join("missing.yaml");
    let (output, stderr) = run_local(&operator, |command| _ = command.arg(&files[0]).arg(missing))?;
    ensure!(output.status.code() == Some(1) && stderr.lines().count() == 1, "missing files come first: {stderr}");
    ensure!(stderr.contains("missing.yaml: no such file"), "{stderr}");
    let (output, stderr) = run_local(&operator, |command| _ = command.args(&files))?;
    ensure!(output.status.code() == Some(1) && stderr.lines().count() == 3, "{stderr}");
    for part in [
        "spec.replicas",
        "spec.gossip.fanout",
        "2.yaml, document 1, line 1: metadata.name: OverlayNode default/mesh is defined twice",
    ] {
        ensure!(stderr.contains(part), "no {part} in: {stderr}");
    }
    Ok(())
}

/// A folder that holds the operator's program and not the daemon's.
fn operator_alone() -> Result<(tempfile::TempDir, PathBuf)> {
    let operator = programs::built("overlay-operator")?.canonicalize()?;
    let folder = tempfile::tempdir_in(operator.parent().context("a folder")?)?;
    let alone = folder.path().join("overlay-operator");
    fs::hard_link(&operator, &alone)?;
    Ok((folder, alone))
}

#[test]
fn a_missing_daemon_program_is_reported_with_all_places_searched() -> Result<()> {
    let (folder, alone) = operator_alone()?;
    let file = folder.path().join("mesh.yaml");
    fs::write(&file, single("mesh", DRAIN))?;
    let (output, stderr) = run_local(&alone, |command| _ = command.arg(file).env("PATH", "/nowhere"))?;
    ensure!(output.status.code() == Some(1) && stderr.lines().count() == 1, "{stderr}");
    for place in
        [folder.path().join("overlay-daemon").to_string_lossy().as_ref(), "OVERLAY_DAEMON (not set)", "PATH (/nowhere)"]
    {
        ensure!(stderr.contains(place), "no {place} in: {stderr}");
    }
    Ok(())
}

/// A daemon that keeps ending is restarted with back-off. `--ready-timeout` ends the run and says why.
#[test]
fn a_daemon_that_never_becomes_ready_fails_the_command() -> Result<()> {
    let (folder, alone) = operator_alone()?;
    let broken = folder.path().join("broken");
    fs::write(&broken, "#!/bin/sh\necho 'error: nothing works' >&2\nexit 3\n")?;
    fs::set_permissions(&broken, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let file = folder.path().join("mesh.yaml");
    fs::write(&file, single("mesh", DRAIN))?;
    let (output, stderr) = run_local(&alone, |command| {
        command.arg(file).args(["--exit-when-ready", "--ready-timeout", "30s"]).env("OVERLAY_DAEMON", &broken);
    })?;
    ensure!(output.status.code() == Some(1), "{stderr}");
    ensure!(
        stderr.contains("not ready within 30 s")
            && stderr.contains("mesh-0: exited with status 3: error: nothing works"),
        "{stderr}"
    );
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(stdout.contains("mesh-0 exited with status 3: error: nothing works; restarts in 1 s"), "{stdout}");
    Ok(())
}

/// `--exit-when-ready` is for scripts: exit code 0 once all daemons were ready, and nothing runs after it.
#[test]
fn exit_when_ready_ends_with_success() -> Result<()> {
    let operator = programs::built("overlay-operator")?;
    let folder = runtime_folder()?;
    let mut child = programs::command(&operator)
        .args(["local", "-", "--exit-when-ready", "--output", "json", "--quiet"])
        .env("XDG_RUNTIME_DIR", folder.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    child.stdin.take().context("a pipe")?.write_all(single("mesh", DRAIN).as_bytes())?;
    let output = child.wait_with_output()?;
    let lines = String::from_utf8(output.stdout)?;
    ensure!(output.status.success(), "{lines}");
    let lines: Vec<_> = lines.lines().collect();
    ensure!(
        lines.len() == 2 && lines[0].contains(r#""event":"ready""#) && lines[1] == r#"{"event":"stopped","format":1}"#,
        "{lines:?}"
    );
    ensure!(fs::read_dir(folder.path())?.next().is_none(), "a file is left in the runtime folder");
    Ok(())
}

#[test]
#[ignore = "takes long: tests/run processes"]
fn a_dry_run_starts_nothing() -> Result<()> {
    let operator = programs::built("overlay-operator")?;
    let other = single("other", DRAIN);
    let both = format!("{}---\n{other}", single("mesh", DRAIN));
    let (_folder, valid) = write_files(&[&both, &single("third", DRAIN)])?;
    let (output, stderr) =
        run_local(&operator, |command| _ = command.args(&valid).arg("--dry-run").env("PATH", "/nowhere"))?;
    ensure!(output.status.success(), "{stderr}");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(stdout.lines().count() == 3 && stdout.lines().all(|line| line.contains(" is valid")), "{stdout}");
    let (_folder, mixed) = write_files(&[&both, &manifest("{replica: 3}")])?;
    let (output, stderr) = run_local(&operator, |command| _ = command.args(&mixed).arg("--dry-run"))?;
    ensure!(output.status.code() == Some(1) && output.stdout.is_empty(), "{stderr}");

    let greedy = manifest("{sidecar: {applications: [{serviceAccount: a, publish: [a], requestsPerSecond: 500}]}}");
    let (_folder, greedy) = write_files(&[&greedy])?;
    let (output, stderr) = run_local(&operator, |command| _ = command.args(&greedy).arg("--dry-run"))?;
    ensure!(output.status.code() == Some(1) && stderr.contains("requestsPerSecond add up to 500"), "{stderr}");

    let topics: Vec<_> = (0..64).map(|number| format!("{number:0>100}x")).collect();
    let permissions = format!("publish: {topics:?}, subscribe: {topics:?}");
    for spec in [
        format!("{{sidecar: {{{permissions}}}}}"),
        format!("{{sidecar: {{applications: [{{serviceAccount: a, namespace: other, {permissions}}}]}}}}"),
        format!("{{auth: {{clients: [{{name: vm, {permissions}}}]}}}}"),
    ] {
        let (_folder, file) = write_files(&[&manifest(&spec)])?;
        let (output, stderr) = run_local(&operator, |command| _ = command.args(&file).arg("--dry-run"))?;
        ensure!(output.status.code() == Some(1) && stderr.contains("list fewer topics"), "{stderr}");
    }
    Ok(())
}
