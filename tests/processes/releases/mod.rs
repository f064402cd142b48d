//! Today's programs work with the commands and clients of the previous release, and open what any release has stored.
//! The recordings are in `tests/fixtures/releases`.

mod events;
mod object_files;
mod value_frames;
mod value_answers;
mod backups;
mod files;
mod rollouts;

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::{Bytes, BytesMut};
use overlay_client::{Checkpoint, Position};
use overlay_protocol::codec;
use overlay_protocol::config::{KeyExchange, Tls, Token};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::grant::{Action, Principal};
use overlay_protocol::identity::{TenantId, TopicFilter};
use overlay_protocol::time::{Millis, Time};
use overlay_tests::daemon::Daemon;
use overlay_tests::local_mesh::Mesh;
use overlay_tests::oap::{Client, LocalClient};
use overlay_tests::programs::{ensure_same_members, of_previous_release, recorded};
use overlay_tests::trust::NODE;
use overlay_tests::wait::{self, DEADLINE, Poll};
use overlay_tests::{http, objects, profile, programs};
use overlay_transport::credentials::Keys;
use serde_json::{Value, json};

/// Runs a command to its end, and returns its standard output.
fn run(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output()?;
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {}\n{out}{err}", output.status);
    Ok(out.into_owned())
}

#[test]
#[ignore = "takes long: tests/run releases"]
fn configuration_files_and_manifests_are_valid() -> Result<()> {
    for config in recorded("overlay.toml")? {
        let mut check = programs::daemon()?;
        check.arg("check").arg("--config").arg(&config);
        run(check.arg("--peers").arg(config.with_file_name("peers.toml")))?;
    }
    // Most manifests are the same in many releases.
    let mut checked = std::collections::BTreeSet::new();
    let upgraded_manifests = tempfile::tempdir()?;
    for folder in recorded("manifests")? {
        for manifest in fs::read_dir(folder)? {
            let path = manifest?.path();
            let is_new = checked.insert(fs::read(&path)?);
            if is_new {
                let upgraded = upgraded_manifests.path().join(path.file_name().context("no name")?);
                fs::write(&upgraded, with_new_templates(&fs::read_to_string(&path)?))?;
                let mut local = programs::operator()?;
                run(local.args(["local", "--dry-run"]).arg(upgraded)).with_context(|| path.display().to_string())?;
            }
        }
    }
    Ok(())
}

/// The manifest after the step of the upgrade to 0.13: each rollout names the `newTemplates` that it has had by default.
fn with_new_templates(manifest: &str) -> String {
    let upgrade = |line: &str| {
        if line.contains("newTemplates") {
            line.to_owned()
        } else {
            line.replace("rollout: {", "rollout: {newTemplates: Stable, ")
        }
    };
    manifest.split_inclusive('\n').map(upgrade).collect()
}

/// At the time when they were recorded: they have expired since.
#[test]
fn certificates_and_tokens_are_accepted() -> Result<()> {
    for recorded_at in recorded("recorded-at")? {
        let release = recorded_at.parent().context("a file in no folder")?;
        let trust = release.join("trust");
        let token = Token { keys: trust.join("token-keys.json"), file: trust.join("peer") };
        ensure_accepted(&trust, &token, &release.join("token"), &recorded_at)?;
    }
    Ok(())
}

/// Such a mesh still has tokens of version 1, and three files of configuration.
#[test]
fn the_secret_and_configuration_of_a_mesh_that_began_on_0_1_open() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = |name: &str| folder.path().join(name);
    for recording in recorded("began-on-0.1")? {
        let read = |name| anyhow::Ok(serde_json::from_slice::<Value>(&fs::read(recording.join(name))?)?);
        for (name, text) in read("config-map.json")?["data"].as_object().context("no data")? {
            fs::write(file(name), text.as_str().context("no text")?)?;
        }
        for (name, encoded) in read("secrets.json")?["items"][0]["data"].as_object().context("no data")? {
            fs::write(file(name), STANDARD.decode(encoded.as_str().context("no text")?)?)?;
        }

        let mut check = programs::daemon()?;
        check.arg("check").arg("--config").arg(file("overlay.toml"));
        let output = run(check.arg("--peers").arg(file("peers-mesh-0.toml")))?;
        ensure!(output.contains("revoked/*"), "only overlay.toml.since-0.3 has the sources: {output}");

        // Its pods had their own certificates. The release's recorded one has the same identity.
        let trust = recording.with_file_name("trust");
        let token = Token { keys: file("token-keys.json"), file: file("peer") };
        ensure_accepted(&trust, &token, &file("local"), &recording.join("recorded-at"))?;
    }
    Ok(())
}

