//! The listening sockets of a daemon.

use std::net::SocketAddr;

use anyhow::Context as _;
use overlay_protocol::config::{DaemonConfig, PeersConfig};
use overlay_protocol::transport::Transport;
use overlay_transport::credentials::KeySet;
use overlay_transport::listen;
use overlay_transport::system::clock::Clock;
use overlay_transport::{DescriptorLimit, LiveConfig, LocalListener, QuicListener, TlsListener};
use tokio::net::TcpListener;

use crate::runtime::RuntimeHandles;

/// The listening sockets of a daemon.
pub(super) struct Listeners {
    pub(super) tls: TlsListener,
    /// For connections that an onion service forwards.
    pub(super) onion: Option<TlsListener>,
    pub(super) quic: Option<QuicListener>,
    pub(super) local: LocalListener,
    pub(super) admin: TcpListener,
}

impl Listeners {
    /// Binds all sockets.
    ///
    /// # Errors
    /// The first address that cannot be used, with its field.
    pub(super) async fn bind(
        config: &DaemonConfig,
        keys: &KeySet,
        transports: &LiveConfig,
        descriptors: &DescriptorLimit,
        clock: Clock,
        runtimes: &RuntimeHandles,
    ) -> anyhow::Result<Self> {
        let bind_tls = async |field: &str, address: SocketAddr, transport: Transport| {
            TlsListener::bind(address, transports.of(transport), descriptors.clone(), clock)
                .await
                .with_context(|| format!("{field}: cannot listen on {address}"))
        };
        let tls = bind_tls("overlay.listen", config.overlay.listen, Transport::Tcp).await?;
        let onion = match config.tor.listen {
            Some(address) => Some(bind_tls("tor.listen", address, Transport::Tor).await?),
            None => None,
        };
        let quic = {
            // The socket belongs to the runtime on which it is created.
            let _entered = runtimes.quic.enter();
            config.overlay.listen_quic.map(|address| bind_quic(address, keys, transports, clock)).transpose()?
        };
        let unix = &config.unix;
        let local =
            LocalListener::bind(&unix.socket, &unix.allow_uids, transports.clone(), descriptors.clone(), clock)?;
        let address = config.observability.metrics;
        let _entered = runtimes.sessions.workers.enter();
        let admin =
            listen::tcp(address).with_context(|| format!("observability.metrics: cannot listen on {address}"))?;
        Ok(Self { tls, onion, quic, local, admin })
    }

    /// Logs the addresses, with the actual port where port 0 was configured.
    pub(super) fn log(&self, config: &DaemonConfig, peers: &PeersConfig, keys: &KeySet) -> anyhow::Result<()> {
        let quic = self.quic.as_ref().map(QuicListener::local_addr).transpose()?;
        let onion = self.onion.as_ref().map(TlsListener::local_addr).transpose()?;
        tracing::info!(
            name = peers.name,
            identity = %keys.identity(),
            address = %self.tls.local_addr()?,
            quic = quic.map(tracing::field::display),
            onion = onion.map(tracing::field::display),
            admin = %self.admin.local_addr()?,
            socket = %config.unix.socket.display(),
            peers = peers.peers.len(),
            version = env!("CARGO_PKG_VERSION"),
            "listening"
        );
        Ok(())
    }
}

fn bind_quic(
    address: SocketAddr,
    keys: &KeySet,
    transports: &LiveConfig,
    clock: Clock,
) -> anyhow::Result<QuicListener> {
    let keys = keys.quic().context("overlay.listen_quic: requires tls.key_exchange = \"RequireHybrid\"")?;
    QuicListener::bind(address, keys, transports.clone(), clock)
        .with_context(|| format!("overlay.listen_quic: cannot listen on {address}"))
}
