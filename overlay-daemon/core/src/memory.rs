//! The daemon's memory budget: one account for everything that its peers and clients can make it
//! allocate, up to `overlay.memory_bytes`.
//!
//! | what | counted as | bounded by |
//! | --- | --- | --- |
//! | a session | [`SESSION_BYTES`] | rejected at HELLO: see [`SteadyLimits`] |
//! | a session over QUIC | [`QUIC_BYTES`] more | QUIC flow control |
//! | a queued frame | [`FRAME_BYTES`]; a control frame's payload too | `Outbox` |
//! | the batch that a writer sends | its encoded bytes, at most `WRITE_BYTES` | `Outbox::take` |
//! | a stream | [`STREAM_BYTES`], and for each topic [`TOPIC_BYTES`] and twice its name | rejected at START |
//! | an upload in progress | its announced size | rejected at Begin: see [`MemoryBudget::socket_allowance`] |
//! | messages in the log, or evicted and still queued; ids; flows | their footprint: see [`overlay_protocol::footprint`] | [`HistoryMemory`] |
//! | messages that are in assembly, or wait for earlier ones | their bytes | the gossip engine |
//! | readers' buffers, and what clients have sent and the kernel still holds | their bytes | a quarter of the budget |
//! | writes of values that are not stored yet | their bytes | rejected at each batch |
//! | records of objects that wait, in either direction | their bytes | windows, and a limit for each session |
//!
//! Stored values and objects have limits of their own, and shedding writes would not free them. So they are no pressure.
//! They are subtracted from the budget, and utilization is measured against the rest, the
//! [working memory](overlay_protocol::limits::working_memory).
//!
//! All queues share a message's payload, so the gossip engine counts it once for as long as any
//! queue holds it. Counting it for each queue would shed writes for a 64 KiB message to a
//! thousand subscribers, as if it took 64 MiB.
//!
//! On a long link, QUIC's windows borrow [spare memory](MemoryBudget::spare). Loans are not counted, so they never cause
//! a rejection.
//!
//! A full budget rejects sessions, streams and uploads, and subscribers miss messages. Writes are
//! rejected earlier, at `readiness.shed_at_percent` (I-6).

use overlay_protocol::limits::utilization;
use overlay_protocol::quic_window::QUIC_WINDOW_BYTES;

/// Bytes of an idle session: tasks, TLS state, map entries, and the kernel's structures for its socket. The tier `memory`
/// measures them.
pub const SESSION_BYTES: u64 = 25 * 1024;
/// Bytes that a QUIC session takes beyond [`SESSION_BYTES`], at most: both windows, reserved in full
/// because QUIC doesn't report its buffers, and 40 KiB of connection state (measured).
pub const QUIC_BYTES: u64 = 2 * QUIC_WINDOW_BYTES + 40 * 1024;
/// Bytes of a stream that the other side opened: its entries in the session and in the expiry table.
pub const STREAM_BYTES: u64 = 704;
/// Bytes of a stream's topic besides its name: its entries in the stream and in the subscription
/// table.
pub const TOPIC_BYTES: u64 = 320;
/// Bytes of a queued frame besides its payload: the frame, and its share of the queue's spare
/// capacity.
pub const FRAME_BYTES: u64 = 2 * size_of::<overlay_protocol::frame::Frame>() as u64;
/// Bytes that Linux buffers for an unread socket: the default of `tcp_rmem`.
const INITIAL_RECEIVE_BUFFER_BYTES: u64 = 128 * 1024;

/// Bytes of the working memory that recent messages may take: half, or less in proportion to a low shed threshold.
///
/// Shedding does not shrink the history, which lasts up to an hour and grows with what other daemons accept. So the
/// history must stay well below that threshold by itself.
#[must_use]
pub fn max_history_bytes(working_memory: u64, shed_at_percent: u8) -> u64 {
    const DEFAULT_PERCENT: u64 = 80;
    working_memory / 2 * u64::from(shed_at_percent).min(DEFAULT_PERCENT) / DEFAULT_PERCENT
}

/// Limits for memory that stays in use while no request is under way. Shedding writes would not free it, so the limits
/// lie below the shed threshold: by default at 70 % and 75 % of the working memory.
///
/// The history gives way first, and then new sessions are refused. So idle sessions alone never cause shedding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SteadyLimits {
    /// A client gets no session if the sessions, their streams and the ids would take more.
    pub for_sessions: u64,
    /// The same for a subscription or a watch. It is higher, so that a session that was admitted can be used. The history
    /// takes what is left below it.
    pub total: u64,
}

impl SteadyLimits {
    /// A threshold near 0 stops all writes, and must not stop reads too. So about a hundred sessions always fit.
    const MIN_THRESHOLD_BYTES: u64 = 3 << 20;

    /// The limits of a daemon with this working memory and shed threshold.
    #[must_use]
    pub fn new(working_memory: u64, shed_at_percent: u8) -> Self {
        let threshold = shed_threshold(working_memory, shed_at_percent).max(Self::MIN_THRESHOLD_BYTES);
        Self { for_sessions: threshold - threshold / 8, total: with_headroom(threshold) }
    }
}

fn shed_threshold(working_memory: u64, shed_at_percent: u8) -> u64 {
    working_memory / 100 * u64::from(shed_at_percent)
}

/// Leaves a sixteenth of a threshold to the requests that are under way.
fn with_headroom(threshold: u64) -> u64 {
    threshold - threshold / 16
}

