//! S5: SIGTERM at any moment. Every accepted message is delivered, and the process ends by itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use overlay_protocol::config::Profile;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::{Flags, Frame};
use overlay_protocol::record::{Publish, Record};
use overlay_tests::daemon::Daemon;
use overlay_tests::oap::{LocalClient, Received, request};
use overlay_tests::{on_both_profiles, wait};
use rustix::process::Signal;

use super::soak::scale;
use super::target::{CLIENT, Target};

on_both_profiles!(
    #[ignore = "loads the machine: tests/run attacks"]
    s5_accepted_messages_are_delivered_after_sigterm,
);

/// Publishers, each of which waits for the answer to a message before it sends the next one.
const PUBLISHERS: u64 = 3;
/// Before SIGTERM, fewer messages than this are accepted.
const MAX_ACCEPTED: u64 = 3_000;

/// A random number generator (xorshift64*). `OVERLAY_SEED` repeats a failure.
struct Random(u64);

impl Random {
    fn new() -> Result<Self> {
        let seed = match std::env::var("OVERLAY_SEED") {
            Ok(seed) => seed.parse()?,
            Err(_) => u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos())? | 1,
        };
        println!("s5: OVERLAY_SEED={seed}");
        Ok(Self(seed))
    }

    fn next(&mut self, below: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) % below
    }
}

/// Publishes numbers until the daemon sheds writes or closes the session. Returns the accepted ones.
fn publish(daemon: &Daemon, publisher: u64, total: &Arc<AtomicU64>) -> Result<JoinHandle<Result<Vec<u64>>>> {
    let mut client = LocalClient::local(&daemon.socket())?;
    let code = client.start(3, &Operation::publish("t".parse()?), daemon.local_token()?)?;
    ensure!(code == 200, "the publisher got {code}");
    let total = Arc::clone(total);
    Ok(thread::spawn(move || {
        let mut accepted = Vec::new();
        for number in (publisher..).step_by(PUBLISHERS as usize) {
            let message = Publish::message(Bytes::from(number.to_be_bytes().to_vec())).encode();
            if client.send(&request(3, Flags::default(), message)).is_err() {
                break;
            }
            match client.poll()? {
                Received::Frame(Frame { code: 200, .. }) => {
                    accepted.push(number);
                    total.fetch_add(1, Ordering::Relaxed);
                }
                Received::Frame(Frame { code: 503, .. }) | Received::Closed => break,
                Received::Frame(Frame { code: 429, .. }) => {}
                other => bail!("{other:?}"),
            }
        }
        Ok(accepted)
    }))
}

/// Receives numbers until the daemon ends the subscription.
fn subscribe(daemon: &Daemon) -> Result<JoinHandle<Result<Vec<u64>>>> {
    let (mut client, _) = daemon.tls_options(CLIENT)?.open_session(daemon.address)?;
    let code = client.start(3, &Operation::subscribe(vec!["t".parse()?]), daemon.token(CLIENT)?)?;
    ensure!(code == 200, "the subscription got {code}");
    Ok(thread::spawn(move || {
        let mut received = Vec::new();
        while let Received::Frame(frame) = client.poll()? {
            if frame.flags.has(Flags::RESP) {
                ensure!((frame.code, frame.flags.has(Flags::END)) == (503, true), "{frame:?}");
                break;
            }
            match Record::decode(frame.payload).context("not a record")? {
                Record::Message { payload, .. } => received.push(u64::from_be_bytes(payload[..].try_into()?)),
                other => bail!("{other:?}"),
            }
        }
        Ok(received)
    }))
}

/// S5, G-3: SIGTERM arrives at a random moment of full traffic. Every message that got 200 reaches every
/// subscriber once, and the process ends with success.
fn s5_accepted_messages_are_delivered_after_sigterm(profile: Profile) -> Result<()> {
    let mut random = Random::new()?;
    for round in 0..scale(4, 200) {
        let mut target = Target::start(profile, |config| {
            config.overlay.rps = 1_000_000;
            config.overlay.per_peer_rps = 1_000_000;
            config.gossip.lane_depth_frames = 65_536;
            config.drain.delay_ms = 50;
        })?;
        let total = Arc::<AtomicU64>::default();
        let subscribers = (0..2).map(|_| subscribe(&target)).collect::<Result<Vec<_>>>()?;
        let publishers = (0..PUBLISHERS).map(|n| publish(&target, n, &total)).collect::<Result<Vec<_>>>()?;
        let enough = random.next(MAX_ACCEPTED);
        wait::until_true("messages to be accepted", || {
            Ok(total.load(Ordering::Relaxed) >= enough || publishers.iter().all(JoinHandle::is_finished))
        })?;
        target.process.signal(Signal::TERM);
        let mut accepted = Vec::new();
        for publisher in publishers {
            accepted.extend(publisher.join().map_err(|_| anyhow!("a publisher panicked"))??);
        }
        for subscriber in subscribers {
            let mut received = subscriber.join().map_err(|_| anyhow!("a subscriber panicked"))??;
            received.sort_unstable();
            let has_all = accepted.iter().all(|number| received.binary_search(number).is_ok());
            ensure!(has_all, "round {round}: {} messages were accepted, {} received", accepted.len(), received.len());
            ensure!(received.windows(2).all(|pair| pair[0] < pair[1]), "round {round}: a message arrived twice");
        }
        let status = target.process.wait()?;
        ensure!(status.success(), "{status}: {}", target.process.log_tail());
        let log = target.process.log();
        ensure!(!log.contains("panicked") && !log.contains("did not end"), "{log}");
    }
    Ok(())
}
