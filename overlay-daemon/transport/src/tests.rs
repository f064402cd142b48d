//! TLS handshakes over loopback.

use std::sync::Arc;
use std::time::Duration;

use overlay_protocol::config::KeyExchange;
use overlay_protocol::status::Reason;
use rcgen::ExtendedKeyUsagePurpose;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, HandshakeKind, SignatureScheme, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::credentials::{ALPN, KeyExchangeGroup, Keys};
use crate::system::clock::Clock;
use crate::testing::{CONFIG, DAEMON, LeafOptions, TestCa, client, keys};

async fn listener(config: TransportConfig) -> TlsListener {
    let address = "127.0.0.1:0".parse().unwrap();
    TlsListener::bind(address, config, DescriptorLimit::new(1_024), Clock::start()).await.unwrap()
}

/// A client that accepts any server and presents any certificate.
fn custom_client(
    leaf: Option<(String, String)>,
    versions: &[&'static SupportedProtocolVersion],
    alpn: &[&[u8]],
) -> Arc<ClientConfig> {
    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject;
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(versions)
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyServer));
    let mut config = match leaf {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => builder
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()],
                PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
            )
            .unwrap(),
    };
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    Arc::new(config)
}

#[derive(Debug)]
struct AcceptAnyServer;

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }
    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }
    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        aws_lc_rs::default_provider().signature_verification_algorithms.supported_schemes()
    }
}

/// The result at the server (the client's identity, the key exchange and the kind of handshake) and at
/// the client.
type Outcome = (Result<(String, KeyExchangeGroup, Option<HandshakeKind>), HandshakeError>, Result<(), String>);

/// Connects and transfers one byte to the client.
async fn connect(server: &Keys, client: &Arc<ClientConfig>) -> Outcome {
    let mut listener = listener(CONFIG).await;
    let address = listener.local_addr().unwrap();
    let accept = async {
        let mut accepted = listener.accept().await.unwrap().handshake(&server.current()).await?;
        accepted.stream.write_all(b"x").await.unwrap();
        accepted.stream.flush().await.unwrap();
        let kind = match &accepted.stream {
            Stream::Tls(stream) => stream.handshake_kind(),
            Stream::Quic(_) => None,
        };
        Ok((accepted.peer.to_string(), accepted.group, kind))
    };
    let dial = async {
        let tcp = TcpStream::connect(address).await.unwrap();
        let name = ServerName::try_from("overlay.invalid").unwrap();
        let text = |error: std::io::Error| error.to_string();
        let mut stream = tokio_rustls::TlsConnector::from(Arc::clone(client)).connect(name, tcp).await.map_err(text)?;
        stream.read_u8().await.map(|_| ()).map_err(text)
    };
    tokio::join!(accept, dial)
}

/// I-11, G-10: what each pair of policies agrees on.
#[tokio::test]
async fn key_exchange_follows_the_policies() {
    use KeyExchange::{Classical, PreferHybrid, RequireHybrid};
    let ca = TestCa::new();
    let hybrid = Some(KeyExchangeGroup::Hybrid);
    let classical = Some(KeyExchangeGroup::Classical);
    for (server, dialer, expected) in [
        (RequireHybrid, RequireHybrid, hybrid),
        (RequireHybrid, PreferHybrid, hybrid),
        (RequireHybrid, Classical, None),
        (PreferHybrid, RequireHybrid, hybrid),
        (PreferHybrid, PreferHybrid, hybrid),
        (PreferHybrid, Classical, classical),
        (Classical, RequireHybrid, None),
        (Classical, PreferHybrid, classical),
        (Classical, Classical, classical),
    ] {
        let case = format!("{server:?} accepts {dialer:?}");
        match (connect(&keys(&ca, server), &client(&ca, dialer)).await, expected) {
            ((Ok((peer, group, _)), Ok(())), Some(expected)) => {
                assert_eq!((peer.as_str(), group), (DAEMON, expected), "{case}")
            }
            ((Err(error), Err(client_error)), None) => {
                assert_eq!(error.reason(), Some(Reason::Tls), "{case}: {error}");
                assert!(client_error.contains("HandshakeFailure"), "{case}: {client_error}");
            }
            (outcome, _) => panic!("{case}: {outcome:?}"),
        }
    }
}

