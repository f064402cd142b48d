//! The applications in `deploy/examples/apps`. A subscriber gets every number of its publisher once and in order, also
//! when the daemon of both is killed. It unpacks packs, and notices a sidecar that hangs.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use overlay_tests::local_mesh::{self, Daemon, Mesh, one_mesh};
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::wait::{self, Poll};
use overlay_tests::{manual, objects, profile, programs, status};
use rustix::process::Signal;
use serde_json::Value;

/// Messages that are awaited before the daemon is killed, and after it.
const MESSAGES: usize = 5;

#[test]
#[ignore = "needs Python with venv: tests/run processes"]
fn python_survives_a_killed_daemon_and_notices_a_hung_sidecar() -> Result<()> {
    check_in_a_fresh_clone("python")
}

#[test]
#[ignore = "needs Node.js and npm: tests/run processes"]
fn node_survives_a_killed_daemon_and_notices_a_hung_sidecar() -> Result<()> {
    check_in_a_fresh_clone("node")
}

#[test]
#[ignore = "needs Go: tests/run processes"]
fn go_survives_a_killed_daemon_and_notices_a_hung_sidecar() -> Result<()> {
    check_in_a_fresh_clone("go")
}

#[test]
#[ignore = "needs Python: tests/run processes"]
fn http_survives_a_killed_daemon_and_notices_a_hung_sidecar() -> Result<()> {
    check_in_a_fresh_clone("http")
}

/// The sidecar is healthy and the connection stays open, so only the deadline can tell.
#[test]
#[ignore = "needs Python: tests/run processes"]
fn http_is_not_current_while_its_reader_is_blocked() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 1"))?;
    let daemon = mesh.ready()?.remove(0);
    let address = format!("127.0.0.1:{}", free_ports::<1>()?[0]);
    let _sidecar = start_sidecar(&mesh, &daemon, &address)?;
    let (mut reader, writer) = std::io::pipe()?;
    let subscriber = Process::start("subscriber", &source("run"), &mesh.folder().join("subscriber"), |command| {
        command.args(["http", "subscriber"]).stdout(writer);
        command.env("OVERLAY_URL", format!("http://{address}")).env("OVERLAY_TOKEN_FILE", daemon.file("token"));
    })?;
    wait_for_text(&subscriber, 0, "subscribed")?;

    // More than a pipe holds.
    let large = "x".repeat(100_000);
    mesh.publish(&daemon, "news", &[&large])?;
    let noticed = wait_for_text(&subscriber, 0, "not current: no recent event")?;
    reader.read_exact(&mut vec![0; large.len()])?;
    wait_for_text(&subscriber, noticed, "current again").map(drop)
}

#[test]
fn rust_survives_a_killed_daemon() -> Result<()> {
    let [publisher, subscriber] = [programs::built("example-publisher")?, programs::built("example-subscriber")?];
    survives_a_killed_daemon(|role| vec![if role == "publisher" { publisher.clone() } else { subscriber.clone() }])
}

/// `deploy/examples/model`, with the mesh of the example. After each release, of which the last is a rollback, another replica
/// starts, and runs only the current model.
#[test]
#[ignore = "needs Python: tests/run processes"]
fn every_replica_runs_a_new_model() -> Result<()> {
    let mesh = Mesh::start_file(&source("../mesh.yaml"))?;
    let daemons = mesh.ready()?;
    let program = programs::built("overlay-daemon")?;
    let start_pod = |name: String| {
        let folder = mesh.folder().join(format!("{name}-model"));
        let follow = [program.clone(), "value".into(), "follow".into(), "models/prod".into(), folder.clone()];
        let follower = start(&format!("{name}-follower"), &follow, &mesh, &daemons)?;
        let replica = start(&name, &["python3".into(), source("../model/replica.py"), folder], &mesh, &daemons)?;
        Ok::<_, anyhow::Error>((replica, follower))
    };
    let mut pods = vec![start_pod("first".to_owned())?];
    for (model, ending) in [("v1", "scores 1\n"), ("v2", "scores -3\n"), ("v1", "scores 1\n")] {
        let mut sync = objects::command(&daemons[0].socket, &["value", "sync"])?;
        objects::output(sync.arg(source(&format!("../model/{model}"))).arg("models/prod"))?;
        let runs_it = |(replica, follower): &(Process, Process)| {
            wait::until(ending, || {
                Ok(if replica.log().ends_with(ending) {
                    Poll::Ready(())
                } else {
                    Poll::Pending(replica.log() + &follower.log())
                })
            })
        };
        runs_it(&pods[0])?;
        pods.push(start_pod(format!("replica-{}", pods.len()))?);
        pods.iter().try_for_each(runs_it)?;
        ensure!(pods.last().is_some_and(|(late, _)| late.log().matches("running").count() == 1));
    }
    Ok(())
}

