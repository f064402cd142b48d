//! Handshakes over loopback. `tests/attacks` has hostile clients.

use overlay_core::config::KeyExchange;
use overlay_core::status::Reason;
use overlay_core::transport::Transport;
use quinn::crypto::rustls::QuicClientConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::clock::Clock;
use crate::credentials::{KeyExchangeGroup, KeySet, QuicKeys};
use crate::testing::{CONFIG, DAEMON, TestCa, keys};
use crate::{DialError, HandshakeError, TransportConfig};

fn client_keys(keys: &KeySet) -> Option<&Arc<QuicClientConfig>> {
    keys.quic().map(QuicKeys::client)
}

fn listener(keys: &crate::credentials::Keys, config: TransportConfig) -> QuicListener {
    let current = keys.current();
    QuicListener::bind("127.0.0.1:0".parse().unwrap(), current.quic().unwrap(), config, Clock::start()).unwrap()
}

/// The stream is dropped right after the shutdown, and all data arrives.
#[tokio::test]
async fn data_sent_before_a_shutdown_arrives() {
    let ca = TestCa::new();
    let keys = keys(&ca, KeyExchange::RequireHybrid);
    let mut listener = listener(&keys, CONFIG);
    let address = listener.local_addr().unwrap().to_string();
    let endpoints = QuicEndpoints::default();
    let current = keys.current();
    let accept = async {
        let mut accepted = listener.accept().await.unwrap().handshake(&current).await.unwrap();
        let mut read = vec![0; 200_000];
        accepted.stream.read_exact(&mut read).await.unwrap();
        accepted.stream.write_all(&read).await.unwrap();
        accepted.stream.shutdown().await.unwrap();
        (accepted.peer.clone(), accepted.group, accepted.transport, accepted.chain.len())
    };
    let dial = async {
        let mut dialed = dial_quic(&address, client_keys(&current), &CONFIG, Clock::start(), &endpoints).await.unwrap();
        dialed.stream.write_all(&vec![7; 200_000]).await.unwrap();
        let mut read = Vec::new();
        dialed.stream.read_to_end(&mut read).await.unwrap();
        assert!(read.len() == 200_000 && read.iter().all(|byte| *byte == 7), "{} bytes", read.len());
        (dialed.peer.clone(), dialed.group, dialed.transport, dialed.chain.len())
    };
    let (accepted, dialed) = tokio::join!(accept, dial);
    let want = (DAEMON.parse().unwrap(), KeyExchangeGroup::Hybrid, Transport::Quic, 1);
    assert_eq!((&accepted, &dialed), (&want, &want));
    endpoints.close().await;
    listener.close().await;
}

#[tokio::test]
async fn other_policies_and_other_cas_are_rejected() {
    let ca = TestCa::new();
    for policy in [KeyExchange::PreferHybrid, KeyExchange::Classical] {
        let keys = keys(&ca, policy);
        assert!(keys.current().quic().is_none(), "{policy:?}");
        let error =
            dial_quic("127.0.0.1:1", client_keys(&keys.current()), &CONFIG, Clock::start(), &QuicEndpoints::default())
                .await;
        let error = error.unwrap_err();
        assert!(error.to_string().ends_with("QUIC requires tls.key_exchange = \"RequireHybrid\""), "{error}");
    }
    let ours = keys(&ca, KeyExchange::RequireHybrid);
    let theirs = keys(&TestCa::new(), KeyExchange::RequireHybrid);
    let mut listener = listener(&ours, CONFIG);
    let address = listener.local_addr().unwrap().to_string();
    let endpoints = QuicEndpoints::default();
    let ours = ours.current();
    let theirs = theirs.current();
    let accept = async { listener.accept().await.unwrap().handshake(&ours).await.unwrap_err() };
    let dial = dial_quic(&address, client_keys(&theirs), &CONFIG, Clock::start(), &endpoints);
    let (accepted, dialed) = tokio::join!(accept, dial);
    assert_eq!(accepted.reason(), Some(Reason::Tls), "{accepted}");
    assert!(matches!(&dialed, Err(DialError::Handshake { .. })), "{dialed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_failed_dial_names_the_address() {
    let keys = keys(&TestCa::new(), KeyExchange::RequireHybrid);
    let closed = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let endpoints = QuicEndpoints::default();
    let error =
        dial_quic(&closed, client_keys(&keys.current()), &CONFIG, Clock::start(), &endpoints).await.unwrap_err();
    assert!(error.to_string().contains(&closed), "{error}");
    let error =
        dial_quic("no port", client_keys(&keys.current()), &CONFIG, Clock::start(), &endpoints).await.unwrap_err();
    assert!(matches!(error, DialError::Connect { .. }), "{error}");
}

/// P-2: a client that completes its handshake and opens no stream keeps its permit only until another
/// client waits.
#[tokio::test]
async fn t1_a_client_without_a_stream_gives_way() {
    let ca = TestCa::new();
    let keys = keys(&ca, KeyExchange::RequireHybrid);
    let mut listener = listener(&keys, TransportConfig { max_handshakes: 1, ..CONFIG });
    let address = listener.local_addr().unwrap();
    let endpoints = QuicEndpoints::default();
    let current = keys.current();
    let idle_client = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let client = quinn::ClientConfig::new(current.quic().unwrap().client().clone());
    let silent = idle_client.connect_with(client, address, "overlay.invalid").unwrap();
    let dial = async {
        let silent = silent.await.unwrap();
        let mut dialed =
            dial_quic(&address.to_string(), client_keys(&current), &CONFIG, Clock::start(), &endpoints).await.unwrap();
        dialed.stream.write_all(b"hello").await.unwrap();
        (silent.closed().await, dialed)
    };
    let accept = async {
        let first = listener.accept().await.unwrap();
        let others = async { listener.accept().await.unwrap().handshake(&current).await };
        tokio::join!(first.handshake(&current), others)
    };
    let ((first, second), _kept) = tokio::join!(accept, dial);
    assert!(matches!(first, Err(HandshakeError::Evicted)) && second.is_ok(), "{first:?} {second:?}");
}
