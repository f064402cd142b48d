//! The development loop: a command against a mesh, and edits of its manifest.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use overlay_tests::local_mesh::{Mesh, is_alive, one_mesh, runtime_folder};
use overlay_tests::{http, objects, profile, programs, wait};
use rustix::process::{Pid, Signal, kill_process};

pub(super) fn local(folder: &Path, arguments: &[&str]) -> Result<Command> {
    let mut command = programs::operator()?;
    command.arg("local").args(arguments).current_dir(folder).env("XDG_RUNTIME_DIR", folder).stdin(Stdio::null());
    command.env("CLIENT", programs::built("overlay-daemon")?);
    Ok(command)
}

#[test]
#[ignore = "needs curl: tests/run processes"]
fn a_command_gets_the_default_mesh_and_its_exit_code_is_passed_on() -> Result<()> {
    let folder = runtime_folder()?;
    let script = r#"set -e
        curl --noproxy '*' -fsS -H "Authorization: Bearer $(cat token)" -d one $OVERLAY_URL/topics/news >&2
        "$CLIENT" pub news two >&2
        "$CLIENT" sub news --since 1m --count 2 | sort
        exit 7"#;
    let arguments = ["--ready-timeout", "5m", "--token-file", "token", "--", "sh", "-c", script];
    let output = local(folder.path(), &arguments)?.output()?;
    ensure!(output.status.code() == Some(7) && output.stdout == b"one\ntwo\n", "{output:?}");
    ensure!(fs::read_dir(folder.path())?.count() == 0, "something is left behind");
    Ok(())
}

#[test]
fn a_command_has_the_permissions_of_the_application_unless_it_inspects_a_daemon() -> Result<()> {
    let folder = runtime_folder()?;
    let spec =
        "replicas: 2, readiness: {minPeers: 1}, sidecar: {publish: [news], values: {read: [flag], write: [flag]}}";
    fs::write(folder.path().join("mesh.yaml"), one_mesh("mesh", profile::primary(), spec))?;
    let script = r#"
        allowed() { "$CLIENT" "$@" >&2 || echo "refused: $*"; }
        refused() { "$CLIENT" "$@" 2>&1 | grep -q 403 || echo "allowed: $*"; }
        allowed pub news hello --timeout 2m
        allowed value set flag on --timeout 2m
        allowed value follow flag followed --once --timeout 2m
        refused pub orders hello
        refused sub news --since 1m --count 1
        refused value set other on
        refused value get other
        refused value sync mesh.yaml other
        refused value status flag
        "$OPERATOR" token create --file mesh.yaml --sidecar --publish news > no-objects
        (export OVERLAY_TOKEN_FILE=no-objects; refused put mesh.yaml)
        allowed members
        allowed list
        "$CLIENT" status | grep -q ^queues || echo "status has no report"

        OVERLAY_URL= "$CLIENT" value set other on >&2 || echo "refused without the URL"
        allowed value set other on --socket overlay/default.mesh-1/overlay.sock
        "$OPERATOR" token create --file mesh.yaml --publish orders > for-socket
        allowed pub orders hello --token-file for-socket
        refused pub news hello --token-file for-socket"#;
    let mut run = local(folder.path(), &["mesh.yaml", "--ready-timeout", "5m", "--", "sh", "-c", script])?;
    let output = run.env("OPERATOR", programs::built("overlay-operator")?).output()?;
    ensure!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    Ok(())
}

/// The second run is started by the command of the first, so both run at once.
#[test]
fn runs_with_a_command_get_a_mesh_each() -> Result<()> {
    let folder = runtime_folder()?;
    let script = r#"set -e
        "$CLIENT" value set owner first >&2
        "$OPERATOR" local --token-file token -- true 2>&1 | grep -o "is running already"
        mkdir -m 700 overlay-3 && touch overlay-3/killed.mesh.lock overlay-3/killed.mesh.token-root
        "$OPERATOR" local --ready-timeout 5m -- sh -ec '
            "$CLIENT" value set owner second >&2
            "$CLIENT" status >&2
            "$CLIENT" value get owner'
        "$CLIENT" value get owner"#;
    let mut first = local(folder.path(), &["--ready-timeout", "5m", "--", "sh", "-c", script])?;
    let output = first.env("OPERATOR", programs::built("overlay-operator")?).output()?;
    ensure!(output.status.success() && output.stdout == b"is running already\nsecondfirst", "{output:?}");
    ensure!(fs::read_dir(folder.path())?.count() == 0, "something is left behind");
    Ok(())
}

