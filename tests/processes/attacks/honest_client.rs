//! The honest client beside an attack. It publishes at a fixed pace over TLS and subscribes to its own
//! messages. Every one of them must arrive exactly once.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::{Flags, Frame};
use overlay_protocol::identity::Topic;
use overlay_protocol::record::{Publish, Record};
use overlay_protocol::status::ErrorBody;
use overlay_tests::daemon::Daemon;
use overlay_tests::oap::{Received, TlsClient, request};
use overlay_tests::programs;
use overlay_tests::wait::{self, DEADLINE, Poll, now};
use rustix::thread::gettid;

use super::soak::{is_soak, scale};

/// Time between two messages: half of the rate that a Micronode allows a session by default.
const INTERVAL: Duration = Duration::from_millis(10);
/// Size of a message.
const MESSAGE_BYTES: usize = 256;
/// Messages that must arrive before the attack starts. In a soak their latency is the baseline.
const BASELINE: (usize, usize) = (1, 400);
/// Frames that this client may still have to read before it publishes another message. When its memory is
/// used up, the daemon closes sessions that leave more than 64 unread.
const MAX_EXPECTED: usize = 24;
const SUBSCRIBE_STREAM: u64 = 3;
const PUBLISH_STREAM: u64 = 5;
const ID: &str = "spiffe://overlay.test/ns/test/client/honest";

/// The running client.
pub(crate) struct HonestClient {
    counters: Arc<Mutex<Counters>>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<()>>,
    baseline: Latencies,
}

#[derive(Default)]
struct Counters {
    published: u64,
    /// Answers to published messages.
    answered: u64,
    /// Answers with 429 or 503. Those messages are published again.
    rejected: u64,
    /// Time from the first attempt to publish a message until it arrives.
    latencies: Vec<Duration>,
}

impl HonestClient {
    /// Connects to the daemon and publishes until [`Self::finish`]. Call it before the attack.
    pub(crate) fn start(daemon: &Daemon) -> Result<Self> {
        let (mut client, _) = daemon.tls_options(ID)?.open_session(daemon.address)?;
        let token = daemon.token(ID)?;
        let topic = "honest".parse::<Topic>()?;
        let subscribe = Operation::subscribe(vec![(&topic).into()]);
        for (stream, operation) in [(SUBSCRIBE_STREAM, subscribe), (PUBLISH_STREAM, Operation::publish(topic))] {
            let code = client.start(stream, &operation, token.clone())?;
            ensure!(code == 200, "{operation:?} got {code}");
        }
        let counters = Arc::<Mutex<Counters>>::default();
        let stop = Arc::<AtomicBool>::default();
        let worker = Worker {
            client,
            counters: Arc::clone(&counters),
            stop: Arc::clone(&stop),
            in_flight: HashMap::new(),
            unanswered: VecDeque::new(),
            retries: Vec::new(),
            next: 0,
        };
        let thread = thread::spawn(move || worker.run());
        let baseline = wait::until("the honest client to receive its first messages", || {
            ensure!(!thread.is_finished(), "the honest client ended");
            let mut counters = lock(&counters);
            let count = counters.latencies.len();
            Ok(if count >= scale(BASELINE.0, BASELINE.1) {
                Poll::Ready(std::mem::take(&mut counters.latencies))
            } else {
                Poll::Pending(format!("{count} messages"))
            })
        })?;
        if is_soak() {
            yield_to_others()?;
        }
        Ok(Self { counters, stop, thread, baseline: Latencies::of(baseline)? })
    }

    /// Calls `check` until the daemon has answered `count` more messages of this client. It is for
    /// watching that something does not happen: unlike a pause, it lasts longer on a slower machine.
    pub(crate) fn while_answered(&self, count: u64, mut check: impl FnMut() -> Result<()>) -> Result<()> {
        let end = lock(&self.counters).answered + count;
        wait::until("the honest client to be answered", || {
            check()?;
            ensure!(!self.thread.is_finished(), "the honest client ended");
            let answered = lock(&self.counters).answered;
            Ok(if answered >= end { Poll::Ready(()) } else { Poll::Pending(format!("{answered} of {end}")) })
        })
    }

    /// Stops publishing. Fails unless every message has arrived exactly once. In a soak, prints how much
    /// later than the baseline they arrived.
    pub(crate) fn finish(self, row: &str) -> Result<()> {
        // The figures need a message after the baseline, also if the client began after the attack.
        self.while_answered(scale(0, 2) as u64, || Ok(()))?;
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("the honest client panicked"))?.context("the honest client")?;
        if is_soak() {
            let mut counters = lock(&self.counters);
            let latencies = Latencies::of(std::mem::take(&mut counters.latencies))?;
            println!(
                "{row}: honest client: {} messages, {} rejections; {latencies:.1?}, before the attack {:.1?}; p99 {:.2} times",
                counters.published,
                counters.rejected,
                self.baseline,
                latencies.p99.as_secs_f64() / self.baseline.p99.as_secs_f64(),
            );
        }
        Ok(())
    }
}

