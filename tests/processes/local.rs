//! `overlay-operator local`: a mesh starts, carries messages, survives the death of a daemon, and leaves
//! nothing behind.

mod config_maps;
mod development;
mod rejections;
mod report_rights;

use std::fs;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use overlay_protocol::control::Operation;
use overlay_tests::local_mesh::{self, Mesh, is_alive, one_mesh};
use overlay_tests::oap::LocalClient;
use overlay_tests::{http, profile, programs, wait};
use rustix::process::Signal;

const THREE_REPLICAS: &str = "replicas: 3, readiness: {minPeers: 2}";

/// A manifest with one replica.
fn single(name: &str, drain: &str) -> String {
    let profile = profile::primary_in_spec();
    format!(
        "apiVersion: overlay.rustyonions.io/v1alpha1\nkind: OverlayNode\nmetadata: {{name: {name}}}\nspec:\n  {profile}\n  replicas: 1\n  drain: {drain}\n"
    )
}

#[test]
fn the_example_carries_messages_and_files() -> Result<()> {
    let mesh = Mesh::start_file(&programs::repository().join("deploy/examples/mesh.yaml"))?;
    let daemons = mesh.ready()?;
    ensure!(daemons.len() == 3, "three daemons: {daemons:?}");
    mesh.deliver(&daemons[2], &daemons[0], "news", "hello")?;
    mesh.deliver_mebibyte(&daemons[0], &daemons[1])?;
    for daemon in &daemons {
        wait::until_true("a session with each peer", || {
            Ok(http::sample(&daemon.metrics()?, "overlay_sessions_active", "group=\"hybrid\"")? >= 2.0)
        })?;
        let metrics = daemon.metrics()?;
        let sum = |name: &str| http::metric_sum(&metrics, name).unwrap_or(-1.0);
        let hybrid = http::sample(&metrics, "overlay_key_exchange_total", "group=\"hybrid\"")?;
        ensure!(sum("overlay_gossip_frames_total") > 0.0, "{}: no gossip frames", daemon.name);
        ensure!(
            hybrid > 0.0 && hybrid == sum("overlay_key_exchange_total"),
            "{}: a key exchange was not hybrid",
            daemon.name
        );
    }
    Ok(())
}

/// The other daemons go on, the killed one is restarted and rejoins, and nothing else restarts.
#[test]
fn a_killed_daemon_rejoins() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), THREE_REPLICAS))?;
    let daemons = mesh.ready()?;
    let others = [mesh.process_of(&daemons[0])?, mesh.process_of(&daemons[1])?];
    let killed = mesh.process_of(&daemons[2])?;
    local_mesh::kill(killed)?;

    let exited = mesh.event("exited")?;
    ensure!(exited["name"] == "mesh-2" && exited["restart_in_ms"] == 1_000, "{exited}");
    ensure!(exited["reason"].as_str().is_some_and(|reason| reason.contains("SIGKILL")), "{exited}");
    mesh.deliver(&daemons[0], &daemons[1], "news", "still here")?;

    ensure!(mesh.event("started")?["name"] == "mesh-2");
    wait::until_true("mesh-2 to be ready again", || Ok(daemons[2].is_ready()))?;
    // Another topic: messages that it missed may still arrive.
    mesh.deliver(&daemons[0], &daemons[2], "later news", "welcome back")?;

    ensure!(mesh.process_of(&daemons[2])? != killed, "the process is the same");
    ensure!([mesh.process_of(&daemons[0])?, mesh.process_of(&daemons[1])?] == others, "another daemon restarted");
    let events = mesh.events()?;
    ensure!(events.iter().filter(|event| event["event"] == "exited").count() == 1, "{events:?}");
    Ok(())
}

#[test]
fn a_signal_stops_everything_and_removes_all_files() -> Result<()> {
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let mut mesh = Mesh::start(&one_mesh("mesh", profile::primary(), THREE_REPLICAS))?;
        let daemons = mesh.ready()?;
        let processes: Vec<_> = daemons.iter().map(|daemon| mesh.process_of(daemon)).collect::<Result<_>>()?;
        mesh.operator.signal(signal);
        let status = mesh.operator.wait()?;
        ensure!(status.success(), "{signal:?}: {status}: {}", mesh.operator.log_tail());
        ensure!(
            mesh.events()?.last().is_some_and(|event| event["event"] == "stopped"),
            "`stopped` is not the last event"
        );
        ensure!(!processes.into_iter().any(is_alive), "{signal:?}: a daemon still runs");
        ensure!(mesh.runtime_is_empty()?, "{signal:?}: the runtime folder is left");
    }
    Ok(())
}

