//! S1 to S4: sessions and connections that take resources and give nothing back.

use std::io::Read;
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use overlay_protocol::config::{DaemonConfig, Profile};
use overlay_protocol::control::Operation;
use overlay_protocol::frame::Flags;
use overlay_protocol::record::{Publish, Record};
use overlay_tests::daemon::Daemon;
use overlay_tests::oap::{LocalClient, TlsClient, hello, request};
use overlay_tests::tls_options::{TlsOptions, connect};
use overlay_tests::wait::{self, Poll, now};
use overlay_tests::{http, on_both_profiles};
use rustix::net::sockopt::set_socket_recv_buffer_size;

use super::honest_client::HonestClient;
use super::soak::scale;
use super::target::{CLIENT, TIMEOUT_MS, Target, allowed};

on_both_profiles!(
    #[ignore = "loads the machine: tests/run attacks"]
    s1_slow_readers_are_closed_and_others_get_every_message,
    #[ignore = "loads the machine: tests/run attacks"]
    s2_half_closed_and_silent_sessions_release_their_descriptors,
    #[ignore = "loads the machine: tests/run attacks"]
    s3_a_daemon_without_descriptors_stays_alive_and_recovers,
    #[ignore = "loads the machine: tests/run attacks"]
    s4_short_connections_leave_nothing_behind,
);

/// Topic of large messages in S1.
const BULK: &str = "bulk";
/// Topic of small messages in S1: one for every tenth large one.
const NEWS: &str = "news";
const NEWS_INTERVAL: usize = 10;

fn allow_thousands_of_sessions(config: &mut DaemonConfig) {
    config.overlay.max_sessions = 20_000;
    config.overlay.memory_bytes = 1 << 30;
    config.overlay.rps = 1_000_000;
}

/// Opens a TLS session that subscribes to `topic` on stream 3.
fn subscribe(daemon: &Daemon, options: &TlsOptions, topic: &str) -> Result<TlsClient> {
    let mut client = options.connect(daemon.address)?;
    // A small buffer is soon full if the client does not read.
    set_socket_recv_buffer_size(&client.stream.sock, 16 * 1024)?;
    client.hello()?;
    let code = client.start(3, &Operation::subscribe(vec![topic.parse()?]), daemon.token(CLIENT)?)?;
    ensure!(code == 200, "the subscription got {code}");
    Ok(client)
}

/// Reads messages until an empty one, and returns their number. Also counts them in `received`.
fn read_all(mut client: TlsClient, received: &Arc<AtomicUsize>) -> JoinHandle<Result<usize>> {
    let received = Arc::clone(received);
    thread::spawn(move || {
        let mut messages = 0;
        loop {
            let frame = client.receive()?.context("the daemon closed a healthy subscriber")?;
            match Record::decode(frame.payload).context("not a record")? {
                Record::Message { payload, .. } if payload.is_empty() => return Ok(messages),
                Record::Message { .. } => {
                    messages += 1;
                    received.fetch_add(1, Ordering::Relaxed);
                }
                other => bail!("a healthy subscriber received {other:?}"),
            }
        }
    })
}

