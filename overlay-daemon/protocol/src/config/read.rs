//! Parses and validates configuration files. Reports every error at once.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use super::{
    DEFAULT_LISTEN, DaemonConfig, Drain, FORMAT, Gossip, KeyExchange, LogFormat, LogLevel, Observability, Overlay,
    PeersConfig, Profile, Readiness, Tls, Token, Unix, bounds,
};
use crate::identity::{SpiffeId, TenantId};

mod applications;
mod formats;
mod objects;
mod peers;
mod syntax;
mod table;
mod transports;
mod values;

use formats::{CLIENT, FilePath, NAME, Name, PATH, QUIC_NEEDS_HYBRID, SOCKET_ADDRESS, TENANT};
pub use table::ConfigError;
use table::{Errors, TomlTable};
use transports::tor;

/// The default of `observability.metrics` (C-6).
const DEFAULT_METRICS: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 9600);
/// Bytes of a socket's path, at most: `sockaddr_un` has 108, and the last is 0.
const MAX_SOCKET_PATH: usize = 107;
/// Entries of `overlay.clients`, at most.
const MAX_CLIENTS: usize = 256;

/// Parses `overlay.toml`.
///
/// # Errors
/// Everything that is wrong: syntax, unknown fields, types, ranges, missing fields, and fields that don't fit
/// together.
pub fn parse_daemon(text: &str) -> Result<DaemonConfig, Vec<ConfigError>> {
    let (mut errors, entries) = Errors::parse(text);
    let e = &mut errors;
    let mut root = TomlTable::root(&entries);
    let format = root.integer("format", FORMAT..=FORMAT, FORMAT, e);
    let overlay = overlay(root.table("overlay", e), e);
    // Other defaults depend on the profile. If it is invalid, any will do.
    let profile = overlay.as_ref().map_or(Profile::Micronode, |overlay| overlay.profile);
    let listen = overlay.as_ref().map(|overlay| overlay.listen);
    let observability = observability(root.table("observability", e), listen, e);
    let metrics = observability.as_ref().map(|observability| observability.metrics);
    let tor = tor(root.table("tor", e), [("overlay.listen", listen), ("observability.metrics", metrics)], e);
    let quic = overlay.as_ref().is_some_and(|overlay| overlay.listen_quic.is_some());
    let tls = tls(root.table("tls", e), quic, e);
    let token = token(root.table("token", e), e);
    let unix = unix(root.table("unix", e), e);
    let memory = overlay.as_ref().map(|overlay| overlay.memory_bytes);
    let gossip = gossip(root.table("gossip", e), profile, memory, e);
    let readiness = readiness(root.table("readiness", e), e);
    let drain = drain(root.table("drain", e), e);
    let cache = objects::cache(root.table("cache", e), overlay.as_ref().zip(gossip.as_ref()), e);
    let storage = objects::storage(root.table("storage", e), overlay.as_ref(), e);
    let values = values::values(root.table("values", e), overlay.as_ref(), e);
    let applications = applications::parse(&mut root, overlay.as_ref(), e);
    root.finish(e);
    let config = (|| {
        Some(DaemonConfig {
            format: format?,
            overlay: overlay?,
            tor: tor?,
            observability: observability?,
            tls: tls?,
            token: token?,
            unix: unix?,
            gossip: gossip?,
            readiness: readiness?,
            drain: drain?,
            cache: cache?,
            storage: storage?,
            values: values?,
            applications,
        })
    })();
    errors.finish(config)
}

/// The fields of an `overlay.toml` that earlier releases used, and that have no effect any more. They aren't errors.
#[must_use]
pub fn ignored_fields(text: &str) -> Vec<ConfigError> {
    let (errors, entries) = Errors::parse(text);
    errors.ignored(&entries)
}

/// Parses a peers file.
///
/// # Errors
/// As [`parse_daemon`].
pub fn parse_peers(text: &str) -> Result<PeersConfig, Vec<ConfigError>> {
    parse_peers_for(text, None)
}

