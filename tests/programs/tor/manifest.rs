//! `overlay-operator local` with a manifest that names a peer elsewhere, over Tor.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::{KeyExchange, Peer, Profile, Tls, Token};
use overlay_tests::process::Process;
use overlay_tests::programs;
use overlay_tests::subscriber::Subscriber;
use overlay_tests::wait::{self, Poll};
use serde_json::Value;

use super::world::{FOURTH, World, command_at, peer_sessions, subscribe, token_file, unreachable_peer, wait_for_peers};

/// The peer elsewhere has the trust files of the manifest's daemon.
pub(crate) fn a_manifest_can_name_a_peer_over_tor(world: &World) -> Result<()> {
    let folder = tempfile::Builder::new().prefix("overlay-test-").tempdir_in("/dev/shm")?;
    let (_operator, socket) = run_manifest(world, folder.path())?;
    let token = socket.with_file_name("token");
    let trust = |name: &str| socket.with_file_name("trust").join(name);
    let identity = "spiffe://overlay.local/ns/default/overlaynode/mesh".parse()?;
    let mesh = Peer { identity, ..unreachable_peer("mesh-0")? };
    let elsewhere = world.start_daemon(Profile::Micronode, FOURTH, vec![mesh], |config| {
        let certificate = trust("tls.crt");
        let key = trust("tls.key");
        let ca = trust("ca.crt");
        config.tls = Tls { certificate, key, ca, key_exchange: KeyExchange::RequireHybrid };
        config.token = Token { keys: trust("token-keys.json"), file: trust("peer") };
        config.tor.listen = Some(world.fourth);
    })?;
    fs::copy(&token, token_file(&elsewhere))?;
    wait_for_peers(&elsewhere, 1)?;
    let peers = peer_sessions(&elsewhere)?;
    ensure!(peers.len() == 1 && peers[0]["peer"] == "mesh-0" && peers[0]["transport"] == "tor", "{peers:?}");

    let command = |arguments: &[&str]| command_at(&socket, &token, arguments);
    let local = Subscriber::start(command(&["sub", "news", "--count", "1", "--output", "raw"])?)?;
    let remote = subscribe(&elsewhere, "news", 1)?;
    let output = command(&["pub", "news", "hello"])?.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    for subscriber in [remote, local] {
        ensure!(subscriber.lines(1)? == ["hello"]);
    }
    Ok(())
}

/// Runs the manifest. Returns the operator, and the socket of its daemon.
fn run_manifest(world: &World, folder: &Path) -> Result<(Process, PathBuf)> {
    let socks = world.network.client().socks;
    let onion = world.fourth_peer()?.address;
    let manifest = format!(
        "apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata: {{name: mesh}}
spec:
  replicas: 1
  drain: {{delay: 0s, timeout: 1s}}
  transports: {{tor: {{enabled: true, socksAddress: \"{socks}\"}}}}
  peers: {{static: [{{name: {FOURTH}, address: \"{onion}\", transport: Tor}}]}}
"
    );
    let file = folder.join("mesh.yaml");
    let events = folder.join("events");
    fs::write(&file, manifest)?;
    let output = File::create(&events)?;
    let program = programs::built("overlay-operator")?;
    let mut operator = Process::start("overlay-operator local", &program, &folder.join("log"), |command| {
        command.arg("local").arg(&file).args(["--output", "json"]);
        command.env("XDG_RUNTIME_DIR", folder).stdout(output);
    })?;
    let ready: Value = wait::until("the daemon of the manifest to be ready", || {
        operator.check()?;
        let text = fs::read_to_string(&events)?;
        let first = text.split_once('\n').map(|(first, _)| serde_json::from_str(first)).transpose()?;
        Ok(first.map_or_else(|| Poll::Pending(operator.log_tail()), Poll::Ready))
    })?;
    let socket = ready["daemons"][0]["socket"].as_str().with_context(|| format!("no socket in {ready}"))?;
    Ok((operator, socket.into()))
}
