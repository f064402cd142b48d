//! The system's real resolver, and names with several addresses, in a network namespace that reaches no name server.

use std::net::TcpListener;
use std::sync::Arc;
use std::{env, fs};

use anyhow::{Result, ensure};
use overlay_protocol::config::{Peer, PeersConfig};
use overlay_protocol::transport::Transport;
use overlay_tests::daemon::Daemon;
use overlay_tests::files::replace;
use overlay_tests::trust::{Authority, NODE, leaf_params};
use overlay_tests::{http, profile, programs, wait};
use overlay_transport::{resolve, resolve_or_stale};

/// Runs its arguments with the resolver's files from the working folder.
const WITH_OWN_FILES: &str = r#"set -e; ip link set lo up; for file in hosts nsswitch.conf; do touch $file; mount --bind $file /etc/$file; done; exec "$@""#;
/// Set when the test runs in its namespaces.
const INSIDE: &str = "OVERLAY_TEST_WITHOUT_DNS";
const PEER: &str = "peer.test:9500";
/// The namespace has no route to the second address, as a machine without IPv6 has none to such an address.
const HALF_REACHABLE: &str = "127.0.0.7 peer.test\n192.0.2.7 peer.test\n";

/// Runs a test of this file again, in namespaces of its own.
fn run_in_namespaces(test: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;
    fs::write(folder.path().join("nsswitch.conf"), "hosts: files\n")?;
    let mut command = programs::command("unshare");
    command.args(["--map-root-user", "--mount", "--net", "sh", "-c", WITH_OWN_FILES, "sh"]);
    command.arg(env::current_exe()?).args(["--ignored", test]);
    let output = command.env(INSIDE, "1").env("RESOLV_MULTI", "on").current_dir(&folder).output()?;
    ensure!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
    Ok(())
}

fn add_peer(daemon: &Daemon, own_name: &str, name: &str, address: &str) -> Result<()> {
    let peer =
        Peer { name: name.to_owned(), address: address.to_owned(), identity: NODE.parse()?, transport: Transport::Tcp };
    replace(&daemon.folder().join("peers.toml"), PeersConfig::new(own_name, vec![peer]).to_toml()?)
}

#[tokio::test]
#[ignore = "needs unshare and ip: tests/run processes"]
async fn the_last_answer_outlasts_an_outage() -> Result<()> {
    if env::var_os(INSIDE).is_none() {
        return run_in_namespaces("the_last_answer_outlasts_an_outage");
    }
    let name = PEER;
    fs::write("nsswitch.conf", "hosts: files dns\n")?;
    fs::write("hosts", "127.0.0.7 peer.test\n")?;
    let answer = resolve_or_stale(name).await?;

    fs::write("hosts", "")?;
    ensure!(resolve(name).await.is_err(), "a caller that authenticates nobody gets no old address");
    assert_eq!(resolve_or_stale(name).await?, answer);

    // Without DNS, the resolver knows that the name does not exist.
    fs::write("nsswitch.conf", "hosts: files\n")?;
    ensure!(resolve(name).await.is_err());
    ensure!(resolve_or_stale(name).await.is_err(), "a removed name loses its address");
    Ok(())
}

#[tokio::test]
#[ignore = "needs unshare and ip: tests/run processes"]
async fn a_stalled_handshake_does_not_hide_the_next_address() -> Result<()> {
    if env::var_os(INSIDE).is_none() {
        return run_in_namespaces("a_stalled_handshake_does_not_hide_the_next_address");
    }
    fs::write("hosts", "127.0.0.6 peer.test\n127.0.0.7 peer.test\n")?;
    let addresses = resolve(PEER).await?;
    let stalled = TcpListener::bind(addresses[0])?;
    let authority = Arc::new(Authority::new()?);
    let start = |name, address| {
        let peers = PeersConfig::new(name, Vec::new());
        Daemon::start_in_mesh(profile::primary(), Arc::clone(&authority), peers, |config| {
            config.overlay.listen = address
        })
    };
    let left = start("left", "127.0.0.1:0".parse()?)?;
    let right = start("right", addresses[1])?;
    // Nothing listens there, so only the other daemon's dial can succeed.
    add_peer(&right, "right", "left", "127.0.0.1:1")?;
    add_peer(&left, "left", "right", PEER)?;
    wait::until_true("the peers to connect", || {
        Ok(http::metric_sum(&http::get(left.admin, "/metrics")?.body, "overlay_peers_connected") == Some(1.0))
    })?;
    stalled.set_nonblocking(true)?;
    ensure!(stalled.accept().is_ok(), "the stalled address was not tried");
    Ok(())
}

#[test]
#[ignore = "needs unshare and ip: tests/run processes"]
fn a_stalled_handshake_hints_at_the_mtu() -> Result<()> {
    if env::var_os(INSIDE).is_none() {
        return run_in_namespaces("a_stalled_handshake_hints_at_the_mtu");
    }
    fs::write("hosts", HALF_REACHABLE)?;
    let _stalled = TcpListener::bind("127.0.0.7:9500")?;
    let daemon = Daemon::start(profile::primary(), |config| config.overlay.handshake_timeout_ms = 3_000)?;
    add_peer(&daemon, "target", "peer", PEER)?;
    wait::until_text("the handshake took too long", || Ok(daemon.process.log()))?;
    ensure!(daemon.process.log().contains("MTU"), "{}", daemon.process.log());
    Ok(())
}

#[test]
#[ignore = "needs unshare and ip: tests/run processes"]
fn an_address_without_a_route_does_not_hide_a_refusal() -> Result<()> {
    if env::var_os(INSIDE).is_none() {
        return run_in_namespaces("an_address_without_a_route_does_not_hide_a_refusal");
    }
    fs::write("hosts", HALF_REACHABLE)?;
    let daemon = Daemon::start(profile::primary(), |_| {})?;
    add_peer(&daemon, "target", "peer", PEER)?;
    wait::until_text("cannot connect to peer.test", || Ok(daemon.process.log()))?;
    ensure!(daemon.process.log().contains("Connection refused"), "{}", daemon.process.log());

    let key = rcgen::KeyPair::generate()?;
    fs::write("ca.crt", daemon.authority.ca_pem())?;
    fs::write("tls.crt", daemon.authority.issue(&leaf_params(NODE)?, &key)?.pem())?;
    fs::write("tls.key", key.serialize_pem())?;
    fs::write("token", daemon.token(NODE)?)?;
    // A client tries the addresses in random order.
    for _ in 0..16 {
        let mut command = programs::daemon()?;
        let output = command.args(["pub", "news", "hello", "--credentials", ".", "--connect", PEER]).output()?;
        ensure!(String::from_utf8_lossy(&output.stderr).contains("Connection refused"), "{output:?}");
    }
    Ok(())
}
