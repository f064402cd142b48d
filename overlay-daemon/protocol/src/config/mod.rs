//! The daemon's configuration, which the operator writes and the daemon reads.
//!
//! There are two files: `overlay.toml`, which all daemons of a mesh share, and a file with the peers of one
//! daemon. [`parse_daemon`] and [`parse_peers`] validate them, and report every error at once. A running daemon
//! applies changed peers, and the settings that [`DaemonConfig::with_live_settings`] takes over. All others need a
//! restart.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::Serialize;

use crate::application::ApplicationName;
use crate::identity::{SpiffeId, TenantId};
use crate::transport::Transport;

pub mod bounds;
mod live;
mod objects;
mod peer_groups;
mod peer_table;
mod read;
mod tor;
mod values;

pub use objects::{Cache, ObjectLimits, Storage};
pub use peer_table::{PeerIndex, PeerTable};
pub use read::{ConfigError, ignored_fields, parse_daemon, parse_peers, parse_peers_for};
pub use tor::{Tor, is_onion};
pub use values::{MAX_SOURCES, ValueLimits, Values};

pub use crate::limits::MAX_PEERS;

/// The version of the files' format. A daemon rejects any other, except that of
/// [compact peers files](PeersConfig::to_compact_toml).
pub const FORMAT: u32 = 1;

/// The default of `overlay.listen` (C-6).
pub const DEFAULT_LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9500);

/// Instead of its `overlay.toml`, a daemon reads the last file that has one of these after that name. Operators up to
/// version 0.11 write the first two, and leave settings such as the quotas and `clients` out of `overlay.toml` itself.
pub const NEWER_FILE_SUFFIXES: [&str; 3] = [".since-0.2", ".since-0.3", NEWEST_FILE_SUFFIX];
/// The suffix of [`DaemonFiles::newest`].
pub const NEWEST_FILE_SUFFIX: &str = ".since-0.13";

/// A daemon's configuration, in files with which a daemon of 0.12 starts too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DaemonFiles {
    /// `overlay.toml`, with the settings that 0.12 knows.
    pub common: String,
    /// The file with all settings, if there are more.
    pub newest: Option<String>,
}

/// The size of a daemon, which sets the defaults of its limits. Both profiles behave the same (P-3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Profile {
    /// Small, and never writes to a disk.
    Micronode,
    /// Large.
    Macronode,
}

/// The key exchanges that TLS may use. Hybrid is X25519MLKEM768.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum KeyExchange {
    /// Only hybrid (I-11).
    RequireHybrid,
    /// Hybrid if the other side supports it, otherwise X25519.
    PreferHybrid,
    /// Only X25519.
    Classical,
}

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// A JSON object on each line.
    Json,
    /// Text for people.
    Text,
}

/// The least severe level that is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // the names are enough
pub enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

/// The content of `overlay.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DaemonConfig {
    /// [`FORMAT`].
    pub format: u32,
    /// Addresses, limits and timeouts (C-6).
    pub overlay: Overlay,
    /// The SOCKS proxy and the timeouts of sessions over Tor.
    pub tor: Tor,
    /// Metrics, probes and logs.
    pub observability: Observability,
    /// Certificates and key exchange.
    pub tls: Tls,
    /// Capability tokens.
    pub token: Token,
    /// The Unix socket.
    pub unix: Unix,
    /// Limits of gossip.
    pub gossip: Gossip,
    /// When the daemon is ready, and when it sheds writes.
    pub readiness: Readiness,
    /// What happens after SIGTERM.
    pub drain: Drain,
    /// Limits of objects.
    #[serde(skip_serializing_if = "Cache::is_unset")]
    pub cache: Cache,
    /// Room for objects on a disk.
    pub storage: Option<Storage>,
    /// Limits of values, and the prefixes with a source.
    #[serde(skip_serializing_if = "Values::is_unset")]
    pub values: Values,
    /// Clients with a name and a quota of their own, at most [`MAX_APPLICATIONS`].
    #[serde(rename = "application", skip_serializing_if = "Vec::is_empty")]
    pub applications: Vec<Application>,
}

/// Entries of `[[application]]`, at most.
pub const MAX_APPLICATIONS: usize = 100;

