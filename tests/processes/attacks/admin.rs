//! A1, A3: the admin HTTP server of a daemon under attack, and the metrics that it shows.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use overlay_protocol::config::Profile;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::{Flags, Frame};
use overlay_protocol::identity::TenantId;
use overlay_protocol::record::Publish;
use overlay_tests::oap::{LocalClient, request, start};
use overlay_tests::on_both_profiles;
use overlay_tests::{http, profile, wait};

use super::honest_client::HonestClient;
use super::soak::{is_soak, scale};
use super::target::{Target, is_closed};

on_both_profiles!(
    #[ignore = "loads the machine: tests/run attacks"]
    a3_the_number_of_series_is_constant,
);

/// Requests that a session may have in flight in A3.
const INFLIGHT: u32 = 4;

/// A1: request heads that never end are closed, by one deadline for the whole head or to make room for
/// others. Probes and scrapes are answered meanwhile.
#[test]
#[ignore = "loads the machine: tests/run attacks"]
fn a1_partial_request_heads_do_not_block_probes() -> Result<()> {
    let target = Target::start(profile::secondary(), |_| {})?;
    let honest = HonestClient::start(&target)?;
    let mut heads = Vec::new();
    for _ in 0..scale(1_000, 10_000) {
        let mut head = TcpStream::connect(target.admin)?;
        head.write_all(b"GET /healthz HTTP/1.1\r\nhost: a\r\n")?;
        heads.push(head);
    }
    wait::until_true("the admin server to close every partial head", || {
        for path in ["/healthz", "/metrics"] {
            let status = http::get(target.admin, path).context(path)?.status;
            ensure!(status == 200, "{path}: {status}");
        }
        let mut is_open = false;
        for head in &mut heads {
            // One more byte each: a deadline for each read would never pass.
            is_open |= !is_closed(head)? && head.write_all(b"x").is_ok();
        }
        Ok(!is_open)
    })?;
    target.finish("a1", honest)
}

/// Sends an admin request with any first line. The answer must not be a server error.
fn unusual_request(admin: SocketAddr, line: &str) -> Result<()> {
    let mut stream = TcpStream::connect(admin)?;
    write!(stream, "{line} HTTP/1.1\r\nhost: a\r\n\r\n")?;
    let mut answer = Vec::new();
    // The server may reset the connection before it has read everything.
    let _ = stream.read_to_end(&mut answer);
    ensure!(!answer.starts_with(b"HTTP/1.1 5"), "{line}: {}", String::from_utf8_lossy(&answer));
    Ok(())
}

/// Causes a rejection for every reason that a client can cause, and checks that each is counted.
fn cause_every_rejection(target: &Target) -> Result<()> {
    let reasons = ["protocol", "auth", "size", "quota"];
    let counts = || reasons.iter().map(|reason| target.rejected(reason)).collect::<Result<Vec<_>>>();
    let before = counts()?;
    let token = target.local_token()?;
    let mut client = LocalClient::local(&target.socket())?;
    for (corr_id, flags) in [(3, Flags::default()), (0, Flags::START), (5, Flags::EVENT), (7, Flags::COMP)] {
        client.send(&request(corr_id, flags, Bytes::from_static(b"odd")))?;
        ensure!(client.receive_code()? == 400);
    }
    let publish = Operation::publish("topic".parse()?);
    ensure!(client.start(9, &publish, Bytes::new())? == 401, "no token");
    client.send(&Frame { tenant: TenantId(7), ..start(11, &publish, token.clone()) })?;
    ensure!(client.receive_code()? == 403, "a tenant that the daemon does not carry");
    ensure!(client.start(13, &publish, token.clone())? == 200);
    client.send(&request(13, Flags::default(), Publish::begin(2 << 20, [0; 32]).encode()))?;
    ensure!(client.receive_code()? == 413, "2 MiB");
    // Uploads count as in flight: these are all that the session may have.
    for corr_id in (15..).step_by(2).take(INFLIGHT as usize) {
        ensure!(client.start(corr_id, &publish, token.clone())? == 200);
        client.send(&request(corr_id, Flags::default(), Publish::begin(1 << 20, [0; 32]).encode()))?;
    }
    client.send(&request(13, Flags::default(), Publish::message(Bytes::from_static(b"one more")).encode()))?;
    ensure!(client.receive_code()? == 429, "one more request in flight");
    let after = counts()?;
    ensure!(after.iter().zip(&before).all(|(after, before)| after > before), "{reasons:?}: {before:?}, then {after:?}");
    Ok(())
}

/// A3, C-5: identities, topics, methods, paths and rejections of clients add no series.
fn a3_the_number_of_series_is_constant(profile: Profile) -> Result<()> {
    let clients = scale(150, 100_000);
    let target = Target::start(profile, |config| {
        config.overlay.rps = 1_000_000;
        config.overlay.per_peer_rps = 1_000_000;
        config.overlay.per_peer_inflight = INFLIGHT;
    })?;
    let honest = HonestClient::start(&target)?;
    let before = target.series_count()?;
    let opened = target.metric("session_open_total")?;
    for n in 0..clients {
        let id = format!("spiffe://overlay.test/ns/test-{n}/client/client-{n}");
        let (mut client, _) = target.tls_options(&id)?.open_session(target.address)?;
        let publish = Operation::publish(format!("topic-{n}").parse()?);
        ensure!(client.start(3, &publish, target.token(&id)?)? == 200);
        ensure!(client.start(5, &publish, Bytes::new())? == 401);
        unusual_request(target.admin, &format!("METHOD{n} /metrics"))?;
        unusual_request(target.admin, &format!("GET /path-{n}?query={n}"))?;
    }
    ensure!(target.metric("session_open_total")? == opened + clients as f64);
    cause_every_rejection(&target)?;
    let start = wait::now();
    let after = target.series_count()?;
    if is_soak() {
        println!("a3: {after} series after {clients} clients; a scrape takes {:.1?}", start.elapsed());
    }
    ensure!(after == before, "{after} series, {before} before");
    target.finish("a3", honest)
}