/// Parses a peers file, and checks that it fits the other file if that is given.
///
/// # Errors
/// As [`parse_daemon`].
pub fn parse_peers_for(text: &str, daemon: Option<&DaemonConfig>) -> Result<PeersConfig, Vec<ConfigError>> {
    let may_use_quic = daemon.is_none_or(|daemon| daemon.tls.key_exchange == KeyExchange::RequireHybrid);
    let (mut errors, entries) = Errors::parse(text);
    let e = &mut errors;
    let mut root = TomlTable::root(&entries);
    let name = root.parsed("name", NAME, None, e).map(|Name(name)| name);
    let peers = peers::parse(&mut root, name.as_deref(), may_use_quic, e);
    let newcomers = peers::newcomers(&mut root, name.as_deref(), &peers, e);
    let exclude_own_zone = root.boolean("exclude_own_zone", false, e).unwrap_or_default();
    root.finish(e);
    errors.finish(name.map(|name| PeersConfig { format: FORMAT, name, newcomers, exclude_own_zone, peers }))
}

/// Parses `[overlay]`.
fn overlay(mut t: TomlTable<'_, '_>, e: &mut Errors<'_>) -> Option<Overlay> {
    let choices = [("Micronode", Profile::Micronode), ("Macronode", Profile::Macronode)];
    let profile = t.choice("profile", &choices, Profile::Micronode, e);
    let listen = t.parsed("listen", SOCKET_ADDRESS, Some(DEFAULT_LISTEN), e);
    let listen_quic = t.optional("listen_quic", SOCKET_ADDRESS, e);
    let d = Overlay::defaults(profile.unwrap_or(Profile::Micronode), listen.unwrap_or(DEFAULT_LISTEN));
    let amnesia = t.boolean("amnesia", d.amnesia, e);
    if (profile, amnesia) == (Some(Profile::Micronode), Some(false)) {
        t.error("amnesia", "must be true: profile Micronode never writes to a disk", e);
    }
    let tenants = t.list("tenants", 1..=64, d.tenants, |value| table::parse::<TenantId>(value, TENANT), e);
    let client = |value: &_| table::parse::<SpiffeId>(value, CLIENT);
    let clients = t.optional_list("clients", 0..=MAX_CLIENTS, client, e);
    let max_sessions = t.integer("max_sessions", bounds::SESSIONS.range(), d.max_sessions, e);
    let max_handshakes_in_flight =
        t.integer("max_handshakes_in_flight", bounds::CONNECTIONS.range(), d.max_handshakes_in_flight, e);
    let max_pending = t.integer("max_pending", bounds::CONNECTIONS.range(), d.max_pending, e);
    let memory_bytes = t.integer("memory_bytes", (8 << 20)..=(1 << 40), d.memory_bytes, e);
    let inflight = t.integer("inflight", bounds::INFLIGHT.range(), d.inflight, e);
    let rps = t.integer("rps", bounds::RATE.range(), d.rps, e);
    let per_peer_inflight = session_limit(&mut t, "per_peer_inflight", d.per_peer_inflight, ("inflight", inflight), e);
    let per_peer_rps = session_limit(&mut t, "per_peer_rps", d.per_peer_rps, ("rps", rps), e);
    let decompression_ratio =
        t.integer("decompression_ratio", bounds::DECOMPRESSION_RATIO.range(), d.decompression_ratio, e);
    let handshake_timeout_ms = t.integer("handshake_timeout_ms", bounds::TIMEOUT_MS.range(), d.handshake_timeout_ms, e);
    let read_timeout_ms = t.integer("read_timeout_ms", bounds::TIMEOUT_MS.range(), d.read_timeout_ms, e);
    let write_timeout_ms = t.integer("write_timeout_ms", bounds::TIMEOUT_MS.range(), d.write_timeout_ms, e);
    let idle_timeout_ms = t.integer("idle_timeout_ms", bounds::IDLE_TIMEOUT_MS.range(), d.idle_timeout_ms, e);
    t.finish(e);
    Some(Overlay {
        profile: profile?,
        amnesia: amnesia?,
        listen: listen?,
        listen_quic: listen_quic?,
        tenants: tenants?,
        clients: clients?,
        max_sessions: max_sessions?,
        max_handshakes_in_flight: max_handshakes_in_flight?,
        max_pending: max_pending?,
        memory_bytes: memory_bytes?,
        inflight: inflight?,
        rps: rps?,
        per_peer_inflight: per_peer_inflight?,
        per_peer_rps: per_peer_rps?,
        decompression_ratio: decompression_ratio?,
        handshake_timeout_ms: handshake_timeout_ms?,
        read_timeout_ms: read_timeout_ms?,
        write_timeout_ms: write_timeout_ms?,
        idle_timeout_ms: idle_timeout_ms?,
    })
}

