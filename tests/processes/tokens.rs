//! Capability tokens of running programs: created by the operator, inspected by the daemon's command,
//! renewed while streams are open, and expired.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use overlay_protocol::config::Profile;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::TenantId;
use overlay_tests::files::replace;
use overlay_tests::local_mesh::{Daemon, Mesh, one_mesh};
use overlay_tests::oap::{LocalClient, request};
use overlay_tests::subscriber::Subscriber;
use overlay_tests::{http, on_both_profiles, programs, wait};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

const NODE: &str = "spiffe://overlay.local/ns/default/overlaynode/two";

on_both_profiles!(
    a_created_token_allows_exactly_what_was_requested,
    k1_an_expired_token_ends_its_stream,
    k1_a_removed_key_ends_the_streams_of_its_tokens,
    streams_outlive_their_first_tokens,
    t6_broken_trust_files_change_nothing,
);

/// A mesh of two daemons.
struct Target {
    mesh: Mesh,
    daemons: Vec<Daemon>,
}

impl Target {
    fn start(profile: Profile) -> Result<Self> {
        let mesh = Mesh::start(&one_mesh("two", profile, "replicas: 2, readiness: {minPeers: 1}"))?;
        let daemons = mesh.ready()?;
        Ok(Self { mesh, daemons })
    }

    /// Runs `overlay-operator token create` for the mesh.
    fn run_create(&self, arguments: &[&str]) -> Result<Output> {
        let mut command = programs::operator()?;
        command.args(["token", "create", "--file"]).arg(self.mesh.folder().join("mesh.yaml")).args(arguments);
        Ok(command.env("XDG_RUNTIME_DIR", self.mesh.folder()).stdin(Stdio::null()).output()?)
    }

    /// Creates a token. The command prints nothing else.
    fn create_token(&self, arguments: &[&str]) -> Result<String> {
        let output = self.run_create(arguments)?;
        ensure!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        let token = String::from_utf8(output.stdout)?;
        ensure!(token.ends_with('\n') && token.matches(['\n', '.']).count() == 3, "more than a token");
        Ok(token)
    }

    /// The command `overlay-daemon sub news` with a token file.
    fn subscribe(&self, at: &Daemon, token: &Path, more: &[&str]) -> Result<Command> {
        let mut command = programs::command("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]).arg(programs::built("overlay-daemon")?);
        command.args(["sub", "news", "--socket"]).arg(&at.socket).arg("--token-file").arg(token).args(more);
        Ok(command)
    }
}

/// Runs `overlay-daemon token inspect`. Returns whether the token is valid, and the output.
fn inspect(token: &Path, more: &[&str]) -> Result<(bool, String)> {
    let mut command = programs::daemon()?;
    let output = command.args(["token", "inspect"]).arg(token).args(more).stdin(Stdio::null()).output()?;
    Ok((output.status.success(), String::from_utf8(output.stdout)? + &String::from_utf8(output.stderr)?))
}

/// The token verifies with the keys of the daemons and allows nothing else. A wrong option is named.
fn a_created_token_allows_exactly_what_was_requested(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let daemon = &target.daemons[0];
    let file = target.mesh.folder().join("client-token");
    let token = target.create_token(&["--publish", "news", "--ttl", "1h"])?;
    replace(&file, &token)?;
    let (is_valid, output) = inspect(&file, &["--keys", &daemon.file("trust/token-keys.json").to_string_lossy()])?;
    ensure!(is_valid && output.contains("signature  valid") && output.contains(NODE), "{output}");
    ensure!(!output.contains(token.trim()), "the token itself is printed");
    let publish = |topic: &str| {
        let mut command = programs::daemon()?;
        command.args(["pub", topic, "hello", "--token-file"]).arg(&file).arg("--socket").arg(&daemon.socket);
        anyhow::Ok(command.stdin(Stdio::null()).output()?)
    };
    ensure!(publish("news")?.status.success());
    ensure!(String::from_utf8(publish("other")?.stderr)?.contains("403 forbidden"));
    for (arguments, part) in [
        (&["--publish", "a*b"][..], "'a*b' for '--publish"),
        (&["--publish", "a", "--name", "none"], "--name: no OverlayNode none"),
        (&[], "--publish"),
    ] {
        let output = target.run_create(arguments)?;
        let stderr = String::from_utf8(output.stderr)?;
        ensure!(!output.status.success() && output.stdout.is_empty() && stderr.contains(part), "{stderr}");
    }
    Ok(())
}

/// K1: the subscriber is told why its stream ended.
fn k1_an_expired_token_ends_its_stream(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let file = target.mesh.folder().join("client-token");
    // A token that expired before the stream was open proves nothing: try a longer one.
    for ttl in ["2s", "8s", "32s", "128s"] {
        replace(&file, target.create_token(&["--subscribe", "news", "--ttl", ttl])?)?;
        let output = target.subscribe(&target.daemons[0], &file, &[])?.stdin(Stdio::null()).output()?;
        let stderr = String::from_utf8(output.stderr)?;
        ensure!(!output.status.success() && stderr.contains("401 unauthorized: the token has expired"), "{stderr}");
        ensure!(inspect(&file, &[])?.1.contains("expired"), "the stream ended too early");
        if stderr.contains("subscribed to news") {
            return Ok(());
        }
    }
    bail!("no subscription before its token expired")
}

/// K1: only streams whose token was signed with the removed key end. The session goes on, also for tokens of
/// the other key.
fn k1_a_removed_key_ends_the_streams_of_its_tokens(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let other = Target::start(profile)?;
    let daemon = &target.daemons[0];
    let keys_file = daemon.file("trust/token-keys.json");
    let removed = daemon.token()?;
    let kept = other.daemons[0].token()?;
    let kept_keys = fs::read_to_string(other.daemons[0].file("trust/token-keys.json"))?;
    let mut command = target.subscribe(daemon, &daemon.file("token"), &["--timeout", "10m"])?;
    let mut subscriber = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let mut stderr = BufReader::new(subscriber.stderr.take().context("a pipe")?);
    let mut line = String::new();
    stderr.read_line(&mut line)?;
    ensure!(line == "subscribed to news\n", "{line}");

    replace(&keys_file, merge_keys(&fs::read_to_string(&keys_file)?, &kept_keys)?)?;
    let subscribe = Operation::subscribe(vec!["news".parse()?]);
    let publish = Operation::publish("news".parse()?);
    wait::until_true("the daemon to accept tokens of the second key", || {
        Ok(LocalClient::local(&daemon.socket)?.start(3, &publish, kept.clone())? == 200)
    })?;
    let mut client = LocalClient::local(&daemon.socket)?;
    ensure!(client.start(3, &subscribe, removed.clone())? == 200, "a token of the first key");
    ensure!(client.start(5, &publish, kept.clone())? == 200, "a token of the second key");
    replace(&keys_file, &kept_keys)?;
    let mut rest = String::new();
    stderr.read_to_string(&mut rest)?;
    ensure!(!subscriber.wait()?.success() && rest.contains("401 unauthorized: the token's key is not known"), "{rest}");

    let end = client.receive()?.context("the daemon closed the session")?;
    ensure!((end.corr_id, end.code, end.flags.has(Flags::END)) == (3, 401, true), "{end:?}");
    client.send(&Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 7, Bytes::from_static(b"ping")))?;
    ensure!(client.receive()?.is_some_and(|pong| pong.payload == "ping"), "a ping");
    client.send(&request(5, Flags::END, Bytes::new()))?;
    ensure!(client.receive()?.is_some_and(|end| (end.corr_id, end.code) == (5, 200)), "the other stream was open");
    ensure!(client.start(9, &subscribe, removed)? == 401, "a token of the removed key");
    ensure!(client.start(11, &subscribe, kept)? == 200, "a token of the kept key");
    Ok(())
}

