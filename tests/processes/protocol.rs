//! A Python client written from `overlay-daemon/docs/client-protocol.md` alone talks to a real daemon.
//! It shares no code with the daemon or with this crate.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::{KeyExchange, Profile};
use overlay_protocol::identity::TenantId;
use overlay_tests::daemon::Daemon;
use overlay_tests::on_both_profiles;
use overlay_tests::programs::{self, repository};
use overlay_tests::trust::{Authority, NODE};
use overlay_tests::wait::{self, Poll};

const CLIENT: &str = "spiffe://overlay.test/ns/test/client/python";
const TOPIC: &str = "news/é";
/// Not 0, so that the byte order matters.
const TENANT: &str = "01234567-89ab-4def-8123-456789abcdef";
/// Requests a second that a session may send: more than any step of the conversation but the last sends at
/// once, and fewer than that one does.
const RATE: u32 = 15;
/// The output of the client: a line for each step.
const CONVERSATION: &str = "says hello
pings
receives what it publishes
repeats a message
compresses
requests its window
renews its tokens
is rejected for too much data
is rejected for illegal frames
is rejected without the right token
is rejected above its rate
";

on_both_profiles!(
    #[ignore = "needs Python: tests/run processes"]
    a_client_written_from_the_specification_works,
    #[ignore = "needs Python: tests/run processes"]
    a_client_without_the_hybrid_group_is_rejected
);

/// Starts a daemon, and prepares a client that may publish and subscribe on one topic.
fn prepare(profile: Profile, key_exchange: KeyExchange, what: &str) -> Result<(Daemon, Command)> {
    let tenant: TenantId = TENANT.parse().context("a tenant")?;
    let daemon = Daemon::start(profile, |config| {
        config.tls.key_exchange = key_exchange;
        config.overlay.tenants.push(tenant);
        config.overlay.per_peer_rps = RATE;
    })?;
    let (certificate, key) = daemon.authority.leaf_pem(CLIENT)?;
    let mut claims = Authority::claims(CLIENT)?;
    claims.tenants = vec![tenant];
    claims.publish = vec![TOPIC.parse()?];
    claims.subscribe = vec![TOPIC.parse()?];
    claims.admin = false;
    let token = daemon.authority.token(&claims)?;
    claims.exp += 1;
    let next = daemon.authority.token(&claims)?;
    let folder = daemon.folder();
    let mut command = programs::command("python3");
    // -B: write no bytecode beside the sources.
    command.arg("-B").arg(repository().join("tests/processes/protocol/client.py")).arg(what);
    for (option, text) in
        [("certificate", certificate.as_bytes()), ("key", key.as_bytes()), ("token", &token), ("next-token", &next)]
    {
        let path: PathBuf = folder.join(format!("client.{option}"));
        fs::write(&path, text)?;
        command.arg(format!("--{option}")).arg(path);
    }
    command.arg("--authorities").arg(folder.join("ca.crt"));
    let address = daemon.address.to_string();
    command.args(["--daemon", NODE, "--tenant", TENANT, "--topic", TOPIC, "--address", &address, "--identity", CLIENT]);
    Ok((daemon, command))
}

fn run(mut command: Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().context("python3 is missing")?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{}: {}after: {stdout}", output.status, String::from_utf8_lossy(&output.stderr));
    Ok(stdout)
}

/// HELLO, subscribe, publish, renewal, and every rejection.
fn a_client_written_from_the_specification_works(profile: Profile) -> Result<()> {
    let (mut daemon, command) = prepare(profile, KeyExchange::PreferHybrid, "conversation")?;
    let output = run(command)?;
    ensure!(output == CONVERSATION, "{output}");
    daemon.assert_alive()
}

/// I-11: where the hybrid group is required, a TLS library that does not support it is rejected with an alert.
fn a_client_without_the_hybrid_group_is_rejected(profile: Profile) -> Result<()> {
    let (mut daemon, command) = prepare(profile, KeyExchange::RequireHybrid, "require-hybrid")?;
    let output = run(command)?;
    let expected = match output.as_str() {
        "without the hybrid group: rejected\n" => (1.0, 0.0),
        "with the hybrid group: accepted\n" => (0.0, 1.0),
        _ => anyhow::bail!("{output}"),
    };
    wait::until("the handshake to be counted", || {
        let counts = (daemon.rejected("tls")?, daemon.metric("session_open_total")?);
        Ok(if counts == expected { Poll::Ready(()) } else { Poll::Pending(format!("{counts:?}")) })
    })?;
    daemon.assert_alive()
}
