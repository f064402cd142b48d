//! M1: sessions that together ask for more memory than the daemon may use.

use std::io::Write;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use overlay_protocol::codec;
use overlay_protocol::config::{DaemonConfig, Profile};
use overlay_protocol::control::Operation;
use overlay_protocol::frame::{CHUNK_BYTES, Flags, MAX_MESSAGE_BYTES};
use overlay_protocol::record::{Chunk, Publish};
use overlay_tests::oap::{LocalClient, request};
use overlay_tests::{on_both_profiles, wait};

use super::honest_client::HonestClient;
use super::soak::scale;
use super::target::Target;

on_both_profiles!(
    #[ignore = "loads the machine: tests/run attacks"]
    m1_memory_stays_within_its_budget,
    #[ignore = "loads the machine: tests/run attacks"]
    m1_subscriptions_count_against_the_memory_budget,
);

/// The memory budget: in full size, 10,000 sessions and their queues fit.
fn budget() -> u64 {
    scale(48 << 20, 512 << 20) as u64
}

fn limit_memory(config: &mut DaemonConfig) {
    config.overlay.memory_bytes = budget();
    config.gossip.store_bytes = 8 << 20;
    config.overlay.max_sessions = 20_000;
    config.overlay.rps = 1_000_000;
    config.overlay.per_peer_rps = 1_000_000;
    config.overlay.inflight = 100_000;
}

/// Watches that resident memory grows by no more than the budget and a quarter.
struct MemoryBound<'a> {
    target: &'a Target,
    idle_kib: u64,
}

impl<'a> MemoryBound<'a> {
    fn new(target: &'a Target) -> Result<Self> {
        Ok(Self { target, idle_kib: target.resident_kib()? })
    }

    fn check(&self) -> Result<()> {
        let max = self.idle_kib + budget() / 1024 * 5 / 4;
        let resident = self.target.resident_kib()?;
        ensure!(resident <= max, "{resident} KiB are resident, more than {max} KiB");
        Ok(())
    }
}

/// Opens a session with one stream on the topic `t`.
fn open_session(target: &Target, operation: &Operation) -> Result<LocalClient> {
    let mut client = LocalClient::local(&target.socket())?;
    let code = client.start(3, operation, target.local_token()?)?;
    ensure!(code == 200, "the stream got {code}");
    Ok(client)
}

fn wait_until_recovered(target: &Target) -> Result<()> {
    let publish = Operation::publish("t".parse()?);
    wait::until_true("the daemon to be ready and accept writes", || {
        Ok(target.is_ready() && open_session(target, &publish).is_ok())
    })
}

/// M1, I-5, I-6, P-2: uploads, unfinished frames and queues that nobody reads, each for many times the
/// budget. Writes are rejected first, memory stays within the budget, and the daemon recovers.
fn m1_memory_stays_within_its_budget(profile: Profile) -> Result<()> {
    let count = scale(300, 10_000);
    // Beyond this limit the system refuses memory and the daemon would abort.
    let limit = format!("--data={0}:{0}", 8 * budget());
    let target = Target::start_limited(profile, &[&limit], limit_memory)?;
    let honest = HonestClient::start(&target)?;
    let memory = MemoryBound::new(&target)?;
    let log_lines = target.process.log().lines().count();
    let publish = Operation::publish("t".parse()?);
    let mut clients = Vec::new();

    // Uploads of 1 MiB without their last chunk.
    let begin = Publish::begin(MAX_MESSAGE_BYTES as u32, [7; 32]).encode();
    for _ in 0..count {
        let Ok(mut client) = open_session(&target, &publish) else { continue };
        client.send(&request(3, Flags::default(), begin.clone()))?;
        for index in 0..15 {
            let chunk = Publish::Chunk(Chunk { hash: [7; 32], index, bytes: Bytes::from(vec![1; CHUNK_BYTES]) });
            // The daemon may close the session after a rejection.
            let _ = client.send(&request(3, Flags::default(), chunk.encode()));
        }
        clients.push(client);
        memory.check()?;
    }
    ensure!(target.rejected("degraded")? > 0.0, "no write was shed");
    let (has_room, reason) = target.condition("queues")?;
    ensure!(has_room, "writes are shed so that the daemon stays ready: {reason}");
    clients.clear();
    wait_until_recovered(&target)?;

    // Frames of 1 MiB without their last byte.
    let frame = codec::encoded(&request(3, Flags::default(), Bytes::from(vec![1; (1 << 20) - 38])))?;
    for _ in 0..count {
        let Ok(mut client) = open_session(&target, &publish) else { continue };
        let _ = client.stream.write_all(&frame[..frame.len() - 1]);
        clients.push(client);
        memory.check()?;
    }
    clients.clear();
    wait_until_recovered(&target)?;

    // Queues of subscribers that read nothing.
    let mut publisher = open_session(&target, &publish)?;
    let subscribe = Operation::subscribe(vec!["t".parse()?]);
    for _ in 0..count {
        clients.extend(open_session(&target, &subscribe).ok());
    }
    ensure!(clients.len() >= count / 4, "only {} of {count} subscribed", clients.len());
    let mut accepted = 0;
    let mut shed = 0;
    for n in 0..2_000 {
        let message = Publish::message(Bytes::from(vec![1; 60_000])).encode();
        publisher.send(&request(3, Flags::default(), message))?;
        match publisher.receive_code().context("the publisher")? {
            200 => accepted += 1,
            503 => shed += 1,
            code => anyhow::bail!("a message got {code}"),
        }
        if n % 100 == 0 {
            memory.check()?;
        }
    }
    ensure!(accepted > 0 && shed > 0, "{accepted} messages were accepted, {shed} shed");
    clients.clear();
    wait_until_recovered(&target)?;
    let log_lines = target.process.log().lines().count() - log_lines;
    ensure!(log_lines < count, "the log grew by {log_lines} lines:\n{}", target.process.log_tail());
    target.finish("m1", honest)
}

/// M1, P-2: subscriptions to topics without messages take memory too. Those beyond the budget are
/// rejected with 503. I-6: shedding writes would not free their memory, so that happens before they cause any.
fn m1_subscriptions_count_against_the_memory_budget(profile: Profile) -> Result<()> {
    let target = Target::start(profile, limit_memory)?;
    let memory = MemoryBound::new(&target)?;
    let token = target.local_token()?;
    let mut accepted = 0;
    let mut rejected = 0;
    let sessions = scale(10, 100);
    let mut clients = (0..sessions).map(|_| LocalClient::local(&target.socket())).collect::<Result<Vec<_>>>()?;
    for (session, client) in clients.iter_mut().enumerate() {
        for stream in 0..250 {
            let topic = |n| format!("{session}/{stream}/{n}/{}", "x".repeat(225)).parse();
            let topics = (0..64).map(topic).collect::<Result<Vec<_>, _>>()?;
            match client.start(2 * stream + 3, &Operation::subscribe(topics), token.clone())? {
                200 => accepted += 1,
                503 => rejected += 1,
                code => anyhow::bail!("a subscription got {code}"),
            }
        }
        memory.check()?;
    }
    ensure!(accepted > 0 && rejected > 0, "{accepted} subscriptions were accepted, {rejected} rejected");
    let utilization = target.metric("overlay_memory_bytes")? / budget() as f64;
    ensure!(utilization < 0.8, "they take {utilization} of the budget");
    open_session(&target, &Operation::publish("t".parse()?)).context("a publisher beside them")?;
    clients.clear();
    wait_until_recovered(&target)?;
    // The honest client could not subscribe before.
    let honest = HonestClient::start(&target)?;
    target.finish("m1", honest)
}