/// Merges two JSON Web Key Sets.
fn merge_keys(one: &str, other: &str) -> Result<String> {
    let mut one: Value = serde_json::from_str(one)?;
    let mut other: Value = serde_json::from_str(other)?;
    let others = other["keys"].as_array_mut().context("no keys")?;
    one["keys"].as_array_mut().context("no keys")?.append(others);
    Ok(one.to_string())
}

/// Streams of a client and between daemons go on after their tokens have expired, if the token files are
/// rewritten in time.
fn streams_outlive_their_first_tokens(profile: Profile) -> Result<()> {
    const TTL: &str = "40s";
    let target = Target::start(profile)?;
    let first = &target.daemons[0];
    let second = &target.daemons[1];
    let file = target.mesh.folder().join("client-token");
    let expiring = target.mesh.folder().join("expiring-token");
    let create = |ttl: &str| -> Result<(String, String)> {
        let client = target.create_token(&["--subscribe", "news", "--ttl", ttl])?;
        let peer = target.create_token(&["--publish", "*", "--ttl", ttl, "--principal", NODE])?;
        Ok((client, peer))
    };
    let write = |(client, peer): (String, String)| -> Result<()> {
        replace(&file, &client)?;
        target.daemons.iter().try_for_each(|daemon| replace(&daemon.file("trust/peer"), &peer))
    };
    // These come first, because creating them can take much of the lifetime of the others.
    let lasting = create("1h")?;
    let tokens = create(TTL)?;
    replace(&expiring, &tokens.0)?;
    write(tokens)?;
    let subscriber = Subscriber::start(target.subscribe(second, &file, &["--count", "2"])?)?;
    target.mesh.publish(first, "news", &["before"])?;
    write(lasting)?;
    wait::until_true("the first token to expire", || Ok(inspect(&expiring, &[])?.1.contains("expired")))?;
    target.mesh.publish(first, "news", &["after"])?;
    ensure!(subscriber.finish()? == b"before\nafter\n");
    Ok(())
}

/// T6: each broken file is counted, and the daemon goes on with the old one.
fn t6_broken_trust_files_change_nothing(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let daemon = &target.daemons[0];
    let failed = || http::sample(&daemon.metrics()?, "overlay_key_reloads_total", "result=\"failed\"");
    for name in ["tls.crt", "tls.key", "ca.crt", "token-keys.json"] {
        let path = daemon.file("trust").join(name);
        let before = failed()?;
        let valid = fs::read(&path)?;
        fs::write(&path, "broken")?;
        kill_process(target.mesh.process_of(daemon)?, Signal::HUP)?;
        wait::until_true(&format!("{name} to be rejected"), || Ok(failed()? > before))?;
        target.mesh.publish(daemon, "news", &["still here"])?;
        wait::until_true("the daemon to be ready", || Ok(daemon.is_ready())).context(name)?;
        fs::write(&path, valid)?;
    }
    Ok(())
}

/// A command whose standard error is closed ends with its own exit code.
#[test]
fn a_closed_standard_error_causes_no_panic() -> Result<()> {
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let mut command = programs::daemon()?;
    let status = command.args(["token", "inspect", "/nonexistent"]).stderr(writer).status()?;
    assert_eq!(status.code(), Some(1));
    Ok(())
}
