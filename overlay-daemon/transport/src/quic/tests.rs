//! Handshakes over loopback. `tests/processes/attacks` has hostile clients.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use overlay_protocol::config::KeyExchange;
use overlay_protocol::quic_window::Borrower;
use overlay_protocol::status::Reason;
use overlay_protocol::transport::Transport;
use quinn::crypto::rustls::QuicClientConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep_until};

use super::*;
use crate::credentials::{KeyExchangeGroup, KeySet, QuicKeys};
use crate::system::clock::Clock;
use crate::testing::{CONFIG, DAEMON, TestCa, keys};
use crate::{DialError, HandshakeError, TransportConfig, WindowMemory};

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

#[tokio::test]
async fn a_dial_after_an_unanswered_one_has_a_new_port_and_sessions_go_on() {
    let keys = keys(&TestCa::new(), KeyExchange::RequireHybrid).current();
    let config = TransportConfig { handshake_timeout: Duration::from_secs(60), ..CONFIG };
    let clock = Clock::start();
    let mut listener = QuicListener::bind("127.0.0.1:0".parse().unwrap(), keys.quic().unwrap(), config, clock).unwrap();
    let endpoints = QuicEndpoints::default();
    let dial = async |address: SocketAddr| {
        let mut dialed = dial_quic(&address.to_string(), client_keys(&keys), &config, clock, &endpoints).await.unwrap();
        dialed.stream.write_u8(0).await.unwrap();
        dialed.stream
    };
    let address = listener.local_addr().unwrap();
    let accept = async { listener.accept().await.unwrap().handshake(&keys).await.unwrap().stream };
    let (mut dialed, mut accepted) = tokio::join!(dial(address), accept);

    let mut ports = Vec::new();
    for _ in 0..2 {
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        tokio::select! {
            _ = dial(silent.local_addr().unwrap()) => panic!("nobody has answered"),
            sender = silent.peek_sender() => ports.push(sender.unwrap().port()),
        }
    }
    assert_ne!(ports[0], ports[1]);
    assert_eq!(endpoints.sockets(), 2, "the first of them shares the session's socket");
    dialed.write_u8(7).await.unwrap();
    assert_eq!(accepted.read_u16().await.unwrap(), 7);
}

#[tokio::test(start_paused = true)]
async fn the_sockets_of_failed_dials_are_closed() {
    let keys = keys(&TestCa::new(), KeyExchange::RequireHybrid).current();
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let endpoints = QuicEndpoints::default();
    for _ in 0..20 {
        dial_quic(&address, client_keys(&keys), &CONFIG, Clock::start(), &endpoints).await.unwrap_err();
    }
    assert!(endpoints.sockets() <= 3, "{}", endpoints.sockets());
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

/// Carries datagrams between one client and `server`, with a round trip of 250 ms.
async fn long_link(socket: UdpSocket, server: SocketAddr) {
    let mut client = server;
    let mut queue: VecDeque<(Instant, SocketAddr, Vec<u8>)> = VecDeque::new();
    let mut buffer = vec![0; 65_536];
    loop {
        let due_at = queue.front().map_or_else(Instant::now, |(at, ..)| *at);
        tokio::select! {
            biased;
            Ok((length, from)) = socket.recv_from(&mut buffer) => {
                if from != server {
                    client = from;
                }
                let to = if from == server { client } else { server };
                queue.push_back((Instant::now() + Duration::from_millis(125), to, buffer[..length].to_vec()));
            }
            () = sleep_until(due_at), if !queue.is_empty() => {
                let (_, to, datagram) = queue.pop_front().unwrap();
                socket.send_to(&datagram, to).await.unwrap();
            }
        }
    }
}

/// Sends 2 MiB, and returns the most bytes that were written and not yet read.
async fn peak_in_flight(from: &mut crate::Stream, to: &mut crate::Stream) -> u64 {
    const TOTAL: usize = 2 << 20;
    let bytes = vec![7; TOTAL];
    let mut buffer = vec![0; 65_536];
    let mut written = 0;
    let mut read = 0;
    let mut peak = 0;
    while read < TOTAL {
        tokio::select! {
            count = from.write(&bytes[written..]), if written < TOTAL => written += count.unwrap(),
            count = to.read(&mut buffer) => read += count.unwrap(),
        }
        peak = peak.max(written - read);
    }
    peak as u64
}

#[tokio::test(start_paused = true)]
async fn windows_grow_on_a_long_link_if_memory_is_spare() {
    let keys = keys(&TestCa::new(), KeyExchange::RequireHybrid);
    let current = keys.current();
    let config = TransportConfig { handshake_timeout: Duration::from_secs(600), ..CONFIG };
    let mut listener = listener(&keys, config);
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(long_link(socket, listener.local_addr().unwrap()));
    let endpoints = QuicEndpoints::default();
    let dial = async {
        let mut dialed = dial_quic(&address, client_keys(&current), &config, Clock::start(), &endpoints).await.unwrap();
        dialed.stream.write_u8(0).await.unwrap();
        dialed.stream
    };
    let accept = async { listener.accept().await.unwrap().handshake(&current).await.unwrap().stream };
    let (mut client, mut daemon) = tokio::join!(dial, accept);
    let memory = WindowMemory::default();
    daemon.borrow_from(&memory, Borrower::Peer);
    daemon.read_u8().await.unwrap();

    for (spare, expected) in [(0, 1..=QUIC_WINDOW_BYTES), (8 << 20, 3 * QUIC_WINDOW_BYTES..=MAX_WINDOW_BYTES)] {
        memory.resize(spare);
        let up = peak_in_flight(&mut client, &mut daemon).await;
        let down = peak_in_flight(&mut daemon, &mut client).await;
        assert!(expected.contains(&up) && expected.contains(&down), "{spare} spare: {up} up, {down} down");
    }
    drop(daemon);
    assert_eq!(memory.lock().lent(), 0);
}
