//! Subscriptions that begin while a daemon starts, as in a rolling restart.

use std::net::TcpListener;
use std::sync::Arc;

use overlay_protocol::config::{Peer, PeersConfig};
use overlay_protocol::transport::Transport;
use overlay_tests::daemon::Daemon;
use overlay_tests::trust::{Authority, NODE, leaf_params};

use super::credentials::{CLIENT, start_client};
use super::*;

const SIDECARS: usize = 16;

#[test]
fn a_new_subscription_begins_at_a_daemon_that_can_give_it_counts() -> Result<()> {
    let authority = Arc::new(Authority::new()?);
    let start = |name, peers| {
        Daemon::start_in_mesh(profile::primary(), Arc::clone(&authority), PeersConfig::new(name, peers), |_| {})
    };
    // A daemon whose only peer never answers does not finish its start.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let address = silent.local_addr()?.to_string();
    let peer = Peer { name: "silent".into(), address, identity: NODE.parse()?, transport: Transport::default() };
    let starting = start("starting", vec![peer])?;
    let running = start("running", Vec::new())?;

    let folder = tempfile::tempdir()?;
    let key = rcgen::KeyPair::generate()?;
    let token = String::from_utf8(running.token(CLIENT)?.to_vec())?;
    fs::write(folder.path().join("ca.crt"), authority.ca_pem())?;
    fs::write(folder.path().join("tls.crt"), authority.issue(&leaf_params(CLIENT)?, &key)?.pem())?;
    fs::write(folder.path().join("tls.key"), key.serialize_pem())?;
    fs::write(folder.path().join("token"), &token)?;
    let has_counts = |name: &str, other: &Daemon| {
        let line = format!("sidecar --listen 127.0.0.1:0 --connect {}", other.address);
        let sidecar = Sidecar::of(start_client(&starting, folder.path(), name, &line)?)?;
        let response =
            sidecar.send("GET", "/messages?topic=a", "", &[("authorization", &format!("Bearer {token}"))])?;
        let position = response.headers().get("overlay-position").context("no position")?;
        anyhow::Ok(position.as_bytes().starts_with(b"v2."))
    };
    ensure!(!has_counts("without a choice", &starting)?, "the daemon has finished its start");

    // Half of them try the starting daemon first. On a busy machine, a few may give up on the other one.
    let mut counted = 0;
    for number in 0..SIDECARS {
        counted += usize::from(has_counts(&format!("sidecar {number}"), &running)?);
    }
    ensure!(counted >= SIDECARS - 2, "only {counted} of {SIDECARS} first positions have counts");
    Ok(())
}