/// Each client has one thing wrong. It is counted with the reason `tls`, and gets an alert if TLS has one.
#[tokio::test]
async fn invalid_clients_are_rejected() {
    let ca = TestCa::new();
    let foreign = TestCa::new();
    let server = keys(&ca, KeyExchange::RequireHybrid);
    let tls13 = &[&rustls::version::TLS13];
    let tls12 = &[&rustls::version::TLS12];
    let oap1: &[&[u8]] = &[ALPN];
    let leaf = |options| Some(ca.issue(options));
    let good = || leaf(LeafOptions::default());
    let server_only = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let twice = [DAEMON, "spiffe://overlay.local/ns/a/overlaynode/other"];
    let table = [
        ("TLS 1.2", custom_client(good(), tls12, oap1), "ProtocolVersion"),
        ("no client certificate", custom_client(None, tls13, oap1), "CertificateRequired"),
        ("another CA's", custom_client(Some(foreign.issue(LeafOptions::default())), tls13, oap1), "DecryptError"),
        (
            "expired",
            custom_client(leaf(LeafOptions { until_year: 2020, ..Default::default() }), tls13, oap1),
            "CertificateExpired",
        ),
        (
            "not for clients",
            custom_client(leaf(LeafOptions { usages: server_only, ..Default::default() }), tls13, oap1),
            "",
        ),
        ("no identity", custom_client(leaf(LeafOptions { uris: &[], ..Default::default() }), tls13, oap1), ""),
        ("two identities", custom_client(leaf(LeafOptions { uris: &twice, ..Default::default() }), tls13, oap1), ""),
        ("no ALPN", custom_client(good(), tls13, &[]), ""),
        ("another ALPN", custom_client(good(), tls13, &[b"h2"]), ""),
    ];
    for (case, client, alert) in table {
        let (accepted, client_error) = connect(&server, &client).await;
        let error = accepted.expect_err(case);
        assert_eq!(error.reason(), Some(Reason::Tls), "{case}: {error}");
        let client_error = client_error.expect_err(case);
        assert!(client_error.contains(alert), "{case}: {client_error}");
    }
    let (accepted, client_error) = connect(&server, &custom_client(good(), tls13, oap1)).await;
    assert!(
        accepted.is_ok() && client_error.is_ok(),
        "the same client, with nothing wrong: {accepted:?} {client_error:?}"
    );
}

#[tokio::test]
async fn a_server_of_another_ca_is_rejected() {
    let ca = TestCa::new();
    let foreign = TestCa::new();
    let server = keys(&foreign, KeyExchange::RequireHybrid);
    let (accepted, client_error) = connect(&server, &client(&ca, KeyExchange::RequireHybrid)).await;
    assert_eq!(accepted.unwrap_err().reason(), Some(Reason::Tls));
    assert!(client_error.unwrap_err().contains("BadSignature"));
}

#[tokio::test]
async fn sessions_are_never_resumed() {
    let ca = TestCa::new();
    let server = keys(&ca, KeyExchange::RequireHybrid);
    let client = custom_client(Some(ca.issue(LeafOptions::default())), &[&rustls::version::TLS13], &[ALPN]);
    for _ in 0..2 {
        let (accepted, _) = connect(&server, &client).await;
        assert_ne!(accepted.unwrap().2, Some(HandshakeKind::Resumed));
    }
    assert_eq!(server.current().server().send_tls13_tickets, 0);
}