/// Checks that a daemon with the certificates in `trust` accepts its own token and the `local` one.
fn ensure_accepted(trust: &Path, token: &Token, local: &Path, recorded_at: &Path) -> Result<()> {
    let unix_ms = fs::read_to_string(recorded_at)?.trim().parse()?;
    let file = |name: &str| trust.join(name);
    let key_exchange = KeyExchange::RequireHybrid;
    let tls = Tls { certificate: file("tls.crt"), key: file("tls.key"), ca: file("ca.crt"), key_exchange };
    let keys = Keys::load(&tls, token, unix_ms).map_err(|errors| anyhow::anyhow!("{errors:?}"))?;
    let time = Time { now: Millis(0), unix_ms };
    let all = TopicFilter::all();
    let local = fs::read_to_string(local)?;
    let daemon = Principal::Certificate(keys.current().identity().clone());
    let peer = keys.current().peer_token().0;
    let place = recorded_at.display();
    for (token, principal, actions) in [
        (
            local.trim().as_bytes(),
            Principal::Local,
            &[Action::Publish(&all), Action::Subscribe(&all), Action::Admin][..],
        ),
        (&peer, daemon, &[Action::Gossip]),
    ] {
        let grant = keys.verifier().verify(token, &principal, time);
        let grant = grant.map_err(|rejection| anyhow::anyhow!("{place}: {rejection:?}"))?;
        ensure!(actions.iter().all(|action| grant.permit(*action, TenantId(0)).is_ok()), "{place}");
    }
    Ok(())
}

/// Each gets a new lifetime and signature, and keeps the form of its claims.
#[test]
fn commands_work_with_stored_tokens() -> Result<()> {
    let daemon = Daemon::start(profile::primary(), |_| {})?;
    let file = daemon.folder().join("stored-token");
    let install = |stored: &Path| anyhow::Ok(fs::write(&file, renewed(&daemon, &fs::read(stored)?.into())?)?);
    let with_token =
        |arguments: &[&str]| run(objects::command(&daemon.socket(), arguments)?.arg("--token-file").arg(&file));
    for stored in recorded("token")? {
        install(&stored)?;
        let place = stored.display().to_string();
        run(programs::daemon()?.args(["token", "inspect"]).arg(&file)).context(place.clone())?;
        with_token(&["pub", "news", "hello"]).context(place.clone())?;
        with_token(&["sub", "news", "--since", "10m", "--count", "1"]).context(place.clone())?;
        with_token(&["status"]).context(place)?;
    }

    // This token may only publish on `log.*`.
    install(&programs::release("0.11.0").join("token-version-1"))?;
    with_token(&["pub", "log.a", "hello"])?;
    for forbidden in [&["pub", "news", "hello"][..], &["sub", "log.a", "--timeout", "1s"], &["status"]] {
        ensure!(with_token(forbidden).is_err(), "the token allows {forbidden:?}");
    }
    Ok(())
}

/// Every line of `commands`, beside a mesh.
#[test]
#[ignore = "takes long: tests/run releases"]
fn command_lines_succeed() -> Result<()> {
    let manifest = of_previous_release("manifests/example.yaml");
    let mesh = Mesh::start_file(&manifest)?;
    let daemons = mesh.ready()?;
    let daemon = &daemons[0];
    let programs = programs::built("overlay-daemon")?;
    let path = format!("{}:{}", programs.with_file_name("").display(), std::env::var("PATH")?);
    for line in fs::read_to_string(of_previous_release("commands"))?.lines().filter(|line| !line.starts_with('#')) {
        let mut shell = programs::command("bash");
        shell.args(["-euo", "pipefail", "-c", line]).current_dir(mesh.folder()).env("PATH", &path);
        shell.env("XDG_RUNTIME_DIR", mesh.folder()).env("SOCKET", &daemon.socket).env("MANIFEST", &manifest);
        run(&mut shell).context(line.to_owned())?;
    }
    outputs_have_all_members(&mesh, &daemon.socket)?;
    status_has_all_members(daemons.iter().map(|daemon| daemon.socket.as_path()))?;
    let metrics = daemon.metrics()?;
    for name in fs::read_to_string(of_previous_release("metrics"))?.lines() {
        ensure!(metrics.contains(&format!("# TYPE {name} ")), "no metric {name}");
    }
    Ok(())
}

