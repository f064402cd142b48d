//! The daemons' configuration files, built from the spec. Defaults that depend on the profile come from
//! [`overlay_protocol::config`].

use overlay_protocol::config::{self, DaemonConfig, FORMAT, MAX_PEERS, Peer, PeersConfig};
use overlay_protocol::identity::SpiffeId;
use overlay_protocol::topology;
use overlay_protocol::transport::Transport;

use super::layout::{Layout, PEER_TOKEN, TOKEN_KEYS};
use super::names;
use crate::resource::{
    self, Effective, EffectiveLimits, KeyExchange, LogFormat, LogLevel, OverlayNode, PeerTransport, Profile, Size,
    TlsSource,
};

/// Pods that a rolling restart replaces at once.
const MAX_UNAVAILABLE: u32 = 1;
/// In a larger mesh, the names of the newcomers might not fit into the ConfigMap with all peers files.
const MAX_GROWING_REPLICAS: u32 = 256;

/// Builds `overlay.toml`, which all daemons of the OverlayNode share.
#[must_use]
pub fn daemon_config(node: &OverlayNode, layout: &Layout) -> DaemonConfig {
    let spec = &node.spec;
    let profile = match spec.profile {
        Profile::Micronode => config::Profile::Micronode,
        Profile::Macronode => config::Profile::Macronode,
    };
    let tls = config::Tls {
        certificate: layout.certificate.clone(),
        key: layout.key.clone(),
        ca: layout.ca.clone(),
        key_exchange: match spec.tls.key_exchange {
            KeyExchange::RequireHybrid => config::KeyExchange::RequireHybrid,
            KeyExchange::PreferHybrid => config::KeyExchange::PreferHybrid,
            KeyExchange::Classical => config::KeyExchange::Classical,
        },
    };
    let token = config::Token { keys: layout.token.join(TOKEN_KEYS), file: layout.token.join(PEER_TOKEN) };
    let mut out = DaemonConfig::with_defaults(profile, layout.listen, layout.admin, tls, token, layout.socket.clone());
    out.overlay.listen_quic = spec.transports.quic.enabled.then_some(layout.listen_quic);
    out.tor = tor(&spec.transports.tor, layout);
    limits(node, &mut out.overlay);
    gossip(node, &mut out.gossip);
    out.cache = spec.cache.as_ref().map(cache).unwrap_or_default();
    out.values = spec.values.as_ref().map(values).unwrap_or_default();
    out.storage = spec
        .storage
        .as_ref()
        .and_then(|storage| storage.size.bytes())
        .map(|size_bytes| config::Storage { path: layout.storage.clone(), size_bytes });
    let beside_objects = out.overlay.memory_bytes.saturating_sub(out.cache.memory_bytes.unwrap_or(0));
    out.gossip.store_bytes = out.gossip.store_bytes.min(beside_objects / 2);
    out.observability.log_level = match spec.logging.level {
        LogLevel::Error => config::LogLevel::Error,
        LogLevel::Warn => config::LogLevel::Warn,
        LogLevel::Info => config::LogLevel::Info,
        LogLevel::Debug => config::LogLevel::Debug,
        LogLevel::Trace => config::LogLevel::Trace,
    };
    out.observability.log_format = match spec.logging.format {
        LogFormat::Json => config::LogFormat::Json,
        LogFormat::Text => config::LogFormat::Text,
    };
    out.readiness = config::Readiness {
        min_peers: min_peers(node),
        peer_loss_grace_ms: spec.readiness.peer_loss_grace.as_millis(),
        shed_at_percent: spec.readiness.shed_at_percent,
        unready_at_percent: spec.readiness.unready_at_percent,
        recover_at_percent: spec.readiness.recover_at_percent,
    };
    out.drain = config::Drain { delay_ms: spec.drain.delay.as_millis(), timeout_ms: spec.drain.timeout.as_millis() };
    out
}