/// `[[application]]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Application {
    /// Its name in messages, metrics and reports.
    pub name: ApplicationName,
    /// The identity in the certificate of its sessions.
    pub identity: SpiffeId,
    /// Requests a second of all its sessions: reserved for it, and its limit. Without it, the application has an equal
    /// share of the rest of `overlay.rps`, and may use what others leave.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rps: Option<u32>,
}

/// `[overlay]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Overlay {
    /// Sets the defaults of all limits.
    pub profile: Profile,
    /// Whether nothing is written to a disk (I-8). Micronode requires it.
    pub amnesia: bool,
    /// The address for TLS over TCP.
    pub listen: SocketAddr,
    /// The UDP address for QUIC, which may have the same port as `listen`. Without it, QUIC is off. Requires
    /// [`KeyExchange::RequireHybrid`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen_quic: Option<SocketAddr>,
    /// The tenants that this daemon carries; 1 to 64.
    pub tenants: Vec<TenantId>,
    /// The clients that may connect, at most 256. Without it, everyone may who has a client's certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clients: Option<Vec<SpiffeId>>,
    /// Sessions, at most, of peers and clients; 1 to 1,000,000. One is kept free for each configured peer that
    /// has none.
    pub max_sessions: u32,
    /// TLS handshakes at the same time, at most; 1 to 65,536.
    pub max_handshakes_in_flight: u32,
    /// Connections that have not sent a ClientHello yet, at most; 1 to 65,536. Above it, the oldest is closed.
    pub max_pending: u32,
    /// The memory budget in bytes: see `overlay_core::memory`. 8 MiB to 1 TiB.
    pub memory_bytes: u64,
    /// Requests in flight, all sessions together; 1 to 1,000,000 (I-9).
    pub inflight: u32,
    /// Requests a second, all sessions together; 1 to 10,000,000 (I-9).
    pub rps: u32,
    /// Requests in flight of one session; 1 to `inflight`.
    pub per_peer_inflight: u32,
    /// Requests a second of one session; 1 to `rps`.
    pub per_peer_rps: u32,
    /// The size of an inflated payload as a multiple of the compressed one, at most; 1 to 10.
    pub decompression_ratio: u8,
    /// Milliseconds from accepting a connection to the answer to HELLO; 100 to 600,000.
    pub handshake_timeout_ms: u64,
    /// Milliseconds from the first byte of a frame to its last; 100 to 600,000.
    pub read_timeout_ms: u64,
    /// Milliseconds in which the other side must take what is sent; 100 to 600,000.
    pub write_timeout_ms: u64,
    /// Milliseconds without a frame in either direction, or from a peer, after which a session ends; 300 to 3,600,000.
    pub idle_timeout_ms: u64,
}

/// `[observability]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Observability {
    /// The address for `/metrics`, `/healthz`, `/readyz` and `/version`.
    pub metrics: SocketAddr,
    /// The least severe level that is logged.
    pub log_level: LogLevel,
    /// The format of the log.
    pub log_format: LogFormat,
}

/// `[tls]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Tls {
    /// A PEM file with the daemon's certificate, followed by intermediate ones. Its URI SAN is the daemon's
    /// identity. Required.
    pub certificate: PathBuf,
    /// A PEM file with the private key, as PKCS #8. Required.
    ///
    /// May be the same file as `certificate`, with both in any order, like the credential bundle that the
    /// kubelet writes. It is read at once, so that certificate and key always match.
    pub key: PathBuf,
    /// A PEM file with the CA certificates that are trusted. Required.
    pub ca: PathBuf,
    /// The accepted key exchanges.
    pub key_exchange: KeyExchange,
}

/// `[token]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Token {
    /// A JSON Web Key Set with the Ed25519 public keys whose tokens are accepted. Required.
    pub keys: PathBuf,
    /// A file with the token that this daemon presents to its peers. Required. Files with the same name and `.v1` or
    /// `.v2` after it are optional: the token for peers that read only version 1 of the tokens, and for all others.
    pub file: PathBuf,
}

/// `[unix]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unix {
    /// The path of the socket. Required.
    pub socket: PathBuf,
    /// Users that may connect, besides root and the daemon's own; at most 64.
    pub allow_uids: Vec<u32>,
}