fn outputs_have_all_members(mesh: &Mesh, socket: &Path) -> Result<()> {
    let daemon = programs::daemon;
    run(daemon()?.args(["pub", "outputs", "hello", "--socket"]).arg(socket))?;
    let subscribe = ["sub", "outputs", "--since", "10m", "--count", "1", "--output", "json", "--socket"];
    let received = run(daemon()?.args(subscribe).arg(socket).current_dir(mesh.folder()))?;
    // A history that is shorter than asked for is reported first.
    let received = received.lines().last().context("nothing received")?.to_owned();
    ensure_same_members(&of_previous_release("sub.json"), &serde_json::from_str(&received)?)?;
    let members = of_previous_release("members.json");
    wait::until("the view of a mesh whose links are measured", || {
        let view = run(daemon()?.args(["members", "--output", "json", "--socket"]).arg(socket))?;
        Ok(match ensure_same_members(&members, &serde_json::from_str(&view)?) {
            Ok(()) => Poll::Ready(()),
            Err(error) => Poll::Pending(error.to_string()),
        })
    })?;
    ensure_same_members(&of_previous_release("local.json"), &mesh.event("ready")?)
}

/// Only an accepted session has an address, and either end of a link may have dialed. So this asks a daemon that has
/// accepted a peer.
fn status_has_all_members<'a>(sockets: impl Iterator<Item = &'a Path>) -> Result<()> {
    for socket in sockets {
        let mut command = programs::daemon()?;
        let printed = run(command.args(["status", "--output", "json", "--socket"]).arg(socket))?;
        let status: Value = serde_json::from_str(&printed)?;
        let sessions = status["sessions"].as_array().context("the status has no sessions")?;
        if sessions.iter().any(|session| session["kind"] == "peer" && session["direction"] == "in") {
            return ensure_same_members(&of_previous_release("status.json"), &status);
        }
    }
    bail!("no daemon has accepted a peer")
}

/// Frames in the order in which they were recorded.
fn frames(file: &Path) -> Result<Vec<Frame>> {
    let mut bytes = BytesMut::from(&fs::read(file)?[..]);
    let mut frames = Vec::new();
    while let Some(frame) = codec::decode(&mut bytes)? {
        frames.push(frame);
    }
    ensure!(bytes.is_empty() && !frames.is_empty(), "{}", file.display());
    Ok(frames)
}

/// A session that sends what the previous release's client sent.
struct Replay {
    client: LocalClient,
    sent: std::vec::IntoIter<Frame>,
}

impl Replay {
    fn start(daemon: &Daemon, file: &Path) -> Result<Self> {
        let stream = UnixStream::connect(daemon.socket())?;
        stream.set_read_timeout(Some(DEADLINE))?;
        Ok(Self { client: Client::new(stream), sent: frames(file)?.into_iter() })
    }

    /// Sends the next frame, and returns what arrives next.
    fn step(&mut self, daemon: &Daemon) -> Result<Frame> {
        let mut frame = self.sent.next().context("no further frame")?;
        if frame.flags.has(Flags::START) {
            frame.cap = renewed(daemon, &frame.cap)?;
        }
        self.client.send(&frame)?;
        self.receive()
    }

    fn receive(&mut self) -> Result<Frame> {
        self.client.receive()?.context("the daemon closed the connection")
    }
}

/// A token with the same claims, that this daemon accepts now.
fn renewed(daemon: &Daemon, token: &Bytes) -> Result<Bytes> {
    let claims = token.split(|byte| *byte == b'.').nth(1).context("no claims")?;
    let mut claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims)?)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    claims["aud"] = NODE.into();
    claims["nbf"] = now.into();
    claims["exp"] = (now + 86_400).into();
    daemon.authority.sign(&json!({"alg": "EdDSA", "typ": "JWT", "kid": daemon.authority.kid()}), &claims)
}

