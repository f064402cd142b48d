//! `overlay-daemon members` beside `overlay-operator local`.

use std::fs::{self, File};
use std::os::unix::net::UnixStream;

use anyhow::{Result, ensure};
use overlay_tests::local_mesh::{Daemon, Mesh, kill, one_mesh};
use overlay_tests::process::Process;
use overlay_tests::{profile, programs, wait};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

fn members(daemon: &Daemon, format: &str) -> Result<String> {
    let mut command = programs::daemon()?;
    let output = command.args(["members", "--output", format, "--socket"]).arg(&daemon.socket).output()?;
    ensure!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn members_shows_a_frozen_daemon_and_its_watch_outlasts_a_restart() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 4, gossip: {fanout: 2}"))?;
    let daemons = mesh.ready()?;
    wait::until_text("mesh-0 sees 4 daemons: 4 alive.\n", || members(&daemons[0], "table"))?;

    let frozen = mesh.process_of(&daemons[2])?;
    kill_process(frozen, Signal::STOP)?;
    let shown = wait::until_text("PEERS\nmesh-2  unreachable", || members(&daemons[0], "table"));
    let graph = members(&daemons[0], "dot");
    kill_process(frozen, Signal::CONT)?;
    shown?;
    ensure!(graph?.contains(r#"label="mesh-2\nunreachable""#));

    let path = mesh.folder().join("views");
    let views = File::create(&path)?;
    let _watch =
        Process::start("members", &programs::built("overlay-daemon")?, &path.with_extension("log"), |command| {
            command.args(["members", "--watch", "--output", "json", "--socket"]).arg(&daemons[0].socket).stdout(views);
        })?;
    let watched_incarnations = || -> Result<usize> {
        let text = fs::read_to_string(&path)?;
        let views = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let own = views.map(|view| view["members"][0].clone()).filter(|member| member["name"] == "mesh-0");
        let mut incarnations: Vec<Value> = own.map(|member| member["incarnation"].clone()).collect();
        incarnations.dedup();
        Ok(incarnations.len())
    };
    wait::until_true("the first view", || Ok(watched_incarnations()? == 1))?;
    kill(mesh.process_of(&daemons[0])?)?;
    wait::until_true("a view of the new process", || Ok(watched_incarnations()? > 1))
}

#[test]
fn members_shows_the_trouble_of_the_daemon_that_is_asked() -> Result<()> {
    let manifest = "apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata: {name: mesh}
spec:
  replicas: 2
  drain: {delay: 0s, timeout: 1s}
  values: {maxKeys: 1}
  readiness: {recoverAtPercent: 9, shedAtPercent: 10}
  limits: {memory: 8Mi, timeouts: {handshake: 5m, read: 5m, write: 5m, idle: 5m}}
";
    let mesh = Mesh::start(&format!("{manifest}  {}\n", profile::primary_in_spec()))?;
    let daemons = mesh.ready()?;
    let shows = |text| wait::until_text(text, || members(&daemons[0], "table"));
    shows("2 alive.")?;

    let mut set = programs::daemon()?;
    let output = set.args(["value", "set", "a", "1", "--socket"]).arg(&daemons[0].socket).output()?;
    ensure!(output.status.success(), "{output:?}");
    shows("1 values full, 1 alive.")?;

    // Each connection takes 25 KiB, so these are 12 % of the budget.
    let _load = (0..40).map(|_| UnixStream::connect(&daemons[0].socket)).collect::<Result<Vec<_>, _>>()?;
    shows("mesh-0  shedding")
}