/// The init containers of `deploy/examples/model` run again after a restart of the node, with the volume from before.
#[test]
fn a_pod_that_has_a_model_starts_without_the_mesh() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 1"))?;
    let daemon = mesh.ready()?.remove(0);
    let volume = mesh.folder().join("model").display().to_string();
    let manifest = fs::read_to_string(source("../model/app.yaml"))?.replace(" /model/", &format!(" {volume}/"));
    let deployment: Value = serde_saphyr::from_str(manifest.split("\n---\n").next().context("no Deployment")?)?;
    let [follower] = deployment["spec"]["template"]["spec"]["initContainers"].as_array().map_or(&[][..], Vec::as_slice)
    else {
        bail!("the pod has not exactly one init container");
    };
    ensure!(follower["restartPolicy"] == "Always", "the pod would wait until its follower has succeeded");
    let arguments: Vec<String> = serde_json::from_value(follower["args"].clone())?;
    let probe: Vec<String> = serde_json::from_value(follower["startupProbe"]["exec"]["command"].clone())?;
    let has_started =
        || Ok(programs::command(programs::built(&probe[0])?).args(&probe[1..]).output()?.status.success());
    let start_follower = |socket: &Path| {
        Process::start("follower", &programs::built("overlay-daemon")?, &mesh.folder().join("follower"), |command| {
            command.args(&arguments).env("OVERLAY_SOCKET", socket).env("OVERLAY_TOKEN_FILE", daemon.file("token"));
        })
    };

    let mut first = start_follower(&daemon.socket)?;
    wait_for_text(&first, 0, "has no value")?;
    ensure!(!has_started()?, "the replica starts without a model");
    let mut sync = objects::command(&daemon.socket, &["value", "sync"])?;
    objects::output(sync.arg(source("../model/v1")).arg("models/prod"))?;
    wait::until_true("the first model", has_started)?;
    first.kill()?;

    let mut second = start_follower(&mesh.folder().join("no-daemon.sock"))?;
    wait_for_text(&second, 0, "waiting for the mesh")?;
    ensure!(has_started()?, "the replica waits for the mesh");
    second.check()
}

