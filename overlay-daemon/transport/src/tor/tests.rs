//! Dials through a SOCKS proxy over loopback, with real TLS. `tests/programs/tor` uses a real Tor.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use overlay_protocol::config::KeyExchange;
use overlay_protocol::status::Reason;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use super::super::{DescriptorLimit, HandshakeError, LiveConfig, Reply, TlsListener};
use super::*;
use crate::credentials::KeyExchangeGroup;
use crate::testing::{CONFIG, client, keys};
use crate::testing::{DAEMON, TestCa};

const ONION: &str = "bbcmkwiazzvvvzqasb2i3nzlmxtj6ydzzmqzhzgj5kszhd42ee4dcyad.onion:9500";

/// The socket of a proxy.
async fn proxy_socket() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Answers one SOCKS request with `reply`. Returns the user name and the requested address.
async fn serve_request(stream: &mut TcpStream, reply: u8) -> (String, String) {
    let mut hello = [0; 3];
    stream.read_exact(&mut hello).await.unwrap();
    assert_eq!(hello, [5, 1, 2], "offers user name and password only");
    stream.write_all(&[5, 2]).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 1);
    let user = text(stream).await;
    let _password = text(stream).await;
    stream.write_all(&[1, 0]).await.unwrap();
    let mut connect = [0; 4];
    stream.read_exact(&mut connect).await.unwrap();
    assert_eq!(connect, [5, 1, 0, 3], "the name is not resolved");
    let host = text(stream).await;
    let port = stream.read_u16().await.unwrap();
    stream.write_all(&[5, reply, 0, 1, 0, 0, 0, 0, 0, 0]).await.unwrap();
    (user, format!("{host}:{port}"))
}

async fn text(stream: &mut TcpStream) -> String {
    let mut bytes = vec![0; usize::from(stream.read_u8().await.unwrap())];
    stream.read_exact(&mut bytes).await.unwrap();
    String::from_utf8(bytes).unwrap()
}

async fn dialed(proxy: SocketAddr, address: &str, tls: &Arc<ClientConfig>) -> Result<Connection, DialError> {
    let proxy = proxy.to_string();
    let isolation = CircuitIsolation::new("own", "hub");
    dial_tor(address, TorRoute { proxy: &proxy, isolation: &isolation }, tls, &CONFIG, Clock::start()).await
}

/// Identities and the key exchange are those of a direct connection, and a proxy that connects to another
/// server is noticed.
#[tokio::test]
async fn tls_protects_a_session_through_a_proxy() {
    let ca = TestCa::new();
    let server = keys(&ca, KeyExchange::RequireHybrid);
    let clock = Clock::start();
    let config = LiveConfig::from(CONFIG).of(Transport::Tor);
    let mut listener =
        TlsListener::bind("127.0.0.1:0".parse().unwrap(), config, DescriptorLimit::new(1_024), clock).await.unwrap();
    let onion_forwards_to = listener.local_addr().unwrap();
    let (proxy, at) = proxy_socket().await;
    let forward = async {
        let (mut stream, _) = proxy.accept().await.unwrap();
        let asked = serve_request(&mut stream, 0).await;
        let mut onward = TcpStream::connect(onion_forwards_to).await.unwrap();
        let _ended = copy_bidirectional(&mut stream, &mut onward).await;
        asked
    };
    let sessions = async {
        let tls = client(&ca, KeyExchange::RequireHybrid);
        let accept = async { listener.accept().await.unwrap().handshake(&server.current()).await };
        let (accepted, dialed) = tokio::join!(accept, dialed(at, ONION, &tls));
        for connection in [accepted.unwrap(), dialed.unwrap()] {
            assert_eq!((connection.peer.as_str(), connection.transport), (DAEMON, Transport::Tor));
            assert_eq!(connection.group, KeyExchangeGroup::Hybrid);
        }
    };
    let (asked, ()) = tokio::join!(forward, sessions);
    assert_eq!(asked, ("hub".to_owned(), ONION.to_owned()));

    // The proxy connects to a server with a certificate from another CA.
    let foreign = keys(&TestCa::new(), KeyExchange::RequireHybrid);
    let forward = async {
        let (mut stream, _) = proxy.accept().await.unwrap();
        serve_request(&mut stream, 0).await;
        let mut onward = TcpStream::connect(onion_forwards_to).await.unwrap();
        let _ended = copy_bidirectional(&mut stream, &mut onward).await;
    };
    let sessions = async {
        let tls = client(&ca, KeyExchange::RequireHybrid);
        let accept = async { listener.accept().await.unwrap().handshake(&foreign.current()).await };
        let (accepted, dialed) = tokio::join!(accept, dialed(at, ONION, &tls));
        assert_eq!(accepted.unwrap_err().reason(), Some(Reason::Tls));
        assert!(matches!(dialed, Err(DialError::Handshake { source: HandshakeError::Tls(_), .. })), "{dialed:?}");
    };
    tokio::join!(forward, sessions);
}

