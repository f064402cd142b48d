//! A SOCKS proxy that is not always there.

use std::fs;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use overlay_protocol::config::{LogLevel, Profile};
use overlay_tests::daemon::Daemon;
use overlay_tests::ports::free_ports;
use overlay_tests::wait::{self, Poll};

use super::world::{LATE, NAMES, World};

/// `/readyz` names the proxy while it cannot be used. The daemon is unready only if it needs a peer.
pub(crate) fn an_unreachable_proxy_is_reported_and_retried(world: &World) -> Result<()> {
    let [port] = free_ports()?;
    let socks = SocketAddr::from(([127, 0, 0, 1], port));
    let daemon = world.start_daemon(Profile::Micronode, LATE, vec![world.peer(NAMES[0])?], |config| {
        config.tor.socks = socks.to_string();
        config.observability.log_level = LogLevel::Debug;
        config.readiness.peer_loss_grace_ms = 0;
    })?;
    let reason = format!("cannot use the SOCKS proxy {socks} (tor.socks): Connection refused");
    wait_for_transport(&daemon, &reason)?;
    wait_until_ready(&daemon)?;
    let file = daemon.folder().join("overlay.toml");
    fs::write(&file, fs::read_to_string(&file)?.replace("min_peers = 0", "min_peers = 1"))?;
    wait::until_true("the daemon to be unready without a peer", || Ok(!daemon.is_ready()))?;
    wait::until_true("the proxy to be retried", || Ok(daemon.process.log().matches("dialing failed").count() >= 3))?;
    let log = daemon.process.log();
    ensure!(log.matches("cannot connect to peer").count() == 1, "{}", daemon.process.log_tail());
    ensure!(log.contains(&reason), "{}", daemon.process.log_tail());

    let proxy = world.network.start_client("late-client", socks)?;
    wait_until_ready(&daemon)?;
    wait_for_transport(&daemon, "")?;

    proxy.stop()?;
    wait::until_true("the session to end with its proxy", || Ok(!daemon.is_ready()))?;
    wait_for_transport(&daemon, &reason)?;
    let _proxy = world.network.start_client("late-client", socks)?;
    wait_until_ready(&daemon)
}

fn wait_until_ready(daemon: &Daemon) -> Result<()> {
    wait::until("the daemon to be ready", || {
        Ok(if daemon.is_ready() { Poll::Ready(()) } else { Poll::Pending(daemon.process.log_tail()) })
    })
}

/// Waits until the condition `transport` holds with this reason.
fn wait_for_transport(daemon: &Daemon, expected: &str) -> Result<()> {
    wait::until("the condition of the transport", || {
        let (holds, reason) = daemon.condition("transport")?;
        let is_expected = holds && if expected.is_empty() { reason.is_empty() } else { reason.starts_with(expected) };
        Ok(if is_expected { Poll::Ready(()) } else { Poll::Pending(reason) })
    })
}