fn limits(node: &OverlayNode, out: &mut config::Overlay) {
    let spec = &node.spec;
    let limits = &node.spec.limits;
    out.amnesia = spec.amnesia;
    out.tenants.clear();
    for tenant in &spec.auth.tenants {
        // The same tenant can be listed in two spellings.
        if !out.tenants.contains(tenant) {
            out.tenants.push(*tenant);
        }
    }
    out.max_sessions = limits.max_sessions.unwrap_or(out.max_sessions);
    out.max_handshakes_in_flight = limits.max_handshakes_in_flight.unwrap_or(out.max_handshakes_in_flight);
    out.max_pending = limits.max_pending;
    out.memory_bytes = limits.memory.as_ref().and_then(Size::bytes).unwrap_or(out.memory_bytes);
    out.inflight = limits.inflight;
    out.rps = limits.requests_per_second;
    // The default for one session must not exceed the daemon's total.
    out.per_peer_inflight = limits.per_peer_inflight.unwrap_or(out.per_peer_inflight).min(out.inflight);
    out.per_peer_rps = limits.per_peer_requests_per_second.unwrap_or(out.per_peer_rps).min(out.rps);
    out.decompression_ratio = limits.decompression_ratio;
    out.handshake_timeout_ms = limits.timeouts.handshake.as_millis();
    out.read_timeout_ms = limits.timeouts.read.as_millis();
    out.write_timeout_ms = limits.timeouts.write.as_millis();
    out.idle_timeout_ms = limits.timeouts.idle.as_millis();
}

fn values(values: &resource::Values) -> config::Values {
    config::Values {
        memory_bytes: values.memory.as_ref().and_then(Size::bytes),
        max_keys: values.max_keys.map(u64::from),
        max_lifetime_ms: values.max_lifetime.map(resource::Duration::as_millis),
        tombstone_lifetime_ms: values.tombstone_lifetime.map(resource::Duration::as_millis),
        sources: values.all_sources(),
    }
}

fn cache(cache: &resource::Cache) -> config::Cache {
    let max_object_bytes = cache.max_object_size.as_ref().and_then(Size::bytes);
    config::Cache {
        memory_bytes: cache.memory.as_ref().and_then(Size::bytes),
        ttl_ms: cache.ttl.map(resource::Duration::as_millis),
        max_object_bytes: max_object_bytes.map(|bytes| bytes.min(config::bounds::OBJECT_BYTES.max)),
        bytes_per_second: cache.rate.as_ref().and_then(Size::bytes),
    }
}

/// Tor settings. Defaults if Tor is disabled, because the daemon does not use them then.
fn tor(tor: &resource::Tor, layout: &Layout) -> config::Tor {
    if !tor.enabled {
        return config::Tor::default();
    }
    config::Tor {
        socks: tor.socks_address.clone(),
        listen: layout.listen_tor,
        handshake_timeout_ms: tor.timeouts.handshake.as_millis(),
        read_timeout_ms: tor.timeouts.read.as_millis(),
        write_timeout_ms: tor.timeouts.write.as_millis(),
        idle_timeout_ms: tor.timeouts.idle.as_millis(),
    }
}

fn gossip(node: &OverlayNode, out: &mut config::Gossip) {
    let gossip = &node.spec.gossip;
    out.fanout = gossip.fanout;
    out.lane_depth_frames = gossip.lane_depth_frames.unwrap_or(out.lane_depth_frames);
    out.burst_frames = gossip.burst_frames.unwrap_or(out.burst_frames);
    out.dedupe_window_ms = gossip.dedupe.window.as_millis();
    out.dedupe_entries = gossip.dedupe.entries.unwrap_or(out.dedupe_entries);
}

/// The number of peers to which a daemon must be connected to be ready.
///
/// `spec.readiness.minPeers`, but at most the number that is left while a rolling restart replaces a pod.
/// Otherwise the restart could not continue.
#[must_use]
pub fn min_peers(node: &OverlayNode) -> u32 {
    node.spec.readiness.min_peers.min(peer_count(node).saturating_sub(MAX_UNAVAILABLE))
}

/// The number of peers that each daemon has.
pub(super) fn peer_count(node: &OverlayNode) -> u32 {
    let fixed = u32::try_from(node.spec.peers.static_peers.len()).unwrap_or(u32::MAX);
    topology::degree(names::replicas(node), node.spec.gossip.fanout).saturating_add(fixed)
}