/// S1, I-2, I-5: subscribers that read nothing, or a byte now and then, are closed by the write timeout.
/// Subscribers of the same topic and of others get every message.
fn s1_slow_readers_are_closed_and_others_get_every_message(profile: Profile) -> Result<()> {
    let slow = scale(3, 100);
    let messages = 120;
    let healthy = [(BULK, 9, messages), (NEWS, scale(3, 891), messages / NEWS_INTERVAL)];
    let target = Target::start(profile, |config| {
        config.overlay.write_timeout_ms = TIMEOUT_MS;
        config.gossip.lane_depth_frames = 4_096;
        allow_thousands_of_sessions(config);
    })?;
    let honest = HonestClient::start(&target)?;
    let options = target.tls_options(CLIENT)?;
    let timeouts = target.rejected("timeout")?;
    let mut stopped = Vec::new();
    let mut trickling = Vec::new();
    for n in 0..slow {
        if n % 2 == 0 { &mut stopped } else { &mut trickling }.push(subscribe(&target, &options, BULK)?);
    }
    let received: [Arc<AtomicUsize>; 2] = Default::default();
    let mut readers = Vec::new();
    for ((topic, count, expected), received) in healthy.iter().zip(&received) {
        for _ in 0..*count {
            readers.push((*expected, read_all(subscribe(&target, &options, topic)?, received)));
        }
    }

    let mut publisher = LocalClient::local(&target.socket())?;
    for (stream, topic) in [(3, BULK), (5, NEWS)] {
        ensure!(publisher.start(stream, &Operation::publish(topic.parse()?), target.local_token()?)? == 200);
    }
    let mut publish = |stream: u64, bytes: usize| -> Result<()> {
        let message = Publish::message(Bytes::from(vec![7; bytes])).encode();
        publisher.send(&request(stream, Flags::default(), message))?;
        let code = publisher.receive_code()?;
        ensure!(code == 200, "a message got {code}");
        Ok(())
    };
    for n in 1..=messages {
        publish(3, 60_000)?;
        if n % NEWS_INTERVAL == 0 {
            publish(5, 256)?;
        }
        // No faster than the healthy subscribers read, so that their queues stay short.
        wait::until_true("the healthy subscribers to receive the message", || {
            let has_all =
                |index: usize, sent: usize| received[index].load(Ordering::Relaxed) >= sent * healthy[index].1;
            Ok(has_all(0, n) && has_all(1, n / NEWS_INTERVAL))
        })?;
        for client in &mut trickling {
            // A byte of the socket, below TLS.
            let _ = client.stream.sock.read(&mut [0]);
        }
        // Spread a thousand deliveries over time: the latency of a soak is about slow readers.
        honest.while_answered(scale(0, 200) as u64, || Ok(()))?;
    }
    wait::until("the slow subscribers to be closed", || {
        for client in &mut trickling {
            client.stream.sock.set_nonblocking(true)?;
            let _ = client.stream.sock.read(&mut [0]);
        }
        let closed = target.rejected("timeout")? - timeouts;
        Ok(if closed == slow as f64 { Poll::Ready(()) } else { Poll::Pending(format!("{closed} were closed")) })
    })?;
    // The honest client, the publisher and the healthy subscribers are left.
    target.wait_for_connections(2 + readers.len())?;
    for stream in [3, 5] {
        publish(stream, 0)?;
    }
    for (expected, reader) in readers {
        let received = reader.join().map_err(|_| anyhow!("a reader panicked"))??;
        ensure!(received == expected, "a healthy subscriber received {received} of {expected} messages");
    }
    drop(stopped);
    target.finish("s1", honest)
}

/// S2, I-2: sessions whose client closed its half, or says nothing after the handshake, HELLO or START,
/// release their descriptors.
fn s2_half_closed_and_silent_sessions_release_their_descriptors(profile: Profile) -> Result<()> {
    let target = Target::start(profile, |config| {
        config.overlay.idle_timeout_ms = TIMEOUT_MS;
        config.overlay.handshake_timeout_ms = TIMEOUT_MS;
        allow_thousands_of_sessions(config);
    })?;
    let honest = HonestClient::start(&target)?;
    let options = target.tls_options(CLIENT)?;
    let mut clients = Vec::new();
    for _ in 0..scale(20, 500) {
        let half_closed = subscribe(&target, &options, "honest")?;
        half_closed.stream.sock.shutdown(Shutdown::Write)?;
        let mut without_hello = options.connect(target.address)?;
        without_hello.stream.conn.complete_io(&mut without_hello.stream.sock)?;
        let (silent, _) = options.open_session(target.address)?;
        clients.extend([half_closed, without_hello, silent, subscribe(&target, &options, "nothing")?]);
    }
    target.wait_for_connections(1)?;
    target.finish("s2", honest)
}