/// `[gossip]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Gossip {
    /// Peers that the first messages of another daemon are sent to at once; 1 to 64 (P-5). The others get only counts
    /// until they ask to be sent messages too.
    pub fanout: u32,
    /// Frames in each lane of a session, at most; 8 to 65,536 (I-5).
    pub lane_depth_frames: u32,
    /// Gossip frames a second to one peer, and as many at once; 1 to 65,536.
    pub burst_frames: u32,
    /// Milliseconds for which messages are kept, for peers and subscribers that lack them; 1,000 to 3,600,000.
    pub dedupe_window_ms: u64,
    /// Message ids that are kept to recognize duplicates, at most; 64 to 4,194,304. Each is kept for twice the window. A
    /// message is evicted when its id is.
    pub dedupe_entries: u32,
    /// Bytes of the messages that are kept; 1 MiB to 16 GiB, and at most half of [`Overlay::memory_bytes`]. Above it, the
    /// oldest messages are evicted. Messages that wait for an earlier one may take a quarter of it in addition.
    pub store_bytes: u64,
}

/// `[readiness]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Readiness {
    /// Peers with which messages can be exchanged, that the daemon needs to be ready; 0 to 500.
    pub min_peers: u32,
    /// Milliseconds for which the daemon stays ready with fewer peers; 0 to 600,000.
    pub peer_loss_grace_ms: u64,
    /// The pressure at which writes are shed; 1 to 100, at most `unready_at_percent`.
    pub shed_at_percent: u8,
    /// The pressure at which the daemon is not ready; 1 to 100.
    pub unready_at_percent: u8,
    /// The pressure below which both end; 0 to `shed_at_percent` - 1.
    pub recover_at_percent: u8,
}

/// `[drain]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Drain {
    /// Milliseconds after SIGTERM in which everything goes on; 0 to 600,000.
    pub delay_ms: u64,
    /// Milliseconds after that in which queues may drain; 0 to 600,000.
    pub timeout_ms: u64,
}

/// The content of the peers file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PeersConfig {
    /// [`FORMAT`].
    pub format: u32,
    /// The daemon's own name: in a cluster, that of its pod. 1 to 63 of `[a-z0-9.-]`.
    pub name: String,
    /// Those of this daemon and its peers that are being added to a running mesh. They accept nothing until the mesh has
    /// met them, so their absence is no cause for doubt.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub newcomers: Vec<String>,
    /// Whether the second copy of each write must be outside this daemon's zone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub exclude_own_zone: bool,
    /// The peers; at most [`MAX_PEERS`], with distinct names.
    #[serde(rename = "peer", skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<Peer>,
}

/// `[[peer]]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Peer {
    /// The name in metrics and logs; 1 to 63 of `[a-z0-9.-]`, and not `other`.
    pub name: String,
    /// `HOST:PORT`. A host name is resolved for every dial. An onion service requires [`Transport::Tor`].
    pub address: String,
    /// The identity that the peer's certificate must have. Identities below it are accepted too.
    pub identity: SpiffeId,
    /// The transport to dial with. The peer may use any other to dial this daemon. TCP is not written.
    #[serde(skip_serializing_if = "Transport::is_default")]
    pub transport: Transport,
}

impl DaemonConfig {
    /// Creates a configuration with the defaults of `profile`.
    #[must_use]
    pub fn with_defaults(
        profile: Profile,
        listen: SocketAddr,
        metrics: SocketAddr,
        tls: Tls,
        token: Token,
        socket: PathBuf,
    ) -> Self {
        Self {
            format: FORMAT,
            overlay: Overlay::defaults(profile, listen),
            tor: Tor::default(),
            observability: Observability { metrics, log_level: LogLevel::Info, log_format: LogFormat::Json },
            tls,
            token,
            unix: Unix { socket, allow_uids: Vec::new() },
            gossip: Gossip::defaults(profile),
            readiness: Readiness::default(),
            drain: Drain::default(),
            cache: Cache::default(),
            storage: None,
            values: Values::default(),
            applications: Vec::new(),
        }
    }

    /// Encodes the file. [`parse_daemon`] returns an equal value for it.
    ///
    /// # Errors
    /// A path is not UTF-8.
    pub fn to_toml(&self) -> Result<String, toml::ser::Error> {
        toml::to_string(self)
    }

    /// Encodes it for daemons of this version and of the one before.
    ///
    /// # Errors
    /// As [`Self::to_toml`].
    pub fn to_files(&self) -> Result<DaemonFiles, toml::ser::Error> {
        let common = self.without_source_keys().to_toml()?;
        let whole = self.to_toml()?;
        let newest = (whole != common).then_some(whole);
        Ok(DaemonFiles { common, newest })
    }

