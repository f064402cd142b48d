//! Control characters from files, names and messages never reach a terminal.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::{objects, profile, programs};

/// It would set the window's title, and return to the beginning of the line.
const HOSTILE: &str = "a\x1b]0;title\x07\u{9b}\rb";
const ESCAPED: &str = r"a\u001b]0;title\u0007\u009b\u000db";

/// Runs a program on a pseudo-terminal, and returns what it shows.
fn on_terminal(folder: &Path, program: &str, arguments: &[&str]) -> Result<String> {
    let mut command = programs::command("python3");
    command.args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])"]).arg(programs::built(program)?).args(arguments);
    command.env("KUBECONFIG", folder.join("none")).env("TERM", "xterm");
    Ok(String::from_utf8(command.current_dir(folder).stdin(Stdio::null()).output()?.stdout)?)
}

#[test]
#[ignore = "needs Python: tests/run processes"]
fn names_and_contents_are_escaped() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("one", profile::primary(), "replicas: 1"))?;
    let socket = mesh.ready()?.remove(0).socket;
    objects::output(&mut objects::command(&socket, &["pub", "news", HOSTILE])?)?;
    let socket = &*socket.to_string_lossy();
    fs::write(mesh.folder().join("key.toml"), format!("\"{ESCAPED}\" = 1"))?;
    fs::write(mesh.folder().join("key.yaml"), one_mesh("one", profile::primary(), &format!("\"{ESCAPED}\": 1")))?;
    let subscribe = ["sub", "news", "--since", "1h", "--count", "1", "--socket", socket];
    for (program, arguments) in [
        ("overlay-daemon", &[HOSTILE][..]),
        ("overlay-daemon", &["put", "-", "--ttl", HOSTILE]),
        ("overlay-daemon", &["run", "--config", HOSTILE, "--peers", HOSTILE]),
        ("overlay-daemon", &["check", "--config", HOSTILE]),
        ("overlay-daemon", &["check", "--config", "key.toml"]),
        ("overlay-daemon", &["token", "inspect", HOSTILE]),
        ("overlay-daemon", &["pub", "news", "--file", HOSTILE]),
        ("overlay-daemon", &subscribe),
        ("overlay-daemon", &[&subscribe[..], &["--output", "json"]].concat()),
        ("overlay-operator", &["check", "--output", HOSTILE]),
        ("overlay-operator", &["inject", HOSTILE]),
        ("overlay-operator", &["local", HOSTILE]),
        ("overlay-operator", &["local", "key.yaml"]),
    ] {
        let shown = on_terminal(mesh.folder(), program, arguments)?;
        let has_control = shown.replace("\r\n", "").contains(char::is_control);
        ensure!(shown.contains("]0;title") && !has_control, "{program} {arguments:?}: {shown:?}");
    }
    fs::write(mesh.folder().join("object"), "\u{9b}2J")?;
    let name = objects::output(objects::command(socket.as_ref(), &["put", "object"])?.current_dir(mesh.folder()))?;
    let shown = on_terminal(mesh.folder(), "overlay-daemon", &["get", name.trim(), "--socket", socket])?;
    ensure!(shown.contains("would garble the terminal"), "{shown:?}");
    let piped = objects::output(programs::daemon()?.args(subscribe))?;
    ensure!(piped == HOSTILE, "a pipe gets the exact bytes: {piped:?}");
    Ok(())
}

#[test]
#[ignore = "needs Python: tests/run processes"]
fn values_and_objects_neither_overwrite_nor_reorder_a_line() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("one", profile::primary(), "replicas: 1"))?;
    let socket = mesh.ready()?.remove(0).socket;
    let run = |arguments: &[&str]| objects::output(objects::command(&socket, arguments)?.current_dir(mesh.folder()));
    let key = "key\u{202e}";
    let content = "a\rb\u{202e}c";
    fs::write(mesh.folder().join("object"), content)?;
    let name = run(&["put", "object"])?;
    run(&["value", "set", key, content])?;
    run(&["value", "set", "other", "\u{9b}2J"])?;
    for arguments in [
        &["get", name.trim()][..],
        &["value", "get", key],
        &["value", "list"],
        &["value", "list", "-o", "json"],
        &["value", "watch", "*", "--until", "synced"],
    ] {
        let arguments = [arguments, &["--socket", socket.to_str().unwrap_or_default()]].concat();
        let shown = on_terminal(mesh.folder(), "overlay-daemon", &arguments)?.replace("\r\n", "");
        let is_raw = shown.contains(['\r', '\u{9b}', '\u{202e}']);
        ensure!(shown.contains(r"\u202e") && !is_raw, "{arguments:?}: {shown:?}");
    }
    fs::write(mesh.folder().join(key), vec![7; 100_000])?;
    for arguments in [&["put", key][..], &["value", "set", key, "--file", key]] {
        let arguments = [arguments, &["--socket", socket.to_str().unwrap_or_default()]].concat();
        let shown = on_terminal(mesh.folder(), "overlay-daemon", &arguments)?;
        ensure!(
            shown.contains(r"key\u202e") && !shown.contains('\u{202e}'),
            "the progress of {arguments:?}: {shown:?}"
        );
    }
    run(&["value", "set", key, content])?;
    ensure!(run(&["value", "get", key])? == content, "a pipe gets the exact bytes");
    Ok(())
}