/// `deploy/examples/revocations`. A key is removed while the replica has no watch, and the mesh has no tombstone for it.
#[test]
#[ignore = "needs Python with venv: tests/run processes"]
fn a_replica_of_the_revocations_drops_what_was_removed_in_its_absence() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), r#"replicas: 1, values: {sources: ["revoked/*"]}"#))?;
    let daemon = mesh.ready()?.remove(0);
    let address = format!("127.0.0.1:{}", free_ports::<1>()?[0]);
    let export = |keys: &str| {
        let mut replace = objects::command(&daemon.socket, &["value", "replace", "revoked/*"])?;
        objects::output(replace.args(["--", "echo", keys]))
    };
    let replica = Process::start("replica", &programs::python()?, &mesh.folder().join("replica"), |command| {
        command.arg(source("../revocations/replica.py")).envs(programs::python_library());
        command.env("OVERLAY_URL", format!("http://{address}")).env("OVERLAY_TOKEN_FILE", daemon.file("token"));
    })?;
    let says = |state: &str| {
        wait::until(state, || {
            let log = replica.log();
            // The log also has the library's warnings.
            let last = log.lines().rfind(|line| line.contains("trusted ")).unwrap_or_default();
            Ok(if last.starts_with(state) { Poll::Ready(()) } else { Poll::Pending(log) })
        })
    };

    let mut sidecar = start_sidecar(&mesh, &daemon, &address)?;
    export(r#"{"revoked/1": true, "revoked/2": true}"#)?;
    says("trusted 2")?;
    sidecar.signal(Signal::STOP);
    says("untrusted 2")?;
    sidecar.signal(Signal::CONT);
    says("trusted 2")?;
    sidecar.kill()?;
    says("untrusted 2")?;
    mesh.restart_daemon(&daemon, Signal::KILL)?;
    export(r#"{"revoked/3": true}"#)?;
    let _sidecar = start_sidecar(&mesh, &daemon, &address)?;
    says("trusted 1")
}

/// `deploy/examples/cache`. Two keys change, but only one is invalidated. The other stays cached until a gap.
#[test]
#[ignore = "needs Python with venv: tests/run processes"]
fn a_cache_drops_invalidated_keys_and_is_emptied_at_a_gap() -> Result<()> {
    const BURST: usize = 5_000;
    let spec = "replicas: 1, sidecar: {publish: [cache], subscribe: [cache]}";
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), spec))?;
    let daemons = mesh.ready()?;
    let database = tempfile::tempdir()?;
    let set_both = |value: &str| ["a", "b"].iter().try_for_each(|key| fs::write(database.path().join(key), value));
    set_both("old")?;
    let python = programs::python()?;
    let command = [python.clone(), source("../cache/replica.py"), database.path().into(), "a".into(), "b".into()];
    let replica = start("replica", &command, &mesh, &daemons)?;
    let answers = |line: &str| wait_for_answers(&replica, line);
    answers("a=old (cache), b=old (cache)")?;

    set_both("new")?;
    let script = format!("(seq {BURST}; echo b) | \"$0\" \"$1\"");
    let command = ["sh".into(), "-c".into(), script.into(), python, source("../cache/invalidate.py")];
    let mut writer = start("writer", &command, &mesh, &daemons)?;
    ensure!(writer.wait()?.success(), "{}", writer.log());
    answers("a=old (cache), b=new (cache)")?;

    // The only daemon loses its history, so the subscription gets a gap.
    local_mesh::kill(mesh.process_of(&daemons[0])?)?;
    answers("a=new (cache), b=new (cache)")
}

