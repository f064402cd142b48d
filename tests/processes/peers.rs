//! What two daemons report of each other: who they are, why they have no session, and when they lose it.

use std::fs;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::{Peer, PeersConfig, Profile};
use overlay_protocol::transport::Transport;
use overlay_tests::daemon::Daemon;
use overlay_tests::files::replace;
use overlay_tests::on_both_profiles;
use overlay_tests::trust::{Authority, NODE};
use overlay_tests::wait::{self, Poll};
use overlay_tests::{profile, programs};
use serde_json::Value;

on_both_profiles!(
    peers_find_each_other_by_address_and_report_their_loss,
    a_refused_certificate_is_reported_by_the_daemon_that_dialed,
    a_removed_peer_counts_as_disconnected_but_can_publish_until_the_keys_change,
);

/// A daemon without peers, which listens for QUIC too.
fn start(profile: Profile, authority: &Arc<Authority>, name: &str) -> Result<Daemon> {
    let peers = PeersConfig::new(name, Vec::new());
    Daemon::start_in_mesh(profile, Arc::clone(authority), peers, |config| {
        config.overlay.listen_quic = Some(([127, 0, 0, 1], 0).into());
        // An attempt whose answer is lost must end, so that another one follows.
        config.overlay.handshake_timeout_ms = 30_000;
        // The session of a removed peer stays open for as long as a drain may take.
        config.drain.timeout_ms = 5_000;
    })
}

/// Adds peers to the file of a running daemon: their names there, and how to reach them.
fn add_peers(daemon: &Daemon, name: &str, peers: &[(&str, &Daemon, Transport)]) -> Result<()> {
    let peers = peers.iter().map(|(name, other, transport)| {
        let address = other.listener(*transport)?.to_string();
        Ok(Peer { name: (*name).to_owned(), address, identity: NODE.parse()?, transport: *transport })
    });
    let peers = PeersConfig::new(name, peers.collect::<Result<_>>()?);
    replace(&daemon.folder().join("peers.toml"), peers.to_toml()?)
}

fn report(daemon: &Daemon) -> Result<Value> {
    let token = daemon.folder().join("status-token");
    fs::write(&token, daemon.local_token()?)?;
    overlay_tests::status::report(&daemon.socket(), Some(&token))
}

/// Waits for a line of the log about a peer whose reason contains `text`.
fn wait_for_problem(daemon: &Daemon, level: &str, peer: &str, text: &str) -> Result<()> {
    wait::until(&format!("a line about {peer}: {text}"), || {
        let log = daemon.process.log();
        let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let is_problem = |line: &Value| {
            let reason = line["reason"].as_str().or(line["error"].as_str()).unwrap_or_default();
            line["level"] == level && line["peer"] == peer && reason.contains(text)
        };
        Ok(if lines.any(|line| is_problem(&line)) { Poll::Ready(()) } else { Poll::Pending(daemon.process.log_tail()) })
    })
}

/// Both have the same identity, and each calls the other something else than it does itself.
fn peers_find_each_other_by_address_and_report_their_loss(profile: Profile) -> Result<()> {
    let authority = Arc::new(Authority::new()?);
    let left = start(profile, &authority, "left")?;
    let mut right = start(profile, &authority, "right")?;
    add_peers(&left, "left", &[("far", &right, Transport::Tcp)])?;
    add_peers(&right, "right", &[("away", &left, Transport::Tcp)])?;
    for (daemon, peer) in [(&left, "far"), (&right, "away")] {
        wait::until(&format!("{peer} to be ready"), || {
            let report = report(daemon)?;
            let is_ready = report["peers"][0]["name"] == peer && report["peers"][0]["ready"] == true;
            Ok(if is_ready { Poll::Ready(()) } else { Poll::Pending(report.to_string()) })
        })?;
    }
    let report_of_left = report(&left)?;
    for (member, metric) in [
        ("certificate_expires_ms", "overlay_certificate_expiry_timestamp_seconds"),
        ("token_expires_ms", "overlay_token_expiry_timestamp_seconds"),
    ] {
        let shown = report_of_left["daemon"][member].as_u64().with_context(|| format!("no {member}"))?;
        ensure!(shown as f64 / 1_000.0 == left.metric(metric)?, "{member}: {shown}");
    }
    right.process.kill()?;
    wait_for_problem(&left, "INFO", "far", "the session ended")?;
    wait_for_problem(&left, "INFO", "far", "cannot connect to")?;
    let peer = report(&left)?["peers"][0].clone();
    ensure!(peer["ready"] == false && peer["problem"].is_string(), "{peer}");
    Ok(())
}

