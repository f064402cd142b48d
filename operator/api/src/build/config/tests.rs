use std::path::{Path, PathBuf};

use kube::core::ObjectMeta;
use overlay_protocol::identity::TenantId;

use super::*;
use crate::resource::{Duration, Gossip, OverlayNodeSpec, PeerTransport, Quic, StaticPeer, Tor};

fn node(edit: impl FnOnce(&mut OverlayNodeSpec)) -> OverlayNode {
    let mut spec = OverlayNodeSpec::default();
    edit(&mut spec);
    let metadata = ObjectMeta { name: Some("mesh".into()), namespace: Some("prod".into()), ..ObjectMeta::default() };
    OverlayNode { metadata, spec, status: None }
}

fn config(edit: impl FnOnce(&mut OverlayNodeSpec)) -> DaemonConfig {
    let node = node(edit);
    daemon_config(&node, &Layout::pod(&node, TlsSource::SelfManaged))
}

#[test]
fn defaults_equal_the_daemons_defaults() {
    for (ours, theirs) in
        [(Profile::Micronode, config::Profile::Micronode), (Profile::Macronode, config::Profile::Macronode)]
    {
        let got = config(|spec| spec.profile = ours);
        let want = DaemonConfig::with_defaults(
            theirs,
            got.overlay.listen,
            got.observability.metrics,
            got.tls.clone(),
            got.token.clone(),
            got.unix.socket.clone(),
        );
        assert_eq!(got, want);
    }
}

#[test]
fn every_field_of_the_spec_reaches_the_configuration() {
    let got = config(|spec| {
        spec.profile = Profile::Macronode;
        spec.amnesia = false;
        spec.transports.tcp.port = 9501;
        spec.tls.key_exchange = KeyExchange::PreferHybrid;
        spec.auth.tenants = vec![TenantId(7), TenantId(0), TenantId(7)];
        spec.limits.max_sessions = Some(1);
        spec.limits.max_handshakes_in_flight = Some(2);
        spec.limits.max_pending = 3;
        spec.limits.memory = Some(Size("16Mi".to_owned()));
        spec.limits.inflight = 100;
        spec.limits.requests_per_second = 200;
        spec.limits.per_peer_inflight = Some(5);
        spec.limits.per_peer_requests_per_second = Some(6);
        spec.limits.decompression_ratio = 4;
        spec.limits.timeouts.handshake = Duration::from_millis(101);
        spec.limits.timeouts.read = Duration::from_millis(102);
        spec.limits.timeouts.write = Duration::from_millis(103);
        spec.limits.timeouts.idle = Duration::from_millis(304);
        spec.gossip = Gossip { fanout: 3, lane_depth_frames: Some(8), burst_frames: Some(9), ..Gossip::default() };
        spec.gossip.dedupe.window = Duration::from_secs(11);
        spec.gossip.dedupe.entries = Some(64);
        spec.readiness.min_peers = 1;
        spec.readiness.peer_loss_grace = Duration::from_secs(12);
        spec.readiness.shed_at_percent = 13;
        spec.readiness.unready_at_percent = 14;
        spec.readiness.recover_at_percent = 5;
        spec.drain.delay = Duration::from_secs(15);
        spec.drain.timeout = Duration::from_secs(16);
        spec.logging.level = LogLevel::Trace;
        spec.logging.format = LogFormat::Text;
    });
    let o = &got.overlay;
    assert_eq!((o.profile, o.amnesia, o.listen.port()), (config::Profile::Macronode, false, 9501));
    assert_eq!(o.tenants, [TenantId(7), TenantId(0)]);
    assert_eq!((o.max_sessions, o.max_handshakes_in_flight, o.inflight, o.rps), (1, 2, 100, 200));
    assert_eq!((o.max_pending, o.memory_bytes, got.gossip.store_bytes), (3, 16 << 20, 8 << 20));
    assert_eq!((o.per_peer_inflight, o.per_peer_rps, o.decompression_ratio), (5, 6, 4));
    assert_eq!(
        (o.handshake_timeout_ms, o.read_timeout_ms, o.write_timeout_ms, o.idle_timeout_ms),
        (101, 102, 103, 304)
    );
    assert_eq!(got.tls.key_exchange, config::KeyExchange::PreferHybrid);
    let g = &got.gossip;
    assert_eq!((g.fanout, g.lane_depth_frames, g.burst_frames), (3, 8, 9));
    assert_eq!((g.dedupe_window_ms, g.dedupe_entries), (11_000, 64));
    let r = &got.readiness;
    assert_eq!((r.min_peers, r.peer_loss_grace_ms), (1, 12_000));
    assert_eq!((r.shed_at_percent, r.unready_at_percent, r.recover_at_percent), (13, 14, 5));
    assert_eq!((got.drain.delay_ms, got.drain.timeout_ms), (15_000, 16_000));
    assert_eq!(got.observability.log_level, config::LogLevel::Trace);
    assert_eq!(got.observability.log_format, config::LogFormat::Text);
}