/// Only errors of the proxy itself affect readiness.
#[tokio::test]
async fn errors_name_the_proxy_or_the_address() {
    let ca = TestCa::new();
    let tls = client(&ca, KeyExchange::RequireHybrid);
    let (listener, at) = proxy_socket().await;
    let health = ProxyHealth::default();
    let proxy_error = |dialed: &Result<Connection, DialError>| {
        health.handle_dial(dialed, Millis(1_000));
        health.error(Millis(2_000))
    };

    for reply in [1, 4, 5, 0xf0] {
        let (_, dialed) = tokio::join!(
            async { serve_request(&mut listener.accept().await.unwrap().0, reply).await },
            dialed(at, ONION, &tls)
        );
        assert_eq!(proxy_error(&dialed), None, "the proxy itself works");
        let error = dialed.unwrap_err().to_string();
        let want = format!("the SOCKS proxy {at} (tor.socks) cannot connect to {ONION}: {}", Reply(reply));
        assert_eq!(error, want);
    }

    let faults: [(&[u8], &str); 4] = [
        (b"", "early eof"),
        (b"HTTP/1.1 400 Bad Request", "does not speak SOCKS5"),
        (&[5, 0], "does not accept a user name and password"),
        (&[5, 0xff], "does not accept a user name and password"),
    ];
    for (sent, expected) in faults {
        let speak = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_exact(&mut [0; 3]).await.unwrap();
            stream.write_all(sent).await.unwrap();
        };
        let ((), dialed) = tokio::join!(speak, dialed(at, ONION, &tls));
        let reason = proxy_error(&dialed).expect(expected);
        assert!(reason.starts_with(&format!("cannot use the SOCKS proxy {at} (tor.socks): ")), "{reason}");
        assert!(reason.contains(expected), "{reason}");
    }

    drop(listener);
    let dialed = dialed(at, ONION, &tls).await;
    let reason = proxy_error(&dialed).expect("nobody listens there");
    assert!(reason.contains("refused"), "{reason}");
    assert_eq!(health.error(Millis(1_000 + ProxyHealth::ERROR_MS)), None, "expired");
    health.handle_dial(&Ok::<_, DialError>(()), Millis(3_000));
    assert_eq!(health.error(Millis(3_000)), None, "the proxy works again");
}

/// The proxy, or the server behind it, accepts the connection and never answers.
#[tokio::test(start_paused = true)]
async fn one_deadline_covers_proxy_and_handshake() {
    let tls = client(&TestCa::new(), KeyExchange::RequireHybrid);
    let (listener, at) = proxy_socket().await;
    for connects in [false, true] {
        let clock = Clock::start();
        let began = clock.now();
        let proxy = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            if connects {
                serve_request(&mut stream, 0).await;
            }
            // Reads until the dialer closes, and sends nothing.
            let _ended = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        };
        let (_, dialed) = tokio::join!(proxy, dialed(at, ONION, &tls));
        let timeout = match &dialed {
            Err(DialError::ProxyConnect { source: SocksError::Io(error), .. }) => error.kind() == ErrorKind::TimedOut,
            Err(DialError::Handshake { source: HandshakeError::Timeout, .. }) => connects,
            _ => false,
        };
        assert!(timeout, "{dialed:?}");
        assert!(clock.now().since(began) < 2 * u64::try_from(CONFIG.handshake_timeout.as_millis()).unwrap());
    }
}

/// RFC 7686
#[tokio::test]
async fn onion_addresses_are_never_resolved() {
    let tls = client(&TestCa::new(), KeyExchange::RequireHybrid);
    for address in [ONION, "a.ONION:1", "b.a.onion.:1"] {
        let config = TransportConfig { handshake_timeout: Duration::ZERO, ..CONFIG };
        let error = super::super::dial(address, &tls, &config, Clock::start()).await.unwrap_err();
        let want = "an onion address requires transport Tor";
        assert_eq!(error.to_string(), format!("cannot connect to {address}: {want}"));
    }
}
