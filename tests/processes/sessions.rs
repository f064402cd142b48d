//! Sessions with the daemons of `overlay-operator local`. What holds over every transport is in
//! [`crate::transports`].

use std::fs;
use std::io::{Read, Write};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use overlay_protocol::config::Profile;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::Flags;
use overlay_protocol::record::{self, Publish};
use overlay_protocol::status::ErrorBody;
use overlay_tests::files::replace;
use overlay_tests::local_mesh::{Daemon, Mesh, one_mesh};
use overlay_tests::oap::{self, LocalClient, request};
use overlay_tests::tls_options::{self, TlsOptions};
use overlay_tests::trust::forge;
use overlay_tests::{http, on_both_profiles, profile, programs, wait};
use rustls::AlertDescription;
use rustls::crypto::aws_lc_rs::kx_group;

on_both_profiles!(
    the_key_exchange_policy_changes_without_a_restart,
    a_file_above_one_mebibyte_is_rejected,
    a_broken_frame_is_answered_and_ends_the_session,
    every_start_needs_a_token_for_this_client,
    close_notify_is_answered,
);

/// A mesh of one daemon.
struct Target {
    _mesh: Mesh,
    daemon: Daemon,
}

impl Target {
    fn start(profile: Profile) -> Result<Self> {
        let mesh = Mesh::start(&one_mesh("one", profile, "replicas: 1"))?;
        let daemon = mesh.ready()?.remove(0);
        Ok(Self { _mesh: mesh, daemon })
    }

    fn rejected(&self, reason: &str) -> Result<f64> {
        http::sample(&self.daemon.metrics()?, "overlay_rejected_total", &format!("reason=\"{reason}\""))
    }

    /// Asserts that `action` adds one to the rejections for `reason`.
    fn counts_rejection(&self, reason: &str, action: impl FnOnce() -> Result<()>) -> Result<()> {
        let before = self.rejected(reason)?;
        action()?;
        wait::until_true(&format!("a rejection for {reason}"), || Ok(self.rejected(reason)? == before + 1.0))
    }

    fn open_local(&self) -> Result<LocalClient> {
        LocalClient::local(&self.daemon.socket)
    }

    /// The TLS options of the daemon itself.
    fn tls_options(&self) -> Result<TlsOptions> {
        TlsOptions::from_folder(&self.daemon.file("trust"))
    }
}

fn the_key_exchange_policy_changes_without_a_restart(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let mut session = target.open_local()?;
    let classical = TlsOptions { groups: vec![kx_group::X25519], ..target.tls_options()? };
    target.counts_rejection("tls", || {
        classical.expect_alert(target.daemon.address, &[AlertDescription::HandshakeFailure])
    })?;

    let file = target.daemon.file("overlay.toml");
    let text = fs::read_to_string(&file)?;
    ensure!(text.contains("\"RequireHybrid\""), "{text}");
    replace(&file, text.replace("RequireHybrid", "PreferHybrid"))?;
    wait::until_true("a classical handshake to be accepted", || {
        Ok(classical.open_session(target.daemon.address).is_ok())
    })?;
    target.tls_options()?.open_session(target.daemon.address)?;
    let subscribe = Operation::subscribe(vec!["t".parse()?]);
    ensure!(session.start(3, &subscribe, target.daemon.token()?)? == 200, "the old session does not go on");
    Ok(())
}

/// G-6, I-9: one byte more than 1 MiB gets 413. `overlay-daemon pub` knows that limit too.
fn a_file_above_one_mebibyte_is_rejected(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("large");
    fs::write(&file, vec![7; (1 << 20) + 1])?;
    let mut command = programs::daemon()?;
    command.args(["pub", "files", "--file"]).arg(&file).arg("--socket").arg(&target.daemon.socket);
    let output = command.output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(1) && stderr.contains("at most 1 MiB"), "{stderr}");

    let mut client = target.open_local()?;
    ensure!(client.start(3, &Operation::publish("files".parse()?), target.daemon.token()?)? == 200);
    let begin = Publish::Begin { number: 1, headers: Bytes::new(), size: (1 << 20) + 1, hash: [7; 32] };
    target.counts_rejection("size", || {
        client.send(&request(3, Flags::default(), begin.encode()))?;
        let code = client.receive_code()?;
        ensure!(code == 413, "{code}");
        Ok(())
    })
}

