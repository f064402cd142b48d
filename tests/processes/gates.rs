//! Conditions of the requirement, each checked with real daemons and at the size that it names.

use std::io::Write;
use std::os::unix::net::UnixStream;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use overlay_protocol::codec;
use overlay_protocol::config::Profile;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::{Flags, Frame};
use overlay_protocol::record::{Publish, Record, split_chunks};
use overlay_protocol::status::ErrorBody;
use overlay_tests::daemon::Daemon;
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::oap::{self, LocalClient, request};
use overlay_tests::wait::{self, Poll};
use overlay_tests::{http, on_both_profiles, profile, status};

on_both_profiles!(
    writes_are_shed_before_readyz_fails,
    a_subscriber_that_overflows_gets_a_gap_which_is_counted,
    two_mebibytes_get_413,
    a_payload_inflates_to_ten_times_its_size_and_no_further,
    the_rate_limit_of_the_daemon_covers_all_sessions,
    an_upload_with_swapped_or_dropped_chunks_is_rejected,
);

const STREAM: u64 = 3;

fn publishing() -> Result<Operation> {
    Ok(Operation::publish("news".parse()?))
}

fn subscribing() -> Result<Operation> {
    Ok(Operation::subscribe(vec!["news".parse()?]))
}

/// A new session with one open stream.
fn open(daemon: &Daemon, operation: &Operation) -> Result<LocalClient> {
    let mut client = LocalClient::local(&daemon.socket())?;
    let code = client.start(STREAM, operation, daemon.local_token()?)?;
    ensure!(code == 200, "{operation:?} got {code}");
    Ok(client)
}

fn send(client: &mut LocalClient, record: &Publish) -> Result<()> {
    client.send(&request(STREAM, Flags::default(), record.encode()))
}

/// Checks that a frame is a rejection with this code, which says when to retry.
fn ensure_retry_after(answer: &Frame, code: u16) -> Result<()> {
    ensure!(answer.code == code, "{} instead of {code}", answer.code);
    let body: ErrorBody = serde_json::from_slice(&answer.payload)?;
    ensure!(body.retryable && body.retry_after_ms.is_some(), "{body:?}");
    Ok(())
}

fn wait_for_rejections(daemon: &Daemon, reason: &str, expected: f64) -> Result<()> {
    wait::until(&format!("{expected} rejections for the reason {reason}"), || {
        let counted = daemon.rejected(reason)?;
        Ok(if counted == expected { Poll::Ready(()) } else { Poll::Pending(counted.to_string()) })
    })
}

fn next_record(subscriber: &mut LocalClient) -> Result<Record> {
    let event = subscriber.receive()?.context("the session ended")?;
    Record::decode(event.payload).context("an event that is no record")
}

/// G-3, I-5, I-6.
fn writes_are_shed_before_readyz_fails(profile: Profile) -> Result<()> {
    let daemon = Daemon::start(profile, |config| {
        config.overlay.memory_bytes = 8 << 20;
        config.gossip.store_bytes = 1 << 20;
        config.readiness.recover_at_percent = 9;
        config.readiness.shed_at_percent = 10;
        config.readiness.unready_at_percent = 20;
    })?;
    // Each connection takes 25 KiB, so these are 12 % of the budget.
    let add_load = || (0..40).map(|_| UnixStream::connect(daemon.socket())).collect::<Result<Vec<_>, _>>();
    let mut subscriber = open(&daemon, &subscribing()?)?;
    let mut publisher = open(&daemon, &publishing()?)?;

    // Writes fail first. The daemon stays ready, and serves reads.
    let mut load = add_load()?;
    wait::until_true("writes to be shed", || Ok(daemon.metric("overlay_shedding")? == 1.0))?;
    send(&mut publisher, &Publish::message("shed"))?;
    ensure_retry_after(&publisher.receive()?.context("the session ended")?, 503)?;
    wait_for_rejections(&daemon, "degraded", 1.0)?;
    wait::until_true("the daemon to be ready", || Ok(daemon.is_ready()))?;
    open(&daemon, &subscribing()?)?;

    // Then `/readyz` fails, while the daemon is alive and still serves reads.
    load.extend(add_load()?);
    wait::until_true("the queues to be too full", || Ok(!daemon.condition("queues")?.0))?;
    ensure!(http::get(daemon.admin, "/readyz")?.status == 503);
    ensure!(http::get(daemon.admin, "/healthz")?.status == 200);
    open(&daemon, &subscribing()?)?;

    // Without the load it recovers, and the first subscription has outlasted all this.
    drop(load);
    wait::until_true("the daemon to recover", || Ok(daemon.is_ready() && daemon.metric("overlay_shedding")? == 0.0))?;
    let mut publisher = open(&daemon, &publishing()?)?;
    send(&mut publisher, &Publish::message("accepted"))?;
    ensure!(publisher.receive_code()? == 200);
    let record = next_record(&mut subscriber)?;
    ensure!(matches!(&record, Record::Message { payload, .. } if payload == "accepted"), "{record:?}");
    Ok(())
}