/// The replica reads both keys during the outage, so it must not return to their old values. That a key which nobody reads
/// meanwhile stays cached is a case of the tier `sdk`.
#[test]
#[ignore = "needs Python with venv: tests/run processes"]
fn the_example_of_a_cache_reads_its_database_during_an_outage() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 1"))?;
    let daemon = mesh.ready()?.remove(0);
    let address = format!("127.0.0.1:{}", free_ports::<1>()?[0]);
    let mut sidecar = start_sidecar(&mesh, &daemon, &address)?;
    let database = tempfile::tempdir()?;
    let set_both = |value: &str| ["a", "b"].iter().try_for_each(|key| fs::write(database.path().join(key), value));
    set_both("old")?;
    let replica = Process::start("replica", &programs::python()?, &mesh.folder().join("replica"), |command| {
        command
            .arg(source("../cache/replica.py"))
            .arg(database.path())
            .args(["a", "b"])
            .envs(programs::python_library());
        command.env("OVERLAY_URL", format!("http://{address}")).env("OVERLAY_TOKEN_FILE", daemon.file("token"));
    })?;
    wait_for_answers(&replica, "a=old (cache), b=old (cache)")?;

    sidecar.kill()?;
    wait_for_answers(&replica, "a=old (database), b=old (database)")?;
    set_both("new")?;
    let _sidecar = start_sidecar(&mesh, &daemon, &address)?;
    wait_for_answers(&replica, "a=new (cache), b=new (cache)")?;

    set_both("newer")?;
    mesh.publish(&daemon, "cache", &[r#"["b"]"#, "--content-type", "application/json"])?;
    wait_for_answers(&replica, "a=new (cache), b=newer (cache)")
}

/// Waits until these are the last answers of the cache's replica. Its log also has the errors of its connection.
fn wait_for_answers(replica: &Process, answers: &str) -> Result<()> {
    wait::until(answers, || {
        let log = replica.log();
        let last = log.lines().rfind(|line| line.starts_with("a="));
        Ok(if last == Some(answers) { Poll::Ready(()) } else { Poll::Pending(log) })
    })
}

/// Starts a sidecar at a fixed address, so that an application finds the next one there too.
fn start_sidecar(mesh: &Mesh, daemon: &Daemon, address: &str) -> Result<Process> {
    Process::start("sidecar", &programs::built("overlay-daemon")?, &mesh.folder().join("sidecar"), |command| {
        command.args(["sidecar", "--listen", address, "--socket"]).arg(&daemon.socket);
    })
}

fn source(name: &str) -> PathBuf {
    programs::repository().join("deploy/examples/apps").join(name)
}

/// Runs an example with a sidecar as its page says. The checks share one clone, because the installation takes seconds.
fn check_in_a_fresh_clone(language: &str) -> Result<()> {
    let clone = tempfile::tempdir()?;
    manual::copy_libraries_and_examples(clone.path())?;
    let run = clone.path().join("deploy/examples/apps/run");

    // The first run installs the library.
    for role in ["publisher", "subscriber"] {
        let output = programs::command(&run).args([language, role]).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        let names_remedy = errors.contains("OVERLAY_URL") && errors.contains("overlay-operator local");
        ensure!(output.status.code() == Some(1) && names_remedy, "{role}, {}: {errors}", output.status);
    }
    survives_a_killed_daemon(|role| vec![run.clone(), language.into(), role.into()])?;
    unpacks_and_notices_a_hung_sidecar(&run, language)
}

fn unpacks_and_notices_a_hung_sidecar(run: &Path, language: &str) -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 1"))?;
    let daemon = mesh.ready()?.remove(0);
    let address = format!("127.0.0.1:{}", free_ports::<1>()?[0]);
    let mut sidecar = start_sidecar(&mesh, &daemon, &address)?;
    let subscriber = Process::start("subscriber", run, &mesh.folder().join("subscriber"), |command| {
        command.args([language, "subscriber"]);
        command.env("OVERLAY_URL", format!("http://{address}")).env("OVERLAY_TOKEN_FILE", daemon.file("token"));
    })?;
    wait_for_text(&subscriber, 0, "subscribed")?;

    let pack = [r#"["one", "two"]"#, "--content-type", "application/vnd.rustyonions.overlay.pack+json"];
    mesh.publish(&daemon, "news", &pack)?;
    wait_for_text(&subscriber, 0, "news two\n")?;
    let before_hang = wait::until("the subscriber to be current", || {
        let log = subscriber.log();
        let is_current = log.rfind("not current") <= log.rfind("current again");
        Ok(if is_current { Poll::Ready(log.len()) } else { Poll::Pending(log) })
    })?;

    sidecar.signal(Signal::STOP);
    let noticed = wait_for_text(&subscriber, before_hang, "not current: ")?;
    mesh.publish(&daemon, "news", &["three"])?;
    sidecar.signal(Signal::CONT);
    wait_for_text(&subscriber, noticed, "current again")?;
    wait_for_text(&subscriber, noticed, "news three\n")?;

    let log = subscriber.log();
    let messages: Vec<&str> = log.lines().filter(|line| line.starts_with("news ") || line.starts_with("gap")).collect();
    ensure!(messages == ["news one", "news two", "news three"], "{log}");

    sidecar.kill()?;
    wait_for_text(&subscriber, log.len(), "not current: disconnected").map(drop)
}

/// Waits until the log has this text after the byte offset `start`, and returns the text's offset.
fn wait_for_text(process: &Process, start: usize, text: &str) -> Result<usize> {
    wait::until(text, || {
        let log = process.log();
        let found = log.get(start..).and_then(|rest| rest.find(text));
        Ok(found.map_or_else(|| Poll::Pending(log), |offset| Poll::Ready(start + offset)))
    })
}

/// `command` returns the program for `publisher` or `subscriber`, and its arguments.
fn survives_a_killed_daemon(command: impl Fn(&str) -> Vec<PathBuf>) -> Result<()> {
    let spec = r#"replicas: 3, readiness: {minPeers: 1}, sidecar: {publish: ["*"], subscribe: ["*"]}"#;
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), spec))?;
    let daemons = mesh.ready()?;
    let start = |role| start(role, &command(role), &mesh, &daemons);

    let mut subscriber = start("subscriber")?;
    wait::until("the subscription", || {
        subscriber.check()?;
        let log = subscriber.log();
        Ok(if log.contains("subscribed") { Poll::Ready(()) } else { Poll::Pending(log) })
    })?;
    let mut publisher = start("publisher")?;
    let before = wait_for_messages(&mut subscriber, &mut publisher, MESSAGES)?;

    let daemon = wait::until("a daemon with clients", || {
        for daemon in &daemons {
            let report = status::report(&daemon.socket, None)?;
            if report["sessions"].as_array().is_some_and(|all| all.iter().any(|one| one["kind"] == "client")) {
                return Ok(Poll::Ready(daemon));
            }
        }
        Ok(Poll::Pending("none".to_owned()))
    })?;
    local_mesh::kill(mesh.process_of(daemon)?)?;
    wait_for_messages(&mut subscriber, &mut publisher, before + MESSAGES)?;

    for mut process in [publisher, subscriber] {
        let status = process.stop()?;
        ensure!(status.success(), "{status} after SIGTERM: {}", process.log_tail());
    }
    Ok(())
}