/// I-9: the limit of one session never exceeds the daemon's total.
#[test]
fn a_low_total_lowers_the_default_for_one_session() {
    for (inflight, rps, share) in [(512, 500, (32, 200)), (8, 500, (8, 200)), (512, 10, (32, 10)), (1, 1, (1, 1))] {
        let got = config(|spec| {
            spec.limits.inflight = inflight;
            spec.limits.requests_per_second = rps;
        });
        assert_eq!((got.overlay.per_peer_inflight, got.overlay.per_peer_rps), share, "{inflight}, {rps}");
    }
}

#[test]
fn min_peers_allows_replacing_one_pod() {
    for (replicas, asked, want) in
        [(3, 0, 0), (3, 1, 1), (3, 2, 1), (3, 9, 1), (2, 1, 0), (1, 1, 0), (0, 5, 0), (100, 500, 5), (100, 4, 4)]
    {
        let node = node(|spec| {
            spec.replicas = replicas;
            spec.readiness.min_peers = asked;
        });
        assert_eq!(min_peers(&node), want, "{replicas} replicas, {asked} asked");
        assert_eq!(effective(&node, None).min_peers, i32::try_from(want).unwrap());
    }
}

#[test]
fn replicas_are_peers_as_planned() {
    let node = node(|spec| spec.replicas = 3);
    let id = names::identity(&node, "overlay.local").unwrap();
    let got = peers_configs(&node, None, &id, |_| id.clone(), |other| names::pod_address(&node, other)).remove(1);
    assert_eq!(got.name, "mesh-1");
    let peers: Vec<_> = got.peers.iter().map(|p| (p.name.as_str(), p.address.as_str())).collect();
    assert_eq!(peers, [("mesh-0", "mesh-0.mesh-peers.prod.svc:9500"), ("mesh-2", "mesh-2.mesh-peers.prod.svc:9500"),]);
    assert!(got.peers.iter().all(|p| p.identity.as_str() == "spiffe://overlay.local/ns/prod/overlaynode/mesh"));

    let large = self::node(|spec| spec.replicas = 100);
    let all = peers_configs(&large, None, &id, |_| id.clone(), |other| names::pod_address(&large, other));
    assert_eq!(all.len(), 100);
    for (ordinal, got) in all.into_iter().enumerate() {
        assert_eq!((got.name, got.peers.len()), (format!("mesh-{ordinal}"), 6));
    }

    let alone = peers_configs(&self::node(|spec| spec.replicas = 1), None, &id, |_| unreachable!(), |_| unreachable!())
        .remove(0);
    assert!(alone.peers.is_empty());

    let pod = |other| id.pod(&names::daemon(&node, other)).unwrap();
    let got = peers_configs(&node, None, &id, pod, |other| names::pod_address(&node, other)).remove(1);
    assert!(got.peers.iter().all(|p| p.identity.as_str() == format!("{id}/pod/{}", p.name)));
}

/// With transport QUIC, peers dial the QUIC port. TCP is still accepted. UDP is only accepted if QUIC is
/// enabled.
#[test]
fn quic_peers_are_dialed_at_the_quic_port() {
    let node = node(|spec| {
        spec.replicas = 2;
        spec.transports.quic = Quic { enabled: true, port: 9600 };
        spec.peers.transport = PeerTransport::Quic;
    });
    let id = names::identity(&node, "overlay.local").unwrap();
    let got = peers_configs(&node, None, &id, |_| id.clone(), |other| names::pod_address(&node, other)).remove(0);
    let got: Vec<_> = got.peers.iter().map(|p| (p.address.as_str(), p.transport)).collect();
    assert_eq!(got, [("mesh-1.mesh-peers.prod.svc:9600", Transport::Quic)]);
    let config = daemon_config(&node, &Layout::pod(&node, TlsSource::SelfManaged)).overlay;
    assert_eq!(config.listen.to_string(), "[::]:9500");
    assert_eq!(config.listen_quic.map(|quic| quic.to_string()), Some("[::]:9600".to_owned()));
    assert_eq!(self::config(|spec| spec.transports.quic.port = 7).overlay.listen_quic, None);
}