/// What stays the same whenever a frame is repeated: status, number, and the length of binary answers.
fn outline(frame: &Frame) -> (u16, Flags, u64, usize) {
    let is_json = serde_json::from_slice::<Value>(&frame.payload).is_ok_and(|answer| answer.is_object());
    let binary = if frame.flags.has(Flags::RESP) && !is_json { frame.payload.len() } else { 0 };
    (frame.code, frame.flags, frame.corr_id, binary)
}

#[test]
fn an_id_that_begins_like_json_is_binary() {
    let id = Bytes::from_static(&[b'{'; 32]);
    let answer = Frame::new(Flags::RESP, AppProto::GOSSIP, TenantId(0), 3, id);
    let (.., binary_len) = outline(&answer);
    assert_eq!(binary_len, 32);
}

/// Clients of their own send and read the frames of the previous release.
#[test]
fn recorded_clients_publish_and_subscribe() -> Result<()> {
    let of = |name: &str| of_previous_release("frames").join(name);
    let daemon = Daemon::start(profile::primary(), |_| {})?;
    let mut subscriber = Replay::start(&daemon, &of("sub.sent"))?;
    let mut publisher = Replay::start(&daemon, &of("pub.sent"))?;
    for expected in &frames(&of("pub.received"))?[..3] {
        if expected.code == 200 && expected.payload.len() == 32 {
            // The subscription is active before the message is sent.
            subscriber.step(&daemon)?;
            subscriber.step(&daemon)?;
        }
        let answer = publisher.step(&daemon)?;
        ensure!(outline(&answer) == outline(expected), "{answer:?}, not {expected:?}");
        // The id of a message is that of its event too.
        let is_id = expected.payload.len() == 32;
        ensure!(!is_id || answer.payload == expected.payload, "the id has changed");
    }
    let received = frames(&of("sub.received"))?;
    let expected = received.iter().find(|frame| frame.flags.has(Flags::EVENT)).context("no event")?;
    let event = subscriber.receive()?;
    ensure!(outline(&event) == outline(expected), "{event:?}, not {expected:?}");
    // Kind and topic, then size, hash and payload. What is between them depends on daemon, publisher and time.
    let topic = expected.payload.windows(5).position(|part| part == b"\x04news").context("no topic")? + 5;
    let end = |frame: &Frame| frame.payload[frame.payload.len() - (4 + 32 + 17)..].to_vec();
    let is_same = event.payload[0] == expected.payload[0]
        && event.payload[topic - 5..topic] == expected.payload[topic - 5..topic]
        && end(&event) == end(expected);
    ensure!(is_same, "{event:?}, not {expected:?}");
    ensure!(http::get(daemon.admin, "/healthz")?.status == 200);
    Ok(())
}

#[test]
fn saved_positions_are_read() -> Result<()> {
    for file in recorded("position")? {
        let text = fs::read_to_string(&file)?;
        let position: Position = text.trim().parse().with_context(|| file.display().to_string())?;
        let checkpoint: Checkpoint = text.trim().parse().with_context(|| file.display().to_string())?;
        ensure!(checkpoint.to_string() == text.trim(), "{text}: {checkpoint}");
        // A `Position` keeps only the time of a text with counts.
        ensure!(text.starts_with("v2.") || position.to_string() == text.trim(), "{text}: {position}");
    }
    Ok(())
}

/// However it was built: the tier `install` runs these tests with what `cargo install` made.
#[test]
#[ignore = "needs the feature jemalloc: tests/run releases"]
fn the_allocator_has_its_settings() -> Result<()> {
    let mut daemon = programs::daemon()?;
    let report = String::from_utf8(daemon.arg("--version").env("MALLOC_CONF", "confirm_conf:true").output()?.stderr)?;
    for setting in ["narenas:1", "tcache_max:4096", "dirty_decay_ms:5000", "thp:never"] {
        ensure!(report.contains(&format!("Set conf value: {setting}")), "{report}");
    }
    Ok(())
}