/// Starts an application with what it has in a pod: the sidecar, or credentials of its own.
fn start(role: &str, command: &[PathBuf], mesh: &Mesh, daemons: &[Daemon]) -> Result<Process> {
    let ready = mesh.event("ready")?;
    let sidecar = &ready["sidecars"][0];
    let [url, token] = ["url", "token_file"].map(|key| sidecar[key].as_str().context("no sidecar"));
    let url = url?;
    let token = Path::new(token?);
    let addresses: Vec<String> = daemons.iter().map(|daemon| daemon.address.to_string()).collect();
    let (program, arguments) = command.split_first().context("no program")?;
    Process::start(role, program, &mesh.folder().join(role), |process| {
        process.args(arguments).envs([("TOPIC", "news"), ("INTERVAL", "0.05"), ("COUNT", "0"), ("OVERLAY_URL", url)]);
        process.env("OVERLAY_TOKEN_FILE", token).env("OVERLAY_ADDRESS", addresses.join(","));
        process.env("OVERLAY_CREDENTIALS", token.parent().unwrap_or(token)).envs(programs::python_library());
        // The token must not go to a proxy. This one speaks no HTTP, so an application that uses it gets nowhere.
        process.envs(["HTTP_PROXY", "http_proxy"].map(|name| (name, format!("http://{}", addresses[0]))));
        process.env("NODE_USE_ENV_PROXY", "1").env_remove("NO_PROXY").env_remove("no_proxy");
    })
}

/// Waits until the subscriber has printed so many messages. Checks that none is missing, repeated or out of order.
fn wait_for_messages(subscriber: &mut Process, publisher: &mut Process, count: usize) -> Result<usize> {
    wait::until("messages", || {
        subscriber.check()?;
        publisher.check()?;
        let log = subscriber.log();
        let complete = log.rfind('\n').map_or("", |end| &log[..end]);
        let lines = complete.lines().filter(|line| line.starts_with("news ") || line.starts_with("gap"));
        let mut received = 0;
        for line in lines {
            received += 1;
            ensure!(
                line.starts_with(&format!("news message {received} from ")),
                "message {received} is missing:\n{log}"
            );
        }
        Ok(if received >= count { Poll::Ready(received) } else { Poll::Pending(publisher.log_tail() + &log) })
    })
}
