use super::*;

const ONION: &str = "bbcmkwiazzvvvzqasb2i3nzlmxtj6ydzzmqzhzgj5kszhd42ee4dcyad.onion";

/// Only Tor reaches an onion service, and its address must be valid. Tor reaches other addresses too.
#[test]
fn an_onion_service_needs_tor() {
    let with =
        |address: &str, transport: &str| PEERS.replacen("\"[::1]:9501\"", &format!("\"{address}\"\n{transport}"), 1);
    let tor = "transport = \"Tor\"";
    let service = format!("{ONION}:9500");
    let subdomain = format!("a.b.{ONION}:9500");
    for address in [service.as_str(), &subdomain, "h.example:9500", "192.0.2.1:9500", "[::1]:9501"] {
        let read = parse_peers(&with(address, tor)).unwrap();
        assert_eq!((read.peers[0].transport, read.peers[1].transport), (Transport::Tcp, Transport::Tor));
        assert_eq!(read.peers[1].address, address);
        assert_eq!(parse_peers(&read.to_toml().unwrap()).unwrap(), read);
    }
    assert!(
        !parse_peers(PEERS).unwrap().to_toml().unwrap().contains("transport"),
        "the hash of such a file must not change"
    );

    let only = format!("must be Tor: no other transport reaches {service}");
    let whole = "must be an onion service of version 3: 56 characters of a-z and 2-7, the last a d, and .onion";
    let bad = format!("line 10: peer[1].address: {whole}");
    for (text, want) in [
        (with(&service, ""), format!("line 8: peer[1].transport: {only}")),
        (with(&service, "transport = \"TCP\""), format!("line 11: peer[1].transport: {only}")),
        (with("facebookcorewwwi.onion:9500", tor), bad.clone()),
        (with(&service.replacen("d.onion", "e.onion", 1), tor), bad.clone()),
        (with(&service.to_uppercase(), tor), bad.clone()),
        (with(&service.replacen('b', "1", 1), tor), bad.clone()),
        (with(".onion:1", tor), bad.clone()),
        (
            with(&service, "transport = \"tor\""),
            "line 11: peer[1].transport: must be TCP or QUIC or Tor, is \"tor\"".to_owned(),
        ),
    ] {
        assert_eq!(report(parse_peers(&text)), [want], "{text}");
    }
    assert_eq!(report(parse_peers(&with("short.onion:1", ""))).len(), 2, "both errors are reported");
}

/// Tor has longer timeouts. All other transports and the Unix socket share theirs.
#[test]
fn timeouts_depend_on_the_transport() {
    let config = parse_daemon(C6).unwrap();
    let idle = [Some(Transport::Tcp), None, Some(Transport::Tor)].map(|transport| config.idle_timeout_ms(transport));
    assert_eq!(idle, [15_000, 15_000, 30_000]);
    let tor = &config.tor;
    let tcp = &config.overlay;
    assert!(tor.handshake_timeout_ms > tcp.handshake_timeout_ms && tor.read_timeout_ms > tcp.read_timeout_ms);
    assert!(tor.write_timeout_ms > tcp.write_timeout_ms);
    let read =
        [Transport::Tcp, Transport::Quic, Transport::Tor].map(|transport| config.read_timeout_ms(Some(transport)));
    assert_eq!(read, [5_000, 5_000, 15_000]);
    assert!(
        tor.idle_timeout_ms / 3 < tcp.idle_timeout_ms,
        "a ping comes before the idle timeout of an acceptor on TCP"
    );
}

/// TCP is the default. QUIC requires that the other file has a hybrid key exchange.
#[test]
fn a_peer_over_quic_needs_the_hybrid_key_exchange() {
    let text = format!("{PEERS}transport = \"QUIC\"\n");
    let read = parse_peers(&text).unwrap();
    assert_eq!(read.peers.iter().map(|peer| peer.transport).collect::<Vec<_>>(), [Transport::Tcp, Transport::Quic]);
    assert_eq!(parse_peers(&read.to_toml().unwrap()).unwrap(), read);
    let mut beside = parse_daemon(C6).unwrap();
    assert_eq!(parse_peers_for(&text, Some(&beside)).unwrap(), read);
    beside.tls.key_exchange = KeyExchange::PreferHybrid;
    assert!(parse_peers_for(PEERS, Some(&beside)).is_ok());
    let refused = report(parse_peers_for(&text, Some(&beside)));
    assert!(
        refused.len() == 1
            && refused[0]
                .starts_with("line 12: peer[1].transport: must not be QUIC unless tls.key_exchange is RequireHybrid: "),
        "{refused:?}"
    );
    let wrong = report(parse_peers(&text.replace("QUIC", "quic")));
    assert_eq!(wrong, ["line 12: peer[1].transport: must be TCP or QUIC or Tor, is \"quic\""]);
}
