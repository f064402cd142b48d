//! File paths and listen addresses of a daemon, in a pod and on this machine.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use crate::resource::{OverlayNode, TlsSource};

/// Certificate chain, PEM, leaf first.
pub const TLS_CERTIFICATE: &str = "tls.crt";
/// Private key of the leaf certificate, PEM.
pub const TLS_KEY: &str = "tls.key";
/// Private key and certificate chain in one file, PEM, as the kubelet writes them for a pod. One file,
/// so that a renewal never leaves a key without its certificate.
pub const TLS_BUNDLE: &str = "bundle.pem";
/// Certificates of the accepted CAs, PEM.
pub const TLS_CA: &str = "ca.crt";
/// Public keys that verify tokens, as a JSON Web Key Set.
pub const TOKEN_KEYS: &str = "token-keys.json";
/// Private key that signs tokens, PEM. No daemon has it.
pub const TOKEN_ROOT_KEY: &str = "token.key";
/// Token that a daemon presents to its peers.
pub const PEER_TOKEN: &str = "peer";
/// Token for clients in the same pod.
pub const LOCAL_TOKEN: &str = "local";
/// Token for clients on this machine, in the directory of the daemon's socket.
pub const SOCKET_TOKEN: &str = "token";
/// Unix socket for local clients.
pub const SOCKET: &str = "overlay.sock";
/// Port for metrics and probes in a pod.
pub const ADMIN_PORT: u16 = 9600;
/// Where a pod mounts its ConfigMap.
pub const POD_CONFIG: &str = "/etc/overlay/config";
/// Where a pod mounts its certificate.
pub const POD_TLS: &str = "/etc/overlay/tls";
/// Where a pod mounts its tokens.
pub const POD_TOKEN: &str = "/etc/overlay/token";
/// Where a pod mounts the memory-backed directory for its socket.
pub const POD_RUN: &str = "/run/overlay";
/// Where a pod mounts the volume of `spec.storage`.
pub(super) const POD_STORAGE: &str = "/var/lib/overlay";
/// The same on this machine, in the directory of a daemon.
pub const LOCAL_STORAGE: &str = "objects";

/// File paths and listen addresses of one daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Address for sessions over TCP.
    pub listen: SocketAddr,
    /// Address for sessions over QUIC, if it is enabled.
    pub listen_quic: SocketAddr,
    /// Address to which an onion service forwards, if it is not `listen`.
    pub listen_tor: Option<SocketAddr>,
    /// Address for metrics and probes.
    pub admin: SocketAddr,
    /// Certificate chain.
    pub certificate: PathBuf,
    /// Private key. Can be the same file as `certificate`.
    pub key: PathBuf,
    /// Certificates of the accepted CAs.
    pub ca: PathBuf,
    /// Directory with [`TOKEN_KEYS`] and [`PEER_TOKEN`].
    pub token: PathBuf,
    /// Unix socket for local clients.
    pub socket: PathBuf,
    /// Directory for objects, if the spec has `storage`.
    pub storage: PathBuf,
}

impl Layout {
    /// The layout in a pod: files in mounted volumes, listening on all addresses of both families.
    #[must_use]
    pub fn pod(node: &OverlayNode, source: TlsSource) -> Self {
        let any = |port| SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
        let tls = Path::new(POD_TLS);
        let (certificate, key) = match source {
            TlsSource::PodCertificate => (TLS_BUNDLE, TLS_BUNDLE),
            TlsSource::SelfManaged => (TLS_CERTIFICATE, TLS_KEY),
        };
        Self {
            listen: any(node.spec.transports.tcp.port),
            listen_quic: any(node.spec.transports.quic.port),
            listen_tor: node.spec.transports.tor.port.map(any),
            admin: any(ADMIN_PORT),
            certificate: tls.join(certificate),
            key: tls.join(key),
            ca: tls.join(TLS_CA),
            token: POD_TOKEN.into(),
            socket: Path::new(POD_RUN).join(SOCKET),
            storage: POD_STORAGE.into(),
        }
    }

    /// The layout on this machine: the socket in the daemon's `directory`, certificates and tokens in
    /// `trust`. Sessions over TCP and QUIC share `listen`.
    #[must_use]
    pub fn local(directory: &Path, trust: &Path, listen: SocketAddr, admin: SocketAddr) -> Self {
        Self {
            listen,
            listen_quic: listen,
            listen_tor: None,
            admin,
            certificate: trust.join(TLS_CERTIFICATE),
            key: trust.join(TLS_KEY),
            ca: trust.join(TLS_CA),
            token: trust.to_owned(),
            socket: directory.join(SOCKET),
            storage: directory.join(LOCAL_STORAGE),
        }
    }
}