/// Parses a limit of one session, which is at most the limit of the daemon. Its default is cut to that too, so
/// that lowering the daemon's limit is enough.
fn session_limit(
    t: &mut TomlTable<'_, '_>,
    key: &'static str,
    default: u32,
    (total_key, total): (&str, Option<u32>),
    e: &mut Errors<'_>,
) -> Option<u32> {
    let value = t.integer(key, bounds::RATE.range(), default.min(total.unwrap_or(default)), e)?;
    if let Some(total) = total.filter(|total| value > *total) {
        t.error(key, format!("must be at most {} ({total}), is {value}", t.field(total_key)), e);
        return None;
    }
    Some(value)
}

/// Parses `[observability]`.
fn observability(mut t: TomlTable<'_, '_>, listen: Option<SocketAddr>, e: &mut Errors<'_>) -> Option<Observability> {
    let metrics = t.parsed("metrics", SOCKET_ADDRESS, Some(DEFAULT_METRICS), e);
    if metrics.is_some() && metrics == listen && metrics.is_some_and(|address| address.port() != 0) {
        t.error("metrics", "must differ from overlay.listen", e);
    }
    let levels = [
        ("error", LogLevel::Error),
        ("warn", LogLevel::Warn),
        ("info", LogLevel::Info),
        ("debug", LogLevel::Debug),
        ("trace", LogLevel::Trace),
    ];
    let log_level = t.choice("log_level", &levels, LogLevel::Info, e);
    let formats = [("json", LogFormat::Json), ("text", LogFormat::Text)];
    let log_format = t.choice("log_format", &formats, LogFormat::Json, e);
    t.finish(e);
    Some(Observability { metrics: metrics?, log_level: log_level?, log_format: log_format? })
}

/// Parses `[tls]`. `quic` is whether QUIC sessions are accepted.
fn tls(mut t: TomlTable<'_, '_>, quic: bool, e: &mut Errors<'_>) -> Option<Tls> {
    let certificate = path(&mut t, "certificate", e);
    let key = path(&mut t, "key", e);
    let ca = path(&mut t, "ca", e);
    let choices = [
        ("RequireHybrid", KeyExchange::RequireHybrid),
        ("PreferHybrid", KeyExchange::PreferHybrid),
        ("Classical", KeyExchange::Classical),
    ];
    let key_exchange = t.choice("key_exchange", &choices, KeyExchange::RequireHybrid, e);
    if quic && key_exchange.is_some_and(|policy| policy != KeyExchange::RequireHybrid) {
        t.error("key_exchange", format!("must be RequireHybrid with overlay.listen_quic: {QUIC_NEEDS_HYBRID}"), e);
    }
    t.finish(e);
    Some(Tls { certificate: certificate?, key: key?, ca: ca?, key_exchange: key_exchange? })
}

/// Parses `[token]`.
fn token(mut t: TomlTable<'_, '_>, e: &mut Errors<'_>) -> Option<Token> {
    let keys = path(&mut t, "keys", e);
    let file = path(&mut t, "file", e);
    t.finish(e);
    Some(Token { keys: keys?, file: file? })
}

/// Parses `[unix]`.
fn unix(mut t: TomlTable<'_, '_>, e: &mut Errors<'_>) -> Option<Unix> {
    let socket = path(&mut t, "socket", e);
    let length = socket.as_ref().map_or(0, |socket| socket.as_os_str().len());
    if length > MAX_SOCKET_PATH {
        t.error("socket", format!("must be at most {MAX_SOCKET_PATH} bytes, is {length}"), e);
    }
    let allow_uids = t.list("allow_uids", 0..=64, Vec::new(), |value| table::integer(value, &(0..=u32::MAX)), e);
    t.finish(e);
    Some(Unix { socket: socket?, allow_uids: allow_uids? })
}