/// I-5: the subscriber reads nothing until its socket, its lane and the history have overflowed.
fn a_subscriber_that_overflows_gets_a_gap_which_is_counted(profile: Profile) -> Result<()> {
    const MESSAGES: u32 = 50;
    let daemon = Daemon::start(profile, |config| {
        config.gossip.lane_depth_frames = 8;
        config.gossip.store_bytes = 1 << 20;
    })?;
    let mut subscriber = open(&daemon, &subscribing()?)?;
    for _ in 0..MESSAGES {
        // A full history rejects messages until its oldest may be evicted.
        wait::until_true("a message to be accepted", || {
            let mut publisher = open(&daemon, &publishing()?)?;
            send(&mut publisher, &Publish::message(vec![7; 60_000]))?;
            Ok(publisher.receive_code()? == 200)
        })?;
    }

    let mut accounted = 0;
    let mut gaps = 0;
    while accounted < MESSAGES {
        match next_record(&mut subscriber)? {
            Record::Message { .. } => accounted += 1,
            Record::Gap { missed, .. } => {
                accounted += missed;
                gaps += 1;
            }
            other => bail!("{other:?}"),
        }
    }
    ensure!(accounted == MESSAGES && gaps > 0, "{accounted} messages were received or missed, with {gaps} gaps");
    wait_for_rejections(&daemon, "overflow", gaps.into())
}

/// G-6, I-3, I-9: as a message in chunks, and as one frame.
fn two_mebibytes_get_413(profile: Profile) -> Result<()> {
    let daemon = Daemon::start(profile, |_| {})?;
    let payload = Bytes::from(vec![7; 2 << 20]);
    let hash = *blake3::hash(&payload).as_bytes();
    let mut client = open(&daemon, &publishing()?)?;
    send(&mut client, &Publish::begin(2 << 20, hash))?;
    for chunk in split_chunks(&payload, hash) {
        send(&mut client, &Publish::Chunk(chunk))?;
    }
    let code = client.receive_code()?;
    ensure!(code == 413, "a message got {code}");

    // The codec encodes no such frame, so its length is written by hand.
    let mut client = open(&daemon, &publishing()?)?;
    let mut frame = codec::encoded(&request(STREAM, Flags::default(), Bytes::new()))?.to_vec();
    frame.resize(2 << 20, 7);
    frame[..4].copy_from_slice(&(2_u32 << 20).to_be_bytes());
    let _may_be_closed_early = client.stream.write_all(&frame);
    let code = client.receive_code()?;
    ensure!(code == 413, "a frame got {code}");
    wait_for_rejections(&daemon, "size", 2.0)
}

/// A zstd frame (RFC 8878) that inflates to a message of zeros, and has `inflated_bytes` then. Its own size is constant.
fn compressed_message(inflated_bytes: usize) -> Bytes {
    const MAGIC_AND_WINDOW: [u8; 6] = [0x28, 0xb5, 0x2f, 0xfd, 0, 0x50];
    const RAW_BLOCK: usize = 0;
    const LAST_RLE_BLOCK: usize = 3;
    let block_header = |kind: usize, size: usize| ((size << 3) | kind).to_le_bytes()[..3].to_vec();
    let prefix = Publish::message("").encode();
    let raw = block_header(RAW_BLOCK, prefix.len());
    let run = block_header(LAST_RLE_BLOCK, inflated_bytes - prefix.len());
    [&MAGIC_AND_WINDOW[..], &raw[..], &prefix[..], &run[..], &[0]].concat().into()
}

/// G-6, I-9.
fn a_payload_inflates_to_ten_times_its_size_and_no_further(profile: Profile) -> Result<()> {
    let daemon = Daemon::start(profile, |_| {})?;
    let size = compressed_message(100).len();
    for (inflated_bytes, expected) in [(10 * size, 200), (10 * size + 1, 413), (2_000 * size, 413)] {
        let mut client = open(&daemon, &publishing()?)?;
        client.send(&request(STREAM, Flags::COMP, compressed_message(inflated_bytes)))?;
        let code = client.receive_code()?;
        ensure!(code == expected, "{size} bytes that inflate to {inflated_bytes} got {code}");
    }
    wait_for_rejections(&daemon, "size", 2.0)
}

/// G-6, I-5, I-9: each session makes one request, so none exceeds its own limit.
fn the_rate_limit_of_the_daemon_covers_all_sessions(profile: Profile) -> Result<()> {
    let daemon = Daemon::start(profile, |config| {
        config.overlay.rps = 1;
        config.overlay.per_peer_rps = 1;
    })?;
    let start = oap::start(STREAM, &subscribing()?, daemon.local_token()?);
    let rejection = wait::until("a request to be rejected", || {
        let mut client = LocalClient::local(&daemon.socket())?;
        client.send(&start)?;
        let answer = client.receive()?.context("the session ended")?;
        Ok(if answer.code == 200 { Poll::Pending("all are accepted".into()) } else { Poll::Ready(answer) })
    })?;
    ensure_retry_after(&rejection, 429)?;
    wait_for_rejections(&daemon, "quota", 1.0)
}

