//! F1, F6, F7: frames that cost the daemon more than their sender.

use std::io::{Read, Write};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::{Bytes, BytesMut};
use overlay_protocol::codec;
use overlay_protocol::config::Profile;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::{AppProto, CHUNK_BYTES, Flags, Frame, MAX_MESSAGE_BYTES};
use overlay_protocol::identity::TenantId;
use overlay_protocol::record::{Chunk, Publish};
use overlay_tests::oap::{Client, LocalClient, request, start};
use overlay_tests::on_both_profiles;
use overlay_tests::wait::{self, DEADLINE, Poll, now};

use super::honest_client::HonestClient;
use super::soak::scale;
use super::target::{CLIENT, TIMEOUT_MS, Target, allowed};

on_both_profiles!(
    #[ignore = "loads the machine: tests/run attacks"]
    f1_claimed_lengths_are_not_allocated,
    #[ignore = "loads the machine: tests/run attacks"]
    f1_claimed_lengths_are_not_allocated_over_tls,
    #[ignore = "loads the machine: tests/run attacks"]
    f6_a_flood_of_empty_frames_ends_the_session,
    #[ignore = "loads the machine: tests/run attacks"]
    f7_a_flood_of_streams_is_rate_limited_and_ends_the_session,
    #[ignore = "loads the machine: tests/run attacks"]
    f7_open_streams_and_uploads_are_bounded,
);

/// Header of a 1 MiB frame: a request on stream 3.
const MEBIBYTE_HEADER: [u8; 38] = {
    let mut header = [0; 38];
    header[1] = 0x10; // len
    header[5] = 1; // ver
    header[7] = 1; // flags
    header[11] = 1; // app_proto_id
    header[37] = 3; // corr_id
    header
};

/// Sessions have log spans only at level `debug`: each takes 330 bytes that are never released.
fn f1_claimed_lengths_are_not_allocated(profile: Profile) -> Result<()> {
    let target = target_with_room(profile)?;
    stall_after_headers(target, scale(1_000, 10_000), |target| LocalClient::local(&target.socket()))
}

/// Over TLS, where rustls has buffers of its own.
fn f1_claimed_lengths_are_not_allocated_over_tls(profile: Profile) -> Result<()> {
    let target = target_with_room(profile)?;
    let options = target.tls_options(CLIENT)?;
    stall_after_headers(target, scale(200, 2_000), |target| Ok(options.open_session(target.address)?.0))
}

fn target_with_room(profile: Profile) -> Result<Target> {
    Target::start(profile, |config| {
        config.overlay.max_sessions = 20_000;
        config.overlay.memory_bytes = 1 << 30;
        config.overlay.read_timeout_ms = TIMEOUT_MS;
    })
}

/// F1, I-3: `count` sessions send the header of a 1 MiB frame and no more. Each takes at most 64 KiB,
/// and is closed and counted when the read timeout has passed.
fn stall_after_headers<S: Read + Write>(
    target: Target,
    count: usize,
    open_session: impl Fn(&Target) -> Result<Client<S>>,
) -> Result<()> {
    const MAX_KIB_EACH: usize = 64;
    let honest = HonestClient::start(&target)?;
    let before = target.resident_kib()?;
    let timeouts = target.rejected("timeout")?;
    let mut stalled = Vec::with_capacity(count);
    for _ in 0..count {
        let mut client = open_session(&target)?;
        client.stream.write_all(&MEBIBYTE_HEADER)?;
        stalled.push(client);
    }
    wait::until("the daemon to close the stalled sessions", || {
        let taken = target.resident_kib()?.saturating_sub(before);
        ensure!(taken <= (MAX_KIB_EACH * count) as u64, "{count} stalled sessions take {taken} KiB");
        let held = target.connections()?;
        Ok(if held == 1 { Poll::Ready(()) } else { Poll::Pending(format!("{held} connections")) })
    })?;
    ensure!(target.rejected("timeout")? == timeouts + count as f64, "each is counted once");
    drop(stalled);
    target.finish("f1", honest)
}

/// What happened to frames that were sent as fast as the daemon takes them, until it closed the session.
struct Flood {
    sent: usize,
    /// Answers with 200.
    accepted: usize,
    rejected: usize,
    elapsed: Duration,
}

/// Sends the frames that `frames` makes for each round, and reads every answer: a client that does not
/// would be closed for its full lane at once.
fn flood(client: LocalClient, mut frames: impl FnMut(u64) -> Vec<Frame>) -> Result<Flood> {
    let start = now();
    let mut reader = client.stream.try_clone()?;
    let answers = thread::spawn(move || -> Result<(usize, usize)> {
        let mut accepted = 0;
        let mut rejected = 0;
        let mut read = BytesMut::new();
        let mut chunk = [0; 64 * 1024];
        loop {
            while let Some(frame) = codec::decode(&mut read)? {
                *(if frame.code == 200 { &mut accepted } else { &mut rejected }) += 1;
            }
            match reader.read(&mut chunk) {
                Ok(n @ 1..) => read.extend_from_slice(&chunk[..n]),
                Ok(0) | Err(_) => return Ok((accepted, rejected)),
            }
        }
    });
    let mut writer = client.stream.try_clone()?;
    let mut sent = 0;
    let mut round = 0;
    loop {
        let mut bytes = Vec::new();
        for _ in 0..100 {
            for frame in frames(round) {
                bytes.extend(codec::encoded(&frame)?);
                sent += 1;
            }
            round += 1;
        }
        if writer.write_all(&bytes).is_err() {
            break;
        }
        ensure!(start.elapsed() < DEADLINE, "the daemon still takes frames after {sent}");
    }
    let (accepted, rejected) = answers.join().map_err(|_| anyhow!("the reader panicked"))??;
    Ok(Flood { sent, accepted, rejected, elapsed: start.elapsed() })
}