/// Makes this thread and those that it starts run only when no other thread wants the processor
/// (`SCHED_IDLE`, sched(7)). Otherwise the latencies of a soak would show who gets a processor, not what
/// the daemon does with it.
fn yield_to_others() -> Result<()> {
    let output =
        programs::command("chrt").args(["--idle", "--pid", "0", &gettid().to_string()]).output().context("chrt")?;
    ensure!(output.status.success(), "chrt: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Percentiles of latencies.
#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "printed by Debug")]
struct Latencies {
    p50: Duration,
    p99: Duration,
    max: Duration,
}

impl Latencies {
    fn of(mut all: Vec<Duration>) -> Result<Self> {
        all.sort_unstable();
        let max = *all.last().context("the honest client received no message")?;
        let percentile = |percent: usize| all[(all.len() - 1) * percent / 100];
        Ok(Self { p50: percentile(50), p99: percentile(99), max })
    }
}

fn lock(counters: &Mutex<Counters>) -> MutexGuard<'_, Counters> {
    counters.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The thread of the client.
struct Worker {
    client: TlsClient,
    counters: Arc<Mutex<Counters>>,
    stop: Arc<AtomicBool>,
    /// When each message that has not arrived was first published.
    in_flight: HashMap<u64, Instant>,
    /// Messages without an answer. Answers come in the order of the messages.
    unanswered: VecDeque<u64>,
    /// Rejected messages, and when to publish them again.
    retries: Vec<(Instant, u64)>,
    next: u64,
}

impl Worker {
    fn run(mut self) -> Result<()> {
        let mut due = now();
        let mut deadline = None;
        loop {
            let at = now();
            if self.stop.load(Ordering::Relaxed) {
                if self.in_flight.is_empty() && self.unanswered.is_empty() {
                    return Ok(());
                }
                ensure!(
                    at < *deadline.get_or_insert(at + DEADLINE),
                    "{} messages did not arrive",
                    self.in_flight.len()
                );
            } else if at >= due && self.in_flight.len() + self.unanswered.len() < MAX_EXPECTED {
                // After a pause of the machine, do not publish a burst.
                due = (due + INTERVAL).max(at);
                let number = self.next;
                self.next += 1;
                self.in_flight.insert(number, at);
                lock(&self.counters).published += 1;
                self.publish(number)?;
            }
            while let Some(index) = self.retries.iter().position(|(when, _)| *when <= at) {
                let (_, number) = self.retries.swap_remove(index);
                self.publish(number)?;
            }
            let read_timeout = due.saturating_duration_since(now()).clamp(Duration::from_millis(1), INTERVAL);
            self.client.stream.sock.set_read_timeout(Some(read_timeout))?;
            match self.client.poll()? {
                Received::Frame(frame) => self.handle_frame(frame)?,
                Received::Nothing => {}
                Received::Closed => bail!("the daemon closed the session"),
            }
        }
    }

    fn publish(&mut self, number: u64) -> Result<()> {
        let mut payload = vec![0; MESSAGE_BYTES];
        payload[..8].copy_from_slice(&number.to_be_bytes());
        self.unanswered.push_back(number);
        let message = Publish::message(Bytes::from(payload)).encode();
        self.client.send(&request(PUBLISH_STREAM, Flags::default(), message))
    }

    fn handle_frame(&mut self, frame: Frame) -> Result<()> {
        if frame.flags.has(Flags::RESP) {
            return self.handle_answer(&frame);
        }
        match Record::decode(frame.payload).context("an event that is no record")? {
            Record::Message { payload, .. } => {
                let number = u64::from_be_bytes(payload.get(..8).context("a short message")?.try_into()?);
                let sent = self.in_flight.remove(&number).with_context(|| format!("message {number} arrived twice"))?;
                lock(&self.counters).latencies.push(sent.elapsed());
                Ok(())
            }
            Record::Gap { missed, .. } => bail!("{missed} messages were lost"),
            other => bail!("an unexpected event: {other:?}"),
        }
    }

    fn handle_answer(&mut self, frame: &Frame) -> Result<()> {
        ensure!(frame.corr_id == PUBLISH_STREAM, "stream {} ended with {}", frame.corr_id, frame.code);
        let number = self.unanswered.pop_front().context("an answer without a request")?;
        let mut counters = lock(&self.counters);
        counters.answered += 1;
        if frame.code == 200 {
            return Ok(());
        }
        let body: ErrorBody = serde_json::from_slice(&frame.payload)?;
        ensure!(body.retryable, "message {number} was rejected: {body:?}");
        counters.rejected += 1;
        self.retries.push((now() + Duration::from_millis(body.retry_after_ms.unwrap_or(0)), number));
        Ok(())
    }
}