/// The memory for the history: the log, the ids of messages, and the last message of each flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryMemory {
    /// The [nominal size](max_history_bytes) of the log. The ids and the flows each get a quarter as much.
    pub share: u64,
    /// What the sessions and their streams leave of [`SteadyLimits::total`].
    pub capacity: u64,
    /// What is left of that at present, beside queues, uploads and read buffers.
    pub available: u64,
}

/// What the working memory holds besides the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherUsage {
    /// Sessions and their streams.
    pub steady: u64,
    /// All of it, with queues, uploads and read buffers.
    pub total: u64,
}

impl HistoryMemory {
    /// The memory for a history with this `share`, in a daemon with this working memory and shed threshold.
    #[must_use]
    pub fn new(share: u64, working_memory: u64, shed_at_percent: u8, others: OtherUsage) -> Self {
        Self {
            share,
            capacity: SteadyLimits::new(working_memory, shed_at_percent).total.saturating_sub(others.steady),
            available: with_headroom(shed_threshold(working_memory, shed_at_percent)).saturating_sub(others.total),
        }
    }
}

/// Tracks how much of a fixed number of bytes is reserved.
///
/// Messages and read buffers are counted by their owners. Methods that need their bytes take them as `others`.
#[derive(Clone, Copy, Debug)]
pub struct MemoryBudget {
    limit: u64,
    reserved: u64,
}

impl MemoryBudget {
    /// Creates an unused budget of `limit` bytes.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self { limit, reserved: 0 }
    }

    /// Changes the limit. What is reserved stays reserved, even above it.
    pub fn resize(&mut self, limit: u64) {
        self.limit = limit;
    }

    /// The number of bytes in the budget.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Reserves `bytes`, even above the limit. Ask [`Self::has_room`] first where the work can be rejected.
    pub fn reserve(&mut self, bytes: u64) {
        self.reserved = self.reserved.saturating_add(bytes);
    }

    /// Releases bytes that were reserved.
    pub fn release(&mut self, bytes: u64) {
        debug_assert!(bytes <= self.reserved, "released more than was reserved");
        self.reserved = self.reserved.saturating_sub(bytes);
    }

    /// The number of reserved bytes.
    #[must_use]
    pub fn reserved(&self) -> u64 {
        self.reserved
    }

    /// Whether `bytes` more, besides the reserved ones and `others`, stay within `percent` of the limit.
    #[must_use]
    pub fn has_room(&self, others: u64, bytes: u64, percent: u8) -> bool {
        let used = self.reserved.saturating_add(others).saturating_add(bytes);
        u128::from(used) * 100 <= u128::from(self.limit) * u128::from(percent)
    }

    /// Bytes that may be lent to [QUIC's windows](overlay_protocol::quic_window): those that are unused below `percent` of the
    /// limit. A loan can't be recalled at once when the budget fills, so they are at most a sixteenth of the limit.
    #[must_use]
    pub fn spare(&self, others: u64, percent: u8) -> u64 {
        let threshold = shed_threshold(self.limit, percent);
        let used = self.reserved.saturating_add(others);
        threshold.saturating_sub(used).min(self.limit / 16)
    }

    /// Bytes that a further upload must leave free below `percent` of the limit, while open uploads have reserved
    /// `upload_bytes`.
    ///
    /// Many uploads at once may be the start of a burst, and more may wait in sockets that the daemon has not read yet. A
    /// container's limit counts those too. The memory above the threshold covers only some sockets. Reserving memory for all
    /// others would reject even one upload beside a thousand idle sessions, so the allowance grows with the open uploads.
    /// `sessions` stands for the sockets, although not every session has one over TCP.
    ///
    /// The history is not evicted for the allowance: a rejected upload is repeated, but an evicted message may be a gap.
    ///
    /// The factor of one and a half is measured, by the case `burst_of_uploads` of the tier `memory`. With less, a full
    /// Micronode comes close to its container's limit. With more, it accepts fewer messages than it could.
    #[must_use]
    pub fn socket_allowance(&self, upload_bytes: u64, sessions: usize, percent: u8) -> u64 {
        let in_sockets = sessions as u64 * INITIAL_RECEIVE_BUFFER_BYTES;
        let above_threshold = self.limit.saturating_sub(shed_threshold(self.limit, percent));
        let uncovered = in_sockets.saturating_sub(above_threshold);
        uncovered.min(upload_bytes + upload_bytes / 2)
    }

    /// How full the budget is together with `others`, 0 to 100.
    #[must_use]
    pub fn utilization(&self, others: u64) -> u8 {
        utilization(self.reserved.saturating_add(others), self.limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_memory_is_spare_at_the_threshold() {
        let mut budget = MemoryBudget::new(1_600);
        budget.reserve(1_000);
        assert_eq!([0, 250, 280, u64::MAX].map(|others| budget.spare(others, 80)), [100, 30, 0, 0]);
    }

    /// Sums saturate, and nothing fits above the limit.
    #[test]
    fn m1_the_budget_holds_at_its_edges() {
        let mut budget = MemoryBudget::new(1_000);
        assert!(budget.has_room(0, 1_000, 100) && !budget.has_room(0, 1_001, 100));
        assert!(budget.has_room(300, 500, 80) && !budget.has_room(301, 500, 80));
        assert!(!budget.has_room(u64::MAX, u64::MAX, 100));
        budget.reserve(600);
        let full = [0, 400, u64::MAX].map(|others| budget.utilization(others));
        assert_eq!((budget.reserved(), full), (600, [60, 100, 100]));
        budget.resize(300);
        assert_eq!((budget.reserved(), budget.utilization(0), budget.has_room(0, 0, 100)), (600, 100, false));
        budget.release(600);
        assert_eq!((budget.reserved(), budget.utilization(0)), (0, 0));
    }
}