/// F6, I-5: a session that sends nothing but empty frames is throttled and then closed.
fn f6_a_flood_of_empty_frames_ends_the_session(profile: Profile) -> Result<()> {
    let empty = |flags, corr_id| Frame::new(flags, AppProto::CONTROL, TenantId(0), corr_id, Bytes::new());
    let target = Target::start(profile, |_| {})?;
    let honest = HonestClient::start(&target)?;
    let publish = Operation::publish("t".parse()?);
    let token = target.local_token()?;
    type MakeFrames = Box<dyn FnMut(u64) -> Vec<Frame> + Send>;
    let kinds: [(&str, MakeFrames); 4] = [
        ("pings", Box::new(move |n| vec![empty(Flags::REQ, 5 + 2 * n)])),
        ("frames without flags", Box::new(move |n| vec![empty(Flags::default(), 5 + 2 * n)])),
        ("requests on a closed stream", Box::new(|_| vec![request(3, Flags::default(), Bytes::new())])),
        ("answers without a request", Box::new(move |n| vec![empty(Flags::RESP, 4 + 2 * n)])),
    ];
    let mut floods = Vec::new();
    for (kind, frames) in kinds {
        let mut client = LocalClient::local(&target.socket())?;
        ensure!(client.start(3, &publish, token.clone())? == 200);
        client.send(&request(3, Flags::END, Bytes::new()))?;
        ensure!(client.receive_code()? == 200);
        floods.push((kind, thread::spawn(move || flood(client, frames))));
    }
    for (kind, flood) in floods {
        let flood = flood.join().map_err(|_| anyhow!("{kind}: a panic"))?.context(kind)?;
        println!("f6: {kind}: closed after {} frames in {:.1?}", flood.sent, flood.elapsed);
    }
    target.wait_for_connections(1)?;
    target.finish("f6", honest)
}

/// F7, P-2 (rapid reset): a session that opens and closes streams as fast as it can is limited to its
/// rate of requests, and then closed.
fn f7_a_flood_of_streams_is_rate_limited_and_ends_the_session(profile: Profile) -> Result<()> {
    const RATE: u32 = 100;
    let target = Target::start(profile, |config| {
        config.overlay.per_peer_rps = RATE;
        config.overlay.per_peer_inflight = 32;
    })?;
    let honest = HonestClient::start(&target)?;
    let publish = Operation::publish("t".parse()?);
    let token = target.local_token()?;
    let flood = flood(LocalClient::local(&target.socket())?, |round| {
        let corr_id = 3 + 2 * round;
        vec![start(corr_id, &publish, token.clone()), request(corr_id, Flags::END, Bytes::new())]
    })?;
    let Flood { sent, accepted, rejected, elapsed } = flood;
    println!("f7: closed after {sent} frames in {elapsed:.1?}: {accepted} accepted, {rejected} rejected");
    // Both START and END of an accepted stream are answered with 200.
    let max = 2.0 * allowed(RATE.into(), RATE.into(), elapsed);
    ensure!(accepted as f64 <= max, "{accepted} frames were accepted in {elapsed:?}");
    target.wait_for_connections(1)?;
    target.finish("f7", honest)
}

/// F7, G-6: a session may have 256 open streams. Chunks of an upload that stop, that do not match its
/// hash or that exceed its size are rejected, and the session goes on.
fn f7_open_streams_and_uploads_are_bounded(profile: Profile) -> Result<()> {
    let target = Target::start(profile, |config| {
        config.overlay.read_timeout_ms = TIMEOUT_MS;
        config.overlay.per_peer_rps = 10_000;
        config.overlay.rps = 10_000;
    })?;
    let honest = HonestClient::start(&target)?;
    let publish = Operation::publish("t".parse()?);
    let token = target.local_token()?;
    let mut client = LocalClient::local(&target.socket())?;
    let codes: Result<Vec<u16>> = (1..=300).map(|n| client.start(2 * n + 1, &publish, token.clone())).collect();
    let open_streams = codes?.iter().filter(|code| **code == 200).count();
    ensure!(open_streams == 256, "{open_streams} streams are open");

    let mut client = LocalClient::local(&target.socket())?;
    ensure!(client.start(3, &publish, token)? == 200);
    let begin = Publish::begin(MAX_MESSAGE_BYTES as u32, [7; 32]).encode();
    let chunk =
        |index| Publish::Chunk(Chunk { hash: [7; 32], index, bytes: Bytes::from(vec![1; CHUNK_BYTES]) }).encode();
    let mut answer_to = |payloads: Vec<Bytes>| -> Result<u16> {
        for payload in payloads {
            client.send(&request(3, Flags::default(), payload))?;
        }
        client.receive_code()
    };
    ensure!(
        answer_to(vec![begin.clone(), chunk(0)])? == 400,
        "an upload that stops is rejected after the read timeout"
    );
    let whole = [vec![begin], (0..16).map(chunk).collect()].concat();
    ensure!(answer_to(whole)? == 400, "an upload that does not match its hash is rejected");
    ensure!(answer_to(vec![chunk(16)])? == 400, "a chunk after the last one is rejected");
    target.finish("f7", honest)
}