/// Builds the peers file of each daemon, by ordinal: its planned peers, and `spec.peers.static`.
///
/// The ordinals from `first_newcomer` up are newcomers. Each file lists the newcomers that appear in it.
///
/// `identity` is the OverlayNode's identity, which static peers must have. `identity_of` and `address_of`
/// give the identity and address of the replica with an ordinal.
#[must_use]
pub fn peers_configs(
    node: &OverlayNode,
    first_newcomer: Option<u32>,
    identity: &SpiffeId,
    identity_of: impl Fn(u32) -> SpiffeId,
    address_of: impl Fn(u32) -> String,
) -> Vec<PeersConfig> {
    let replica = |other| Peer {
        name: names::daemon(node, other),
        address: address_of(other),
        identity: identity_of(other),
        transport: transport(node.spec.peers.transport),
    };
    let static_peers = node.spec.peers.static_peers.iter().map(|peer| Peer {
        name: peer.name.clone(),
        address: peer.address.clone(),
        identity: identity.clone(),
        transport: transport(peer.transport.unwrap_or_default()),
    });
    let is_newcomer = |ordinal: &u32| first_newcomer.is_some_and(|first| *ordinal >= first);
    let plan = topology::plan_with_newcomers(names::replicas(node), node.spec.gossip.fanout, first_newcomer);
    let mut files = Vec::new();
    for (ordinal, peers) in (0..).zip(plan) {
        let newcomers = std::iter::once(ordinal).chain(peers.iter().copied()).filter(is_newcomer);
        files.push(PeersConfig {
            format: FORMAT,
            name: names::daemon(node, ordinal),
            newcomers: newcomers.map(|newcomer| names::daemon(node, newcomer)).collect(),
            exclude_own_zone: false,
            peers: peers.into_iter().map(replica).chain(static_peers.clone()).collect(),
        });
    }
    files
}

/// Whether the peers files can take the names of the newcomers, and each daemon's earlier peers beside its final ones.
#[must_use]
pub fn has_room_for_newcomers(node: &OverlayNode) -> bool {
    let replicas = names::replicas(node);
    let final_peers = topology::degree(replicas, node.spec.gossip.fanout);
    let most_peers = (2 * final_peers).min(replicas.saturating_sub(1));
    replicas <= MAX_GROWING_REPLICAS && most_peers as usize + node.spec.peers.static_peers.len() <= MAX_PEERS
}

fn transport(transport: PeerTransport) -> Transport {
    match transport {
        PeerTransport::Tcp => Transport::Tcp,
        PeerTransport::Quic => Transport::Quic,
        PeerTransport::Tor => Transport::Tor,
    }
}

/// The settings in use, for `status.effective`.
#[must_use]
pub fn effective(node: &OverlayNode, image: Option<String>) -> Effective {
    // None of these settings depends on the layout.
    let config = daemon_config(node, &Layout::pod(node, TlsSource::SelfManaged));
    let overlay = &config.overlay;
    let gossip = &config.gossip;
    Effective {
        min_peers: i32::try_from(config.readiness.min_peers).unwrap_or(i32::MAX),
        fanout: Some(topology::degree(topology::MAX_MEMBERS, node.spec.gossip.fanout).into()),
        shed_at_percent: Some(config.readiness.shed_at_percent.into()),
        unready_at_percent: Some(config.readiness.unready_at_percent.into()),
        recover_at_percent: Some(config.readiness.recover_at_percent.into()),
        key_exchange: node.spec.tls.key_exchange,
        image,
        limits: EffectiveLimits {
            max_sessions: overlay.max_sessions.into(),
            max_handshakes_in_flight: overlay.max_handshakes_in_flight.into(),
            memory_bytes: i64::try_from(overlay.memory_bytes).unwrap_or(i64::MAX),
            inflight: overlay.inflight.into(),
            requests_per_second: overlay.rps.into(),
            per_peer_inflight: overlay.per_peer_inflight.into(),
            per_peer_requests_per_second: overlay.per_peer_rps.into(),
            lane_depth_frames: gossip.lane_depth_frames.into(),
            burst_frames: gossip.burst_frames.into(),
            dedupe_entries: gossip.dedupe_entries.into(),
        },
    }
}

#[cfg(test)]
mod tests;