#[test]
fn a_command_does_not_take_a_local_mesh_for_the_sidecars_mesh_of_the_same_name() -> Result<()> {
    let manifest = one_mesh("mesh", profile::primary(), "replicas: 1, sidecar: {values: {write: [flag]}}");
    let remote = Mesh::start(&manifest)?;
    let namesake = Mesh::start(&manifest)?;
    let remote_daemons = remote.ready()?;
    namesake.ready()?;
    let sidecar = remote.event("ready")?["sidecars"][0].take();
    let text = |key: &str| sidecar[key].as_str().context("no sidecar");

    let mut set = programs::daemon()?;
    set.args(["value", "set", "flag", "on"]).env("XDG_RUNTIME_DIR", namesake.folder());
    objects::output(set.env("OVERLAY_URL", text("url")?).env("OVERLAY_TOKEN_FILE", text("token_file")?))?;
    assert_eq!(objects::output(&mut objects::command(&remote_daemons[0].socket, &["value", "get", "flag"])?)?, "on");

    let mut status = programs::daemon()?;
    status.arg("status").env("XDG_RUNTIME_DIR", namesake.folder());
    let report =
        objects::output(status.env("OVERLAY_URL", text("url")?).env("OVERLAY_TOKEN_FILE", text("token_file")?))?;
    ensure!(report.starts_with("The sidecar reaches a daemon"), "{report}");
    Ok(())
}

#[test]
fn a_folder_may_have_other_objects_and_a_command_needs_one_sidecar() -> Result<()> {
    let folder = runtime_folder()?;
    fs::write(folder.path().join("app.yaml"), "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: app}\n")?;
    let two = "replicas: 1, sidecar: {publish: [a], applications: [{serviceAccount: cart, publish: [b]}]}";
    for (spec, arguments, code, error) in [
        ("replicas: 1", ". -- true", 1, "add spec.sidecar"),
        (two, ". --token-file app.yaml", 1, "which is no token"),
        (two, ". -- true", 1, "--sidecar default/mesh-sidecar, or"),
        (two, ". --sidecar mesh --ready-timeout 5m -- true", 0, ""),
        (two, ". --sidecar cart --ready-timeout 5m -- true", 0, ""),
        (two, ". --sidecar mesh-sidecar --ready-timeout 5m -- ./missing", 127, "cannot run ./missing"),
    ] {
        fs::write(folder.path().join("mesh.yaml"), one_mesh("mesh", profile::primary(), spec))?;
        let output = local(folder.path(), &arguments.split(' ').collect::<Vec<_>>())?.output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(code) && stderr.contains(error), "{arguments}: {output:?}");
    }
    Ok(())
}

#[test]
fn a_signal_reaches_the_command() -> Result<()> {
    for (signal, code) in [(Signal::TERM, Some(143)), (Signal::KILL, None)] {
        let folder = runtime_folder()?;
        let mut command = local(folder.path(), &["--ready-timeout", "5m", "--", "sh", "-c", "echo $$; exec sleep 1d"])?;
        let mut operator = command.stdout(Stdio::piped()).spawn()?;
        let line = BufReader::new(operator.stdout.take().context("no output")?).lines().next().context("no line")??;
        let process = Pid::from_raw(line.parse()?).context("no process")?;
        kill_process(Pid::from_child(&operator), signal)?;
        assert_eq!(operator.wait()?.code(), code);
        wait::until_true("the command to end", || Ok(!is_alive(process)))?;
    }
    Ok(())
}