/// G-1, I-3: a client's stream keeps its order, so the daemon rejects any other. The client can then send it all again.
fn an_upload_with_swapped_or_dropped_chunks_is_rejected(profile: Profile) -> Result<()> {
    let daemon = Daemon::start(profile, |_| {})?;
    let payload: Bytes = (0..200_000_u32).map(|at| (at % 251) as u8).collect();
    let hash = *blake3::hash(&payload).as_bytes();
    let chunks: Vec<_> = split_chunks(&payload, hash).collect();
    let sizes: Vec<usize> = chunks.iter().map(|chunk| chunk.bytes.len()).collect();
    assert_eq!(sizes, [65_536, 65_536, 65_536, 3_392]);

    let mut subscriber = open(&daemon, &subscribing()?)?;
    let mut publisher = open(&daemon, &publishing()?)?;
    for (order, expected) in
        [(&[0, 2, 1, 3][..], 400), (&[0, 1, 3], 400), (&[0, 1, 1, 2, 3], 400), (&[0, 1, 2, 3], 200)]
    {
        send(&mut publisher, &Publish::begin(200_000, hash))?;
        for index in order {
            send(&mut publisher, &Publish::Chunk(chunks[*index].clone()))?;
        }
        let code = publisher.receive_code()?;
        ensure!(code == expected, "the chunks {order:?} got {code}");
    }

    // Only the last attempt is delivered.
    send(&mut publisher, &Publish::message("next"))?;
    ensure!(matches!(next_record(&mut subscriber)?, Record::Begin { .. }));
    for chunk in chunks {
        ensure!(next_record(&mut subscriber)? == Record::Chunk(chunk), "another chunk is delivered");
    }
    ensure!(matches!(next_record(&mut subscriber)?, Record::Message { payload, .. } if payload == "next"));
    Ok(())
}

/// P-6, I-1: in a ring of four, each daemon hears of one that is not its peer.
#[test]
fn opaque_payloads_cross_a_ring_whose_daemons_dial_only_their_peers() -> Result<()> {
    let manifest = one_mesh("ring", profile::primary(), "replicas: 4, gossip: {fanout: 2}");
    // The subscribers send no pings.
    let mesh = Mesh::start(&manifest.replace("idle: 30s", "idle: 5m"))?;
    let daemons = mesh.ready()?;
    let mut subscribers = Vec::new();
    for daemon in &daemons {
        let mut subscriber = LocalClient::local(&daemon.socket)?;
        ensure!(subscriber.start(STREAM, &subscribing()?, daemon.token()?)? == 200);
        subscribers.push(subscriber);
    }

    // A daemon that looked into payloads could merge, inflate or obey these.
    let payloads = [
        Bytes::from(r#"{"facet": "feed", "rank": 9}"#),
        Bytes::from(r#"{"facet": "feed", "rank": 9}"#),
        compressed_message(50_000),
        codec::encoded(&oap::hello())?,
        Record::GraftAll.encode(),
        (0..=u8::MAX).collect(),
        Bytes::new(),
    ];
    let file = mesh.folder().join("payload");
    for payload in &payloads {
        std::fs::write(&file, payload)?;
        mesh.publish(&daemons[0], "news", &["--file", &file.to_string_lossy()])?;
        for subscriber in &mut subscribers {
            let Record::Message { payload: received, .. } = next_record(subscriber)? else { bail!("not a message") };
            ensure!(received == payload, "{received:?} instead of {payload:?}");
        }
    }

    for daemon in &daemons {
        wait::until(&format!("{} to have sessions with two daemons", daemon.name), || {
            let report = status::report(&daemon.socket, None)?;
            let sessions = report["sessions"].as_array().context("no sessions")?;
            let remote = sessions.iter().filter(|session| session["transport"] != "unix").count();
            Ok(if remote == 2 { Poll::Ready(()) } else { Poll::Pending(format!("{sessions:?}")) })
        })?;
    }
    Ok(())
}

/// I-7: a payload is a view of the buffer into which it was read, through frame and record.
#[test]
fn decoding_does_not_copy_a_payload() -> Result<()> {
    let frame = request(STREAM, Flags::default(), Publish::message(vec![7; 60_000]).encode());
    let mut buffer = bytes::BytesMut::from(&codec::encoded(&frame)?[..]);
    let addresses = buffer.as_ptr_range();
    let frame = codec::decode(&mut buffer)?.context("no frame")?;
    let Some(Publish::Message { payload, .. }) = Publish::decode(frame.payload) else { bail!("not a message") };
    ensure!(payload.len() == 60_000 && addresses.contains(&payload.as_ptr()), "the payload was copied");
    Ok(())
}