    /// Identifies the configuration: the first 16 hexadecimal digits of the BLAKE3 digest of its
    /// [common file](DaemonFiles::common), so that daemons of both versions report the same. Comments and the order of
    /// keys don't matter.
    ///
    /// # Errors
    /// As [`Self::to_toml`].
    pub fn hash(&self) -> Result<String, toml::ser::Error> {
        Ok(short_hash(&self.without_source_keys().to_toml()?))
    }
}

fn short_hash(text: &str) -> String {
    let mut hex = blake3::hash(text.as_bytes()).to_hex().to_string();
    hex.truncate(16);
    hex
}

impl PeersConfig {
    /// The file of a daemon with these peers, and no further settings.
    #[must_use]
    pub fn new(name: impl Into<String>, peers: Vec<Peer>) -> Self {
        Self { format: FORMAT, name: name.into(), newcomers: Vec::new(), exclude_own_zone: false, peers }
    }

    /// Encodes the file. [`parse_peers`] returns an equal value for it.
    ///
    /// # Errors
    /// None in practice: every member has a TOML form.
    pub fn to_toml(&self) -> Result<String, toml::ser::Error> {
        toml::to_string(self)
    }

    /// Identifies the list of peers, as [`DaemonConfig::hash`].
    ///
    /// # Errors
    /// As [`Self::to_toml`].
    pub fn hash(&self) -> Result<String, toml::ser::Error> {
        Ok(short_hash(&self.to_toml()?))
    }
}

impl Overlay {
    /// Whether this identity may connect. Daemons may: only peers are trusted like one.
    #[must_use]
    pub fn accepts(&self, identity: &SpiffeId) -> bool {
        !identity.is_client() || self.clients.as_ref().is_none_or(|clients| clients.contains(identity))
    }

    /// Returns the defaults of `profile` (I-9, C-6).
    ///
    /// `memory_bytes` is four times the default of `store_bytes`. The rest is for the maximum number of
    /// idle sessions (25 KiB each), their queues and uploads. A Micronode fits a pod with 256 MiB.
    #[must_use]
    pub fn defaults(profile: Profile, listen: SocketAddr) -> Self {
        let micro = profile == Profile::Micronode;
        Self {
            profile,
            amnesia: true,
            listen,
            listen_quic: None,
            tenants: vec![TenantId(0)],
            clients: None,
            max_sessions: if micro { 1_024 } else { 16_384 },
            max_handshakes_in_flight: if micro { 64 } else { 256 },
            max_pending: 4_096,
            memory_bytes: if micro { 128 << 20 } else { 1 << 30 },
            inflight: 512,
            rps: 500,
            per_peer_inflight: if micro { 32 } else { 128 },
            per_peer_rps: if micro { 200 } else { 500 },
            decompression_ratio: crate::compress::MAX_RATIO,
            handshake_timeout_ms: 3_000,
            read_timeout_ms: 5_000,
            write_timeout_ms: 5_000,
            idle_timeout_ms: 15_000,
        }
    }
}

impl Gossip {
    /// Returns the defaults of `profile`.
    ///
    /// A `fanout` of 6 is enough for ten thousand daemons: the HyParView paper (Leitão et al., 2007) recommends
    /// log10(n) + 1 for the active view.
    #[must_use]
    pub fn defaults(profile: Profile) -> Self {
        let micro = profile == Profile::Micronode;
        Self {
            fanout: 6,
            lane_depth_frames: if micro { 256 } else { 1_024 },
            // Well above what one daemon accepts by default (`rps`), since it also forwards what others accepted.
            burst_frames: if micro { 2_048 } else { 8_192 },
            dedupe_window_ms: 120_000,
            dedupe_entries: if micro { 65_536 } else { 1_048_576 },
            store_bytes: if micro { 32 << 20 } else { 256 << 20 },
        }
    }
}

impl Default for Readiness {
    fn default() -> Self {
        Self {
            min_peers: 0,
            peer_loss_grace_ms: 10_000,
            shed_at_percent: 80,
            unready_at_percent: 90,
            recover_at_percent: 60,
        }
    }
}

impl Default for Drain {
    fn default() -> Self {
        Self { delay_ms: 5_000, timeout_ms: 30_000 }
    }
}

#[cfg(test)]
mod tests;
