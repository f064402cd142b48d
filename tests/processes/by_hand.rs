//! The page on daemons that are run by hand: every command, as it stands there.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Result, ensure};
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::programs;

/// Where the page works, and its ports.
const FOLDER: &str = "/dev/shm/mesh";
const PORTS: [&str; 4] = [":9500", ":9501", ":9600", ":9601"];

#[test]
#[ignore = "needs openssl: tests/run processes"]
fn the_commands_for_two_daemons_deliver_a_message() -> Result<()> {
    let page = fs::read_to_string(programs::repository().join("overlay-daemon/docs/by-hand.md"))?;
    let mut script: String = page.split("\n```sh\n").skip(1).map(block).collect();
    ensure!(script.contains("overlay-daemon run") && script.contains(FOLDER), "not the expected commands:\n{script}");

    let folder = tempfile::Builder::new().prefix("overlay-by-hand-").tempdir_in("/dev/shm")?;
    script = script.replace(FOLDER, &folder.path().join("mesh").display().to_string());
    for (port, free) in PORTS.into_iter().zip(free_ports::<4>()?) {
        script = script.replace(port, &format!(":{free}"));
    }
    let programs = folder.path().join("programs");
    fs::create_dir(&programs)?;
    for name in ["overlay-daemon", "overlay-operator"] {
        link(&programs, name)?;
    }
    let path = format!("{}:{}", programs.display(), std::env::var("PATH")?);
    let mut shell = Process::start("bash", Path::new("bash"), &folder.path().join("output"), |command| {
        command.args(["-e", "-o", "pipefail", "-c", &script]).env("PATH", path);
    })?;
    let status = shell.wait()?;
    let output = shell.log();
    ensure!(status.success(), "{status}:\n{output}");
    ensure!(output.contains("subscribed to news") && output.contains("hello from a"), "no message:\n{output}");
    let ids = output
        .lines()
        .filter(|line| line.len() >= 64 && line[line.len() - 64..].bytes().all(|b| b.is_ascii_hexdigit()));
    ensure!(ids.count() == 2, "two messages were published:\n{output}");
    Ok(())
}

/// The text up to the end of a code block.
fn block(text: &str) -> String {
    text.split("\n```").next().unwrap_or_default().to_owned() + "\n"
}

/// Puts a program on the path. It ends with the shell that started it, however that ends.
fn link(folder: &Path, name: &str) -> Result<()> {
    let script = format!("#!/bin/sh\nexec setpriv --pdeathsig KILL -- '{}' \"$@\"\n", programs::built(name)?.display());
    fs::write(folder.join(name), script)?;
    Ok(fs::set_permissions(folder.join(name), Permissions::from_mode(0o755))?)
}