#[test]
fn edits_apply_while_it_runs_and_keep_addresses_and_objects() -> Result<()> {
    let manifest = |spec: &str| one_mesh("mesh", profile::primary(), &format!("readiness: {{minPeers: 1}}, {spec}"));
    let mesh = Mesh::start(&manifest("replicas: 2, sidecar: {publish: [a]}"))?;
    let daemons = mesh.ready()?;
    let sidecar = mesh.event("ready")?["sidecars"][0].take();
    let text = |key: &str| sidecar[key].as_str().context("no sidecar");
    let address = text("url")?.trim_start_matches("http://").parse()?;
    let publish =
        || anyhow::Ok(http::post(address, "/topics/b", &fs::read_to_string(text("token_file")?)?, "x")?.status);
    let first = mesh.process_of(&daemons[0])?;
    let name = objects::put(&daemons[0].socket, 1_000)?;
    let changes = || anyhow::Ok(mesh.events()?.into_iter().filter(|event| event["event"] == "changed"));
    let edit = |spec: &str| {
        let before = changes()?.count();
        mesh.edit(&manifest(spec))?;
        wait::until_true("the edit to apply", || Ok(changes()?.count() > before))?;
        anyhow::Ok(changes()?.next_back().context("no event")?["daemons"].as_array().map(Vec::len))
    };
    assert_eq!(publish()?, 403);

    mesh.edit(&manifest("replicas: many"))?;
    wait::until_true("the error", || Ok(mesh.operator.log().contains("the edit is not applied")))?;
    assert_eq!(edit("replicas: 3, sidecar: {publish: [b]}")?, Some(3));
    assert_eq!((publish()?, mesh.process_of(&daemons[0])?), (200, first));

    assert_eq!(edit("replicas: 2, sidecar: {publish: [b]}, logging: {format: Text}")?, Some(2));
    ensure!(mesh.process_of(&daemons[0])? != first && !mesh.folder().join("overlay/default.mesh-2").exists());
    assert_eq!(publish()?, 200);
    let mut has = programs::daemon()?;
    objects::output(has.args(["has", &name.to_string(), "--socket"]).arg(&daemons[0].socket)).map(drop)
}

/// A copy takes five seconds at this rate, and the drain has only one. So the restart itself must wait.
#[test]
fn a_restart_waits_until_the_restarted_peer_has_copied_the_objects() -> Result<()> {
    let spec = "replicas: 2, cache: {rate: 1Mi}";
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), spec))?;
    let daemons = mesh.ready()?;
    let name = objects::put(&daemons[0].socket, 5_000_000)?;

    mesh.edit(&one_mesh("mesh", profile::primary(), &format!("{spec}, logging: {{format: Text}}")))?;
    mesh.event("changed")?;
    objects::get(&daemons[1].socket, name)
}

/// The daemons that are removed need seconds to hand over their objects, and a second signal would end them at once.
#[test]
#[ignore = "takes long: tests/run processes"]
fn an_edit_waits_until_removed_daemons_have_handed_over_their_objects() -> Result<()> {
    let manifest = |spec: &str| one_mesh("mesh", profile::primary(), spec).replace("timeout: 1s", "timeout: 30s");
    let mesh = Mesh::start(&manifest("replicas: 3, cache: {rate: 1Mi}"))?;
    let daemons = mesh.ready()?;
    // The daemon that stays is paused, so that the two others become the keepers.
    let staying = mesh.process_of(&daemons[0])?;
    kill_process(staying, Signal::STOP)?;
    let name = objects::put(&daemons[2].socket, 6_000_000)?;
    kill_process(staying, Signal::CONT)?;
    let mut has = objects::command(&daemons[0].socket, &["has", &name.to_string()])?;
    wait::until_true("a session with a keeper", || Ok(objects::output(&mut has).is_ok()))?;

    mesh.edit(&manifest("replicas: 1, cache: {rate: 1Mi}"))?;
    wait::until_true("the drain", || Ok(!daemons[2].is_ready()))?;
    mesh.edit(&manifest("replicas: 1, cache: {rate: 2Mi}"))?;
    mesh.event("changed")?;
    objects::get(&daemons[0].socket, name).with_context(|| mesh.operator.log())
}