/// S3, I-6: when connections have used up their descriptors, the daemon turns unready and its admin server
/// still answers. When the process has none left at all (EMFILE), accepting does not spin. Sessions that
/// exist go on, and the daemon recovers.
fn s3_a_daemon_without_descriptors_stays_alive_and_recovers(profile: Profile) -> Result<()> {
    const OPEN_FILES: u64 = 128;
    let target = Target::start_limited(profile, &[&format!("--nofile={OPEN_FILES}:{OPEN_FILES}")], |_| {})?;
    let honest = HonestClient::start(&target)?;
    let log_lines = target.process.log().lines().count();
    let errors = || target.metric("overlay_accept_errors_total");
    let errors_before = errors()?;
    let start = now();
    let is_alive = || -> Result<()> {
        ensure!(http::get(target.admin, "/healthz")?.status == 200, "/healthz");
        Ok(())
    };
    let mut connections = Vec::new();
    wait::until_true("the daemon to be unready", || {
        for _ in 0..OPEN_FILES {
            // Once the queue of the listener is full, the system accepts no more.
            connections.extend(TcpStream::connect_timeout(&target.address, Duration::from_millis(5)));
        }
        is_alive()?;
        Ok(!target.is_ready())
    })?;
    honest.while_answered(100, is_alive)?;
    drop(connections);
    wait::until_true("the daemon to be ready again", || Ok(target.is_ready()))?;
    target.wait_for_connections(1)?;

    let errors_with_admin = errors()?;
    wait::until_true("accepting to fail with EMFILE", || {
        target.process.limit_open_files(target.process.open_files()?)?;
        let connections = (0..20).map(|_| TcpStream::connect(target.address)).collect::<Result<Vec<_>, _>>()?;
        // The admin server cannot accept either: only the honest client shows that time passes.
        honest.while_answered(100, || Ok(()))?;
        target.process.limit_open_files(OPEN_FILES)?;
        drop(connections);
        Ok(errors()? > errors_with_admin)
    })?;
    let errors = errors()? - errors_before;
    let elapsed = start.elapsed();
    ensure!(errors <= allowed(100.0, 100.0, elapsed), "{errors} accept errors in {elapsed:?}");
    let log_lines = target.process.log().lines().count() - log_lines;
    ensure!(log_lines < 100, "the log grew by {log_lines} lines:\n{}", target.process.log_tail());
    wait::until_true("the daemon to be ready again", || Ok(target.is_ready()))?;
    target.tls_options(CLIENT)?.open_session(target.address).context("an honest handshake afterwards")?;
    target.finish("s3", honest)
}

/// S4: connections that are closed at any stage leave no descriptor, session or series behind.
fn s4_short_connections_leave_nothing_behind(profile: Profile) -> Result<()> {
    let rounds = scale(3, 24);
    let connections = scale(1_000, 75_000);
    let handshakes = scale(100, 4_200);
    let target = Target::start(profile, |_| {})?;
    let honest = HonestClient::start(&target)?;
    let options = target.tls_options(CLIENT)?;
    let config = Arc::new(options.config()?);
    let client_hello = options.client_hello()?;
    let series = target.series_count()?;
    for _ in 0..rounds {
        for n in 0..connections {
            let mut stream = TcpStream::connect(target.address)?;
            if n % 2 == 0 {
                std::io::Write::write_all(&mut stream, &client_hello[..n % client_hello.len()])?;
            }
        }
        for n in 0..handshakes {
            let mut client = connect(Arc::clone(&config), target.address)?;
            match n % 3 {
                0 => drop(client.hello()?),
                // Closed before the answer.
                1 => client.send(&hello())?,
                _ => drop(client.stream.conn.complete_io(&mut client.stream.sock)?),
            }
            drop(LocalClient::local(&target.socket())?);
        }
        target.wait_for_connections(1)?;
    }
    wait::until_true("every session but the honest client's to be closed", || {
        Ok(target.metric("session_open_total")? == target.metric("session_close_total")? + 1.0)
    })?;
    ensure!(target.metric("overlay_sessions_active")? == 1.0);
    ensure!(target.series_count()? == series, "{} series, {series} before", target.series_count()?);
    target.finish("s4", honest)
}