/// TLS 1.3: the handshake succeeds for the side that dialed, and the alert comes later.
fn a_refused_certificate_is_reported_by_the_daemon_that_dialed(profile: Profile) -> Result<()> {
    let trusted = Arc::new(Authority::new()?);
    let unknown = Arc::new(Authority::new()?);
    let target = start(profile, &trusted, "target")?;
    let dialer = start(profile, &unknown, "dialer")?;
    // The dialer accepts the target, and not the other way round.
    replace(&dialer.folder().join("ca.crt"), format!("{}{}", unknown.ca_pem(), trusted.ca_pem()))?;
    wait::until_true("the dialer to trust the target", || Ok(dialer.metric("overlay_key_reloads_total")? > 0.0))?;
    add_peers(&dialer, "dialer", &[("tcp", &target, Transport::Tcp), ("quic", &target, Transport::Quic)])?;
    wait_for_problem(&dialer, "WARN", "tcp", "refuses this daemon's certificate")?;
    // Over QUIC the alert may come in time for the handshake, which then quotes it.
    wait_for_problem(&dialer, "WARN", "quic", "certificate")
}

#[test]
fn the_cause_of_a_failed_dial_decides_its_log_level_and_not_its_words() -> Result<()> {
    let profile = profile::primary();
    let authority = Arc::new(Authority::new()?);
    let target = start(profile, &authority, "target")?;

    let stranger = start(profile, &Arc::new(Authority::new()?), "stranger")?;
    add_peers(&stranger, "stranger", &[("tcp", &target, Transport::Tcp), ("quic", &target, Transport::Quic)])?;
    for peer in ["tcp", "quic"] {
        wait_for_problem(&stranger, "WARN", peer, "invalid peer certificate")?;
    }

    // After a restart, another mesh's pod may have a peer's former address. This namespace must not make that a warning.
    let dialer = start(profile, &authority, "dialer")?;
    let identity = "spiffe://overlay.local/ns/certificates/overlaynode/mesh".parse()?;
    let peer =
        Peer { name: "moved".to_owned(), address: target.address.to_string(), identity, transport: Transport::Tcp };
    replace(&dialer.folder().join("peers.toml"), PeersConfig::new("dialer", vec![peer]).to_toml()?)?;
    wait_for_problem(&dialer, "INFO", "moved", "ns/certificates")
}

/// The operator relies on the count before a scale-down, and the manual warns of the credentials.
fn a_removed_peer_counts_as_disconnected_but_can_publish_until_the_keys_change(profile: Profile) -> Result<()> {
    let authority = Arc::new(Authority::new()?);
    let staying = start(profile, &authority, "staying")?;
    let removed = start(profile, &authority, "removed")?;
    let has_peers = |count| Ok(removed.metric("overlay_peers_connected")? == count);
    add_peers(&removed, "removed", &[("staying", &staying, Transport::Tcp)])?;
    add_peers(&staying, "staying", &[("removed", &removed, Transport::Tcp)])?;
    wait::until_true("the two to connect", || has_peers(1.0))?;
    add_peers(&staying, "staying", &[])?;
    wait::until_true("the session to end", || has_peers(0.0))?;

    let mut publish = programs::daemon()?;
    publish.current_dir(removed.folder()).args(["pub", "news", "hello", "--connect", &staying.address.to_string()]);
    publish.args(["--certificate", "tls.crt", "--key", "tls.key", "--ca", "ca.crt", "--token-file", "peer"]);
    let output = publish.output()?;
    ensure!(output.status.success(), "{output:?}");

    replace(&staying.folder().join("keys.json"), Authority::new()?.jwks())?;
    wait::until_true("the keys to be reloaded", || Ok(staying.metric("overlay_key_reloads_total")? > 0.0))?;
    let output = publish.output()?;
    ensure!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("token"), "{output:?}");
    Ok(())
}
