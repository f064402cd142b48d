//! An application that keeps a publisher busy, and notes how long each of its calls takes.

use super::ground_truth::MessageIndex;
use super::random::Random;

/// The library's default time for a message. A sidecar answers with 429, 503 or 504 after it.
pub(super) const DEFAULT_TIMEOUT_MS: u64 = 10_000;
/// The timeout of an application that prefers to wait.
const LONG_TIMEOUT_MS: u64 = 300_000;
/// A client lets this many messages wait, and this many bytes.
const MAX_WAITING: usize = 256;
const MAX_WAITING_BYTES: usize = 16 << 20;

/// What an application offers. It repeats each call that times out, as a new message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    /// Each message has one of these sizes.
    pub(super) sizes: &'static [usize],
    /// The time between two calls, at least.
    pub(super) every_ms: u64,
    /// How many calls wait at once, at most.
    pub(super) concurrency: usize,
    /// How many calls it makes in all.
    pub(super) count: usize,
    pub(super) timeout_ms: u64,
}

impl Load {
    /// It always has more to send.
    pub(super) fn greedy(sizes: &'static [usize]) -> Self {
        Self::paced(sizes, 0)
    }

    pub(super) fn paced(sizes: &'static [usize], every_ms: u64) -> Self {
        let concurrency = MAX_WAITING.min(MAX_WAITING_BYTES / sizes.iter().max().unwrap());
        Self { sizes, every_ms, concurrency, count: usize::MAX, timeout_ms: LONG_TIMEOUT_MS }
    }

    pub(super) fn with_default_timeout(self) -> Self {
        Self { timeout_ms: DEFAULT_TIMEOUT_MS, ..self }
    }
}

/// One call of an application, with all its repetitions.
pub(super) struct Call {
    pub(super) began_at: u64,
    /// The message for which it got 200.
    pub(super) accepted: Option<MessageIndex>,
}

pub(super) struct Caller {
    pub(super) load: Load,
    pub(super) calls: Vec<Call>,
    /// How often a call has timed out.
    pub(super) timeouts: usize,
    waiting: usize,
}

impl Caller {
    pub(super) fn new(load: Load) -> Self {
        Self { load, calls: Vec::new(), timeouts: 0, waiting: 0 }
    }

    pub(super) fn next_call_at(&self) -> Option<u64> {
        let may_call = self.waiting < self.load.concurrency && self.calls.len() < self.load.count;
        may_call.then(|| self.calls.last().map_or(0, |last| last.began_at + self.load.every_ms))
    }

    /// Begins a call if one is due. Returns its index, and the size of its message.
    pub(super) fn poll_call(&mut self, now: u64, random: &mut Random) -> Option<(usize, usize)> {
        if now < self.next_call_at()? {
            return None;
        }
        self.waiting += 1;
        self.calls.push(Call { began_at: now, accepted: None });
        Some((self.calls.len() - 1, random.stream("sizes").pick(self.load.sizes)))
    }

    pub(super) fn handle_accepted(&mut self, call: usize, message: MessageIndex) {
        self.waiting -= 1;
        self.calls[call].accepted = Some(message);
    }
}