#[tokio::test]
async fn a_failed_dial_names_the_address() {
    let ca = TestCa::new();
    let server = keys(&ca, KeyExchange::RequireHybrid);
    let clock = Clock::start();
    let tls = client(&ca, KeyExchange::RequireHybrid);
    let mut listener = listener(CONFIG).await;
    let address = listener.local_addr().unwrap().to_string();
    let accept = async { listener.accept().await.unwrap().handshake(&server.current()).await };
    let (accepted, dialed) = tokio::join!(accept, dial(&address, &tls, &CONFIG, clock));
    let accepted = accepted.unwrap();
    let dialed = dialed.unwrap();
    assert_eq!((accepted.peer.as_str(), dialed.peer.as_str()), (DAEMON, DAEMON));
    assert_eq!((accepted.group, dialed.group), (KeyExchangeGroup::Hybrid, KeyExchangeGroup::Hybrid));
    assert_eq!(dialed.peer_not_after_ms / 1_000, 13_569_465_600, "the leaf's end, 2400-01-01");
    drop(listener);
    let error = dial(&address, &tls, &CONFIG, clock).await.unwrap_err();
    assert!(error.to_string().starts_with(&format!("cannot connect to {address}: ")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn silent_connections_are_closed_at_the_deadline() {
    let server = keys(&TestCa::new(), KeyExchange::RequireHybrid);
    let mut listener = listener(CONFIG).await;
    for sent in [&b""[..], &[0x16, 3, 1, 0, 0x80, 1][..]] {
        let mut silent = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        silent.write_all(sent).await.unwrap();
        let accepted = listener.accept().await.unwrap();
        assert_eq!(listener.pending().len(), 1);
        let keys = server.current();
        let handshake = accepted.handshake(&keys);
        // The memory of a silent connection.
        assert!(size_of_val(&handshake) <= 1_024, "{}", size_of_val(&handshake));
        let error = handshake.await.unwrap_err();
        assert!(matches!(error, HandshakeError::Timeout), "{error}");
        assert_eq!((error.reason(), listener.pending().len()), (Some(Reason::Timeout), 0));
        assert_eq!(silent.read(&mut [0; 1]).await.unwrap_or(0), 0, "closed");
    }
}

#[tokio::test]
async fn only_rejected_handshakes_are_counted() {
    let server = keys(&TestCa::new(), KeyExchange::RequireHybrid);
    let mut listener = listener(CONFIG).await;
    for (sent, expected) in [(&b"GET / HTTP/1.1\r\n\r\n"[..], Some(Reason::Tls)), (&b""[..], None)] {
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(sent).await.unwrap();
        client.shutdown().await.unwrap();
        let error = listener.accept().await.unwrap().handshake(&server.current()).await.unwrap_err();
        assert_eq!(error.reason(), expected, "{error}");
    }
}

/// S3: a connection without a descriptor is closed at once. This does not count as a failure of the
/// system, and the next one is accepted as soon as a descriptor is free.
#[tokio::test]
async fn s3_connections_without_a_descriptor_are_closed() {
    let descriptors = DescriptorLimit::new(2);
    let held = descriptors.try_acquire().unwrap();
    let mut listener =
        TlsListener::bind("127.0.0.1:0".parse().unwrap(), CONFIG, descriptors, Clock::start()).await.unwrap();
    let address = listener.local_addr().unwrap();
    for _ in 0..100 {
        let mut client = TcpStream::connect(address).await.unwrap();
        let error = listener.accept().await.err().expect("no descriptor");
        assert!(matches!(error, AcceptError::NoDescriptor) && !error.is_exhaustion());
        assert_eq!(client.read(&mut [0; 1]).await.unwrap_or(0), 0, "closed");
    }
    drop(held);
    let _client = TcpStream::connect(address).await.unwrap();
    assert!(listener.accept().await.is_ok());
}

/// T7: when too many handshakes are waiting, the next ones are rejected at once.
#[tokio::test]
async fn t7_waiting_handshakes_are_limited() {
    let ca = TestCa::new();
    let server = keys(&ca, KeyExchange::RequireHybrid);
    let config = TransportConfig { handshake_timeout: Duration::from_secs(600), max_handshakes: 1, ..CONFIG };
    let mut listener = listener(config).await;
    let address = listener.local_addr().unwrap();
    let name = ServerName::try_from("overlay.invalid").unwrap();
    let mut tls = rustls::ClientConnection::new(client(&ca, KeyExchange::RequireHybrid), name).unwrap();
    let mut hello = Vec::new();
    tls.write_tls(&mut hello).unwrap();
    let mut clients = Vec::new();
    let mut handshakes = tokio::task::JoinSet::new();
    let key_set = server.current();
    for _ in 0..20 {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(&hello).await.unwrap(); // and nothing more
        clients.push(client);
        let accepted = listener.accept().await.unwrap();
        let keys = Arc::clone(&key_set);
        handshakes.spawn(async move { accepted.handshake(&keys).await });
    }
    for _ in 0..3 {
        let error = handshakes.join_next().await.unwrap().unwrap().unwrap_err();
        assert!(matches!(error, HandshakeError::Overloaded) && error.reason() == Some(Reason::Overflow), "{error}");
    }
    assert_eq!(handshakes.len(), 17, "one running, sixteen waiting");
}

/// TLS and HELLO together may take longer than the timeout, as they do on a long link.
#[tokio::test]
async fn a_slow_handshake_leaves_a_dialer_the_whole_timeout_for_hello() {
    let ca = TestCa::new();
    let server = keys(&ca, KeyExchange::RequireHybrid).current();
    let config = TransportConfig { handshake_timeout: Duration::from_secs(600), ..CONFIG };
    let mut listener = listener(config).await;
    let address = listener.local_addr().unwrap().to_string();
    let clock = Clock::start();
    let accept = async {
        let incoming = listener.accept().await.unwrap();
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(500)).await;
        tokio::time::resume();
        incoming.handshake(&server).await.unwrap()
    };
    let tls = client(&ca, KeyExchange::RequireHybrid);
    let (_accepted, dialed) = tokio::join!(accept, dial(&address, &tls, &config, clock));
    assert!(dialed.unwrap().handshake_deadline > clock.deadline(Duration::from_secs(500)));
}