/// G-1: a frame length above 1 MiB or below the header is rejected without waiting for the rest.
fn a_broken_frame_is_answered_and_ends_the_session(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    for (length, reason, code) in [(0x0010_0001_u32, "size", 413), (0x25, "protocol", 400)] {
        let mut client = target.open_local()?;
        target.counts_rejection(reason, || Ok(client.stream.write_all(&length.to_be_bytes())?))?;
        let rejection = client.receive()?.context("the session ended without an answer")?;
        let body: ErrorBody = serde_json::from_slice(&rejection.payload)?;
        ensure!((rejection.code, body.retryable) == (code, false), "{body:?}");
        ensure!(client.receive()?.is_none(), "the session goes on");
    }
    let subscribe = Operation::subscribe(vec!["news".parse()?]);
    ensure!(target.open_local()?.start(3, &subscribe, target.daemon.token()?)? == 200);
    Ok(())
}

/// P-4: START without a token, with that of a peer, or with a forged one is rejected.
fn every_start_needs_a_token_for_this_client(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let publish = Operation::publish("news".parse()?);
    let peer_token = Bytes::from(fs::read(target.daemon.file("trust/peer"))?);
    let token = target.daemon.token()?;
    let mut client = target.open_local()?;
    let cases = [(Bytes::new(), 401), (peer_token, 401), (forge(&token), 401), (token, 200)];
    for (n, (token, code)) in (1_u64..).zip(cases) {
        let got = client.start(2 * n + 1, &publish, token)?;
        ensure!(got == code, "token {n}: {got}, not {code}");
    }
    client.send(&request(9, Flags::default(), record::Publish::message("hello").encode()))?;
    let answer = client.receive()?.context("the session ended")?;
    ensure!(answer.code == 200 && answer.payload.len() == 32, "the answer has no message id: {answer:?}");
    Ok(())
}

/// RFC 8446, section 6.1: a TLS library that gets no close_notify back reports a truncation attack.
fn close_notify_is_answered(profile: Profile) -> Result<()> {
    let target = Target::start(profile)?;
    let (mut client, _) = target.tls_options()?.open_session(target.daemon.address)?;
    client.stream.conn.send_close_notify();
    client.stream.flush()?;
    ensure!(client.stream.read(&mut [0])? == 0, "the daemon sent more");
    Ok(())
}

#[test]
fn a_daemon_says_that_it_refuses_sessions_for_lack_of_memory() -> Result<()> {
    const REFUSALS: usize = 3;
    const WARNING: &str = "sessions are refused, because the daemon's memory is used up: raise overlay.memory_bytes";
    let daemon = overlay_tests::daemon::Daemon::start(profile::primary(), |config| {
        config.overlay.memory_bytes = 8 << 20;
        config.gossip.store_bytes = 1 << 20;
        // The daemon evicts no idle client that is younger than this.
        config.overlay.handshake_timeout_ms = 60_000;
        config.overlay.idle_timeout_ms = 300_000;
    })?;
    let config = Arc::new(daemon.tls_options("spiffe://overlay.test/ns/test/client/app")?.config()?);
    // The Unix socket gets sessions beyond what other clients may take, and needs no handshakes.
    let _local = (0..250).map(|_| LocalClient::local(&daemon.socket())).collect::<Result<Vec<_>>>()?;
    for _ in 0..REFUSALS {
        let mut session = tls_options::connect(Arc::clone(&config), daemon.address)?;
        session.send(&oap::hello())?;
        assert_eq!(session.receive_code()?, 503);
    }
    wait::until_true("the metric", || Ok(daemon.metric("overlay_memory_refused_sessions_total")? == REFUSALS as f64))?;
    wait::until_text(WARNING, || Ok(daemon.process.log()))
}
