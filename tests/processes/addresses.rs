//! Daemons accept clients over IPv4 and IPv6.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use anyhow::{Context, Result, ensure};
use overlay_protocol::transport::Transport;
use overlay_tests::daemon::Daemon;
use overlay_tests::{http, profile};

/// Listens on `[::]`, as daemons in pods do.
#[test]
fn a_daemon_on_all_addresses_serves_both_families() -> Result<()> {
    let daemon = Daemon::start(profile::primary(), |config| {
        let all = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
        config.overlay.listen = all;
        config.overlay.listen_quic = Some(all);
        config.observability.metrics = all;
    })?;
    let client = daemon.tls_options("spiffe://overlay.test/ns/test/client/addresses")?;
    let hosts = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    // A machine without IPv6 has only the first one.
    for host in hosts.into_iter().filter(|host| TcpListener::bind((*host, 0)).is_ok()) {
        ensure!(http::get(SocketAddr::new(host, daemon.admin.port()), "/healthz")?.status == 200, "{host}");
        for transport in [Transport::Tcp, Transport::Quic] {
            let address = SocketAddr::new(host, daemon.listener(transport)?.port());
            client.open_session_over(transport, address).with_context(|| format!("{transport:?} {address}"))?;
        }
    }
    Ok(())
}