/// Parses `[gossip]`. Messages may have half of the `memory` budget, since queues and deliveries need the
/// rest.
fn gossip(mut t: TomlTable<'_, '_>, profile: Profile, memory: Option<u64>, e: &mut Errors<'_>) -> Option<Gossip> {
    let d = Gossip::defaults(profile);
    let fanout = t.integer("fanout", bounds::FANOUT.range(), d.fanout, e);
    let lane_depth_frames = t.integer("lane_depth_frames", bounds::LANE_DEPTH.range(), d.lane_depth_frames, e);
    let burst_frames = t.integer("burst_frames", bounds::BURST.range(), d.burst_frames, e);
    let dedupe_window_ms = t.integer("dedupe_window_ms", bounds::DEDUPE_WINDOW_MS.range(), d.dedupe_window_ms, e);
    let dedupe_entries = t.integer("dedupe_entries", bounds::DEDUPE_ENTRIES.range(), d.dedupe_entries, e);
    let half = memory.map_or(u64::MAX, |memory| memory / 2);
    let store_bytes = t.integer("store_bytes", (1 << 20)..=(16 << 30), d.store_bytes.min(half), e);
    if store_bytes.is_some_and(|store_bytes| store_bytes > half) {
        t.error("store_bytes", format!("must be at most half of overlay.memory_bytes ({half})"), e);
    }
    t.finish(e);
    Some(Gossip {
        fanout: fanout?,
        lane_depth_frames: lane_depth_frames?,
        burst_frames: burst_frames?,
        dedupe_window_ms: dedupe_window_ms?,
        dedupe_entries: dedupe_entries?,
        store_bytes: store_bytes?,
    })
}

/// Parses `[readiness]`. Defaults adapt to the values that are set, as in [`session_limit`].
fn readiness(mut t: TomlTable<'_, '_>, e: &mut Errors<'_>) -> Option<Readiness> {
    let d = Readiness::default();
    let min_peers = t.integer("min_peers", bounds::MIN_PEERS.range(), d.min_peers, e);
    let peer_loss_grace_ms = t.integer("peer_loss_grace_ms", bounds::GRACE_MS.range(), d.peer_loss_grace_ms, e);
    let unready = t.integer("unready_at_percent", bounds::PRESSURE.range(), d.unready_at_percent, e);
    let shed = t.integer("shed_at_percent", bounds::PRESSURE.range(), d.shed_at_percent.min(unready.unwrap_or(100)), e);
    let most_recover = shed.unwrap_or(100).saturating_sub(1);
    let recover = t.integer("recover_at_percent", bounds::RECOVERY.range(), d.recover_at_percent.min(most_recover), e);
    if let (Some(shed), Some(unready)) = (shed, unready)
        && shed > unready
    {
        let message = format!("must be at most readiness.unready_at_percent ({unready}), is {shed}");
        t.error("shed_at_percent", message, e);
    }
    if let (Some(recover), Some(shed)) = (recover, shed)
        && recover >= shed
    {
        let message = format!("must be less than readiness.shed_at_percent ({shed}), is {recover}");
        t.error("recover_at_percent", message, e);
    }
    t.finish(e);
    Some(Readiness {
        min_peers: min_peers?,
        peer_loss_grace_ms: peer_loss_grace_ms?,
        shed_at_percent: shed?,
        unready_at_percent: unready?,
        recover_at_percent: recover?,
    })
}

/// Parses `[drain]`.
fn drain(mut t: TomlTable<'_, '_>, e: &mut Errors<'_>) -> Option<Drain> {
    let d = Drain::default();
    let delay_ms = t.integer("delay_ms", bounds::GRACE_MS.range(), d.delay_ms, e);
    let timeout_ms = t.integer("timeout_ms", bounds::GRACE_MS.range(), d.timeout_ms, e);
    t.finish(e);
    Some(Drain { delay_ms: delay_ms?, timeout_ms: timeout_ms? })
}

fn path(t: &mut TomlTable<'_, '_>, key: &'static str, e: &mut Errors<'_>) -> Option<PathBuf> {
    t.parsed(key, PATH, None, e).map(|FilePath(path)| path)
}