/// The sidecar of the example has an address and a token, as an application has them in a pod.
#[test]
fn applications_publish_over_http() -> Result<()> {
    let mesh = Mesh::start_file(&programs::repository().join("deploy/examples/mesh.yaml"))?;
    let daemons = mesh.ready()?;
    let sidecar = mesh.event("ready")?["sidecars"][0].clone();
    let text = |key: &str| sidecar[key].as_str().map(str::to_owned).context("no sidecar");
    let address = text("url")?.trim_start_matches("http://").parse()?;
    let token = fs::read_to_string(text("token_file")?)?;
    let subscriber = mesh.subscribe(&daemons[2], "orders.new", 1)?;
    let answer = http::post(address, "/topics/orders.new", &token, "hello")?;
    ensure!(answer.status == 200, "{answer:?}");
    ensure!(subscriber.finish()? == b"hello");
    ensure!(http::post(address, "/topics/orders.new", "", "hello")?.status == 401);
    Ok(())
}

#[test]
fn sidecars_are_started_with_the_chosen_form_of_octet_streams() -> Result<()> {
    let entries = "[{serviceAccount: old, subscribe: [a], octetStream: Text}]";
    let spec = format!("replicas: 1, sidecar: {{publish: [a], applications: {entries}}}");
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), &spec))?;
    let mut forms = Vec::new();
    for sidecar in mesh.event("ready")?["sidecars"].as_array().context("no sidecars")? {
        let address = sidecar["url"].as_str().context("no URL")?.trim_start_matches("http://");
        let process = fs::read_dir("/proc")?.filter_map(|entry| Some(entry.ok()?.path())).find(|process| {
            fs::read_to_string(process.join("cmdline"))
                .is_ok_and(|line| line.contains(&format!("--listen\0{address}\0")))
        });
        let environment = fs::read(process.context("no process")?.join("environ"))?;
        let form = environment.split(|byte| *byte == 0).find_map(|entry| entry.strip_prefix(b"OVERLAY_OCTET_STREAM="));
        forms.push(form.map(<[u8]>::to_vec));
    }
    assert_eq!(forms, [None, Some(b"text".to_vec())]);
    Ok(())
}

#[test]
fn a_second_ctrl_c_ends_the_drain() -> Result<()> {
    let patient = "{delay: 10m, timeout: 10m}\n  limits: {timeouts: {write: 10m, idle: 10m}}";
    let mut mesh = Mesh::start(&single("slow", patient))?;
    let daemons = mesh.ready()?;
    // The drain waits for a subscriber that reads nothing.
    let mut subscriber = LocalClient::local(&daemons[0].socket)?;
    let subscribe = Operation::subscribe(vec!["files".parse()?]);
    ensure!(subscriber.start(3, &subscribe, daemons[0].token()?)? == 200);
    mesh.publish_mebibyte(&daemons[0], "files")?;
    let process = mesh.process_of(&daemons[0])?;
    mesh.operator.signal(Signal::INT);
    wait::until_true("the daemon to drain", || {
        Ok(http::get(daemons[0].admin, "/readyz")
            .is_ok_and(|answer| answer.body.contains(r#""name":"draining","ok":false"#)))
    })?;
    ensure!(is_alive(process), "the daemon did not drain");
    mesh.operator.signal(Signal::INT);
    ensure!(mesh.operator.wait()?.success());
    ensure!(!is_alive(process) && mesh.runtime_is_empty()?);
    Ok(())
}

#[test]
fn daemons_end_with_a_killed_operator_and_the_next_run_removes_their_files() -> Result<()> {
    let mut mesh = Mesh::start(&single("first", "{delay: 0s, timeout: 1s}"))?;
    let first = mesh.ready()?;
    let daemon = mesh.process_of(&first[0])?;
    mesh.operator.signal(Signal::KILL);
    mesh.operator.wait()?;
    wait::until_true("the daemon to end", || Ok(!is_alive(daemon)))?;
    mesh.restart(&single("next", "{delay: 0s, timeout: 1s}"))?;
    mesh.ready()?;
    ensure!(!first[0].socket.exists(), "the first run left something behind");
    Ok(())
}

/// An OverlayNode runs once at a time, and two OverlayNodes of one run are separate meshes.
#[test]
fn names_are_exclusive_and_meshes_are_separate() -> Result<()> {
    let drain = "{delay: 0s, timeout: 1s}";
    let mesh = Mesh::start(&format!("{}---\n{}", single("one", drain), single("two", drain)))?;
    let daemons = mesh.ready()?;
    ensure!(daemons.iter().map(|daemon| daemon.name.as_str()).collect::<Vec<_>>() == ["one-0", "two-0"]);

    let rejected = mesh.second_operator(&single("two", drain))?.stdout(Stdio::piped()).output()?;
    let message = String::from_utf8_lossy(&rejected.stderr);
    ensure!(rejected.status.code() == Some(1), "{message}");
    let pid = mesh.operator.id().to_string();
    ensure!(message.contains("default/two is running already") && message.contains(&pid), "{message}");
    wait::until_true("the first run to go on", || Ok(daemons[1].is_ready()))?;

    let subscriber = mesh.subscribe(&daemons[1], "news", 1)?;
    mesh.publish(&daemons[0], "news", &["for one"])?;
    mesh.publish(&daemons[1], "news", &["for two"])?;
    ensure!(subscriber.finish()? == b"for two", "a message of the other mesh arrived");
    Ok(())
}