/// A static peer is a peer of every replica. It has the OverlayNode's identity, even if each replica has
/// its own. Tor settings apply only if Tor is enabled.
#[test]
fn static_peers_and_tor_reach_the_configuration() {
    let onion = "bbcmkwiazzvvvzqasb2i3nzlmxtj6ydzzmqzhzgj5kszhd42ee4dcyad.onion:9500";
    let peer =
        |name: &str, address: &str, transport| StaticPeer { name: name.into(), address: address.into(), transport };
    let spec = |spec: &mut OverlayNodeSpec| {
        spec.replicas = 2;
        spec.peers.transport = PeerTransport::Quic;
        spec.peers.static_peers = vec![peer("far", onion, Some(PeerTransport::Tor)), peer("near", "[::1]:9500", None)];
        spec.transports.tor =
            Tor { enabled: true, socks_address: "tor:9050".into(), port: Some(9501), ..Tor::default() };
        spec.transports.tor.timeouts.handshake = Duration::from_secs(90);
        spec.readiness.min_peers = 9;
    };
    let node = node(spec);
    let id = names::identity(&node, "overlay.local").unwrap();
    let pod = |other| id.pod(&names::daemon(&node, other)).unwrap();
    for ordinal in 0..2 {
        let got = peers_configs(&node, None, &id, pod, |other| names::pod_address(&node, other)).remove(ordinal).peers;
        let of = |at: usize| (got[at].name.as_str(), got[at].address.as_str(), got[at].transport);
        assert_eq!(
            (got.len(), of(1), of(2)),
            (3, ("far", onion, Transport::Tor), ("near", "[::1]:9500", Transport::Tcp))
        );
        assert!(got[1].identity == id && got[2].identity == id && got[0].identity != id);
    }
    assert_eq!(min_peers(&node), 2, "one of three peers can be replaced");

    let tor = config(spec).tor;
    assert_eq!((tor.socks.as_str(), tor.listen.map(|at| at.to_string())), ("tor:9050", Some("[::]:9501".to_owned())));
    assert_eq!((tor.handshake_timeout_ms, tor.idle_timeout_ms), (90_000, 30_000));
    assert_eq!(
        config(|spec| spec.transports.tor.enabled = true).tor,
        config::Tor::default(),
        "the defaults equal the daemon's"
    );
    assert_eq!(config(|spec| spec.transports.tor.port = Some(9501)).tor, config::Tor::default(), "Tor is disabled");
    let at =
        Layout::local(Path::new("/r"), Path::new("/t"), "127.0.0.1:1".parse().unwrap(), "127.0.0.1:2".parse().unwrap());
    assert_eq!(daemon_config(&node, &at).tor.listen, None);
}

#[test]
fn paths_in_a_pod_and_on_this_machine() {
    let node = node(|_| {});
    let pod = daemon_config(&node, &Layout::pod(&node, TlsSource::SelfManaged));
    assert_eq!(pod.overlay.listen.to_string(), "[::]:9500");
    assert_eq!(pod.observability.metrics.to_string(), "[::]:9600");
    let paths = |c: &DaemonConfig| {
        [&c.tls.certificate, &c.tls.key, &c.tls.ca, &c.token.keys, &c.token.file, &c.unix.socket].map(PathBuf::clone)
    };
    let want = [
        "/etc/overlay/tls/tls.crt",
        "/etc/overlay/tls/tls.key",
        "/etc/overlay/tls/ca.crt",
        "/etc/overlay/token/token-keys.json",
        "/etc/overlay/token/peer",
        "/run/overlay/overlay.sock",
    ];
    assert_eq!(paths(&pod), want.map(PathBuf::from));

    let listen = "127.0.0.1:1".parse().unwrap();
    let admin = "127.0.0.1:2".parse().unwrap();
    let at = Layout::local(Path::new("/r/prod.mesh-0"), Path::new("/r/trust"), listen, admin);
    let local = daemon_config(&node, &at);
    assert_eq!((local.overlay.listen, local.observability.metrics), (listen, admin));
    let want = [
        "/r/trust/tls.crt",
        "/r/trust/tls.key",
        "/r/trust/ca.crt",
        "/r/trust/token-keys.json",
        "/r/trust/peer",
        "/r/prod.mesh-0/overlay.sock",
    ];
    assert_eq!(paths(&local), want.map(PathBuf::from));
}

#[test]
fn effective_limits_include_defaults() {
    let got = effective(&node(|spec| spec.limits.inflight = 16), Some("image:1".into()));
    assert_eq!((got.image.as_deref(), got.key_exchange), (Some("image:1"), KeyExchange::RequireHybrid));
    let thresholds = [got.shed_at_percent, got.unready_at_percent, got.recover_at_percent];
    assert_eq!(thresholds, [80, 90, 60].map(Some));
    assert_eq!(effective(&node(|spec| spec.gossip.fanout = 5), None).fanout, Some(4));
    let l = got.limits;
    assert_eq!(
        (l.inflight, l.per_peer_inflight, l.requests_per_second, l.per_peer_requests_per_second),
        (16, 16, 500, 200)
    );
    assert_eq!((l.max_sessions, l.max_handshakes_in_flight, l.memory_bytes), (1_024, 64, 128 << 20));
    assert_eq!((l.lane_depth_frames, l.burst_frames, l.dedupe_entries), (256, 2_048, 65_536));
}

#[test]
fn a_growing_ring_names_its_newcomers_and_stays_connected_without_them() {
    let node = node(|spec| {
        spec.replicas = 5;
        spec.gossip.fanout = 2;
    });
    let id: SpiffeId = "spiffe://e/ns/a/overlaynode/mesh".parse().unwrap();
    let files = peers_configs(&node, Some(3), &id, |_| id.clone(), |_| "a:1".to_owned());
    let newcomers: Vec<String> = files.iter().map(|file| file.newcomers.join(" ")).collect();
    assert_eq!(newcomers, ["mesh-4", "mesh-3 mesh-4", "mesh-3", "mesh-3", "mesh-4"]);
    let peers_of_second: Vec<&str> = files[1].peers.iter().map(|peer| peer.name.as_str()).collect();
    assert_eq!(peers_of_second, ["mesh-0", "mesh-2", "mesh-3", "mesh-4"]);
}
