//! The bookkeeping of one tenant: what this daemon has of each origin, which origins are within reach, and what follows
//! from that. `docs/completeness.md` states the invariant, and why these rules keep it.

mod sequence;
mod members;
mod retirements;
mod currency;
mod table;
mod newcomers;
mod review;
mod position;

use std::collections::{BTreeMap, BTreeSet};

use self::members::{Rows, View};
use self::newcomers::Newcomers;
use self::retirements::Retirements;
use super::message::Message;
use super::summary::Mark;
use crate::counts::{Cause, Serial};
use crate::identity::{Incarnation, Topic};
use crate::record::{Name, Row, Trace};
use crate::time::Millis;

pub use currency::Doubt;
pub(crate) use currency::MAX_LAG_MS;
pub(crate) use currency::Pursuit;
pub(super) use members::REMOVED;
pub(super) use review::Surroundings;
pub(super) use sequence::{Sequence, Slot, Stored};
pub(super) use table::Changes;

/// Origins that are known, at most. A message of a further one is counted under this daemon's own.
pub(crate) const MAX_ORIGINS: usize = 8_192;
/// Bytes that all summaries may take, and as many all rows. Summaries beyond it forget their topics.
const MAX_TABLE_BYTES: u64 = 4 << 20;
/// An estimate of the memory that an origin takes besides its row and summary, and of that for a retirement.
const ORIGIN_BYTES: u64 = 320;

/// Messages that this daemon will never have. Subscriptions that want them get a gap.
#[derive(Clone, Debug)]
pub struct Loss {
    /// None if it is unknown.
    pub topic: Option<Topic>,
    /// How many, at least. 0 if that is unknown.
    pub missed: u32,
    /// When the newest one was published.
    pub published_at: Millis,
    /// The number of the newest one.
    pub serial: Option<Serial>,
}

/// The counts of one tenant.
#[derive(Debug)]
pub(super) struct Ledger {
    own: Incarnation,
    sequences: BTreeMap<Incarnation, Sequence>,
    /// The origins that a position may have to list: all but most of the retired ones.
    listed: BTreeSet<Incarnation>,
    /// The highest own number that a peer has.
    shared: u64,
    retirements: Retirements,
    membership: Membership,
    newcomers: Newcomers,
    state: State,
    history: History,
    /// What peers have not been told yet.
    changes: Changes,
    /// What the log has not been told yet.
    losses: Vec<Loss>,
    /// The origins whose last write has changed, or that were forgotten, since values last asked.
    untaken_writes: BTreeSet<Incarnation>,
    summary_bytes: u64,
}

#[derive(Debug, Default)]
struct Membership {
    rows: Rows,
    bytes: u64,
    view: View,
    /// Rows have changed since the view was made.
    is_stale: bool,
    /// The origins that have ended and are not retired: since when, and with which count.
    ending: BTreeMap<Incarnation, (Millis, u64)>,
    /// How often this daemon has retired origins whose end nobody could report.
    losses: u64,
}

#[derive(Debug)]
struct State {
    /// None once the daemon has what was published before its start.
    starting: Option<review::Start>,
    /// When the mesh last had a daemon that does not count, or was still recovering from that. None if it is over.
    mixed_at: Option<Millis>,
    pursuit: Pursuit,
    doubt: Option<Doubt>,
    current_since: Millis,
    /// When it was last isolated or in a partition.
    cut_at: Option<Millis>,
    /// Subscriptions must be told of a change.
    has_news: bool,
}

#[derive(Debug)]
struct History {
    /// No daemon knows what was published before.
    born_at: Millis,
    /// When the newest message that is gone was published.
    gone_at: Millis,
    /// When an old message last arrived: there may be more.
    backlog_at: Millis,
}

impl Ledger {
    pub(super) fn new(own: Incarnation, name: Name, now: Millis) -> Self {
        let mut ledger = Self {
            own,
            sequences: BTreeMap::new(),
            listed: BTreeSet::new(),
            shared: 0,
            retirements: Retirements::default(),
            membership: Membership::default(),
            newcomers: Newcomers::default(),
            state: State {
                starting: Some(review::Start::new(now)),
                mixed_at: None,
                pursuit: Pursuit::default(),
                doubt: Some(Doubt { cause: Cause::Starting, since: now }),
                current_since: now,
                cut_at: None,
                has_news: false,
            },
            history: History { born_at: now, gone_at: Millis(0), backlog_at: Millis(0) },
            changes: Changes::default(),
            losses: Vec::new(),
            untaken_writes: BTreeSet::new(),
            summary_bytes: 0,
        };
        ledger.add_origin(own);
        ledger.set_row(Row::new(own, name));
        ledger
    }

    pub(super) fn sequence(&self, origin: Incarnation) -> Option<&Sequence> {
        self.sequences.get(&origin)
    }

    /// See [`Sequence::have`].
    pub(super) fn have(&self, origin: Incarnation) -> u64 {
        self.sequence(origin).map_or(0, Sequence::have)
    }

    pub(super) fn passed(&self, origin: Incarnation) -> u64 {
        self.sequence(origin).map_or(0, Sequence::passed)
    }

    fn add_origin(&mut self, origin: Incarnation) {
        self.sequences.entry(origin).or_insert_with(|| {
            self.changes.counts.insert(origin);
            self.listed.insert(origin);
            Sequence::default()
        });
    }

    /// Whether an origin is known, or now is since there is capacity for it.
    fn admit(&mut self, origin: Incarnation) -> bool {
        if self.sequences.len() < MAX_ORIGINS {
            self.add_origin(origin);
        }
        self.sequences.contains_key(&origin)
    }

    /// The number of this daemon's next entry.
    pub(super) fn next_serial(&self) -> Serial {
        Serial { origin: self.own, number: self.have(self.own) + 1 }
    }

    /// Whether a peer's message may take this number. Among honest peers, a number stands for one message only.
    pub(super) fn is_free(&mut self, Serial { origin, number }: Serial) -> bool {
        origin != self.own && self.admit(origin) && self.sequence(origin).is_some_and(|known| known.is_free(number))
    }

    /// Changes a sequence, and passes what can be passed then.
    fn change<T>(&mut self, origin: Incarnation, change: impl FnOnce(&mut Sequence) -> T) -> Option<T> {
        let sequence = self.sequences.get_mut(&origin)?;
        let told = |sequence: &Sequence| (sequence.have(), sequence.heard());
        let before = told(sequence);
        let bytes = sequence.summary().memory();
        let result = change(sequence);
        if origin != self.own {
            sequence.hear(sequence.have());
        }
        self.summary_bytes = self.summary_bytes + sequence.summary().memory() - bytes;
        if self.summary_bytes > MAX_TABLE_BYTES {
            self.summary_bytes -= sequence.summary().memory();
            sequence.summary_mut().trim(0);
        }
        if before != told(sequence) {
            self.changes.counts.insert(origin);
            self.listed.insert(origin);
        }
        self.pass(origin);
        Some(result)
    }

    /// A retirement is passed only after everything of its origin. This daemon's own must also have reached a peer, or
    /// a position could depend on an entry that dies with this process.
    fn pass(&mut self, origin: Incarnation) {
        let Some(sequence) = self.sequences.get(&origin).filter(|known| known.passed() < known.have()) else { return };
        let is_passable = |(number, last): &(u64, Serial)| {
            self.passed(last.origin) >= last.number && (origin != self.own || *number <= self.shared)
        };
        let limit = sequence.open_retirements().find(|entry| !is_passable(entry)).map_or(u64::MAX, |(at, _)| at - 1);
        self.sequences.entry(origin).and_modify(|sequence| sequence.pass(limit));
    }

    /// Adds a message with a free number, or with [`Self::next_serial`].
    pub(super) fn insert(&mut self, serial: Serial, stored: Stored) {
        self.change(serial.origin, |sequence| sequence.insert(serial.number, stored));
    }

    /// A message was logged. Returns whether everything before this number of it was too.
    pub(super) fn handle_logged(&mut self, serial: Serial, message: &Message, position: u64) -> bool {
        self.change(serial.origin, |sequence| sequence.handle_logged(serial.number, message.id, position));
        self.passed(serial.origin) >= serial.number
    }

    /// A message was evicted. Returns whether this number of it stays counted.
    pub(super) fn handle_evicted(&mut self, serial: Serial, message: &Message) -> bool {
        self.history.gone_at = self.history.gone_at.max(message.published_at);
        self.change(serial.origin, |sequence| sequence.handle_evicted(serial.number, message)).unwrap_or(true)
    }

    /// A peer has no message with the next number of an origin.
    pub(super) fn handle_lost(&mut self, origin: Incarnation, trace: Trace, now: Millis) {
        let serial = Serial { origin, number: trace.number };
        if serial.number == self.have(origin) + 1 && self.is_free(serial) {
            self.push_lost(origin, trace.topic, now.before(trace.age_ms));
        }
    }

    fn push_lost(&mut self, origin: Incarnation, topic: Option<Topic>, at: Millis) {
        let serial = Serial { origin, number: self.have(origin) + 1 };
        self.report(serial, topic.clone(), at);
        self.change(origin, |sequence| sequence.push_lost(topic, at));
    }

    /// Gives up the numbers up to `base`, of which only these traces are left.
    pub(super) fn skip(&mut self, base: Serial, traces: &[Trace], now: Millis) {
        let origin = base.origin;
        let passed = self.passed(base.origin);
        let mark = |trace: &Trace| Mark { number: trace.number, at: now.before(trace.age_ms) };
        for trace in traces {
            self.history.gone_at = self.history.gone_at.max(mark(trace).at);
            // No subscription has begun while the daemon starts.
            if trace.number > passed && !self.is_starting() {
                self.report(Serial { origin, number: trace.number }, trace.topic.clone(), mark(trace).at);
            }
        }
        self.change(origin, |sequence| {
            traces.iter().for_each(|trace| sequence.summary_mut().add(trace.topic.as_ref(), mark(trace)));
            sequence.skip_to(base.number);
        });
    }

    fn report(&mut self, serial: Serial, topic: Option<Topic>, published_at: Millis) {
        self.history.gone_at = self.history.gone_at.max(published_at);
        self.losses.push(Loss { topic, missed: 0, published_at, serial: Some(serial) });
    }

    /// Takes the losses that are to be logged, before anybody reads a position.
    pub(super) fn take_losses(&mut self) -> Vec<Loss> {
        std::mem::take(&mut self.losses)
    }

    /// Tells peers that an accepted message may have one of this daemon's numbers up to this one, and no other holder.
    pub(super) fn vouch(&mut self, number: u64) {
        self.change(self.own, |sequence| sequence.hear(number));
    }

    /// Nothing is known of what was published before this time, if no earlier one is known.
    pub(super) fn handle_birth(&mut self, at: Millis) {
        self.history.born_at = self.history.born_at.min(at);
    }

    /// The daemon has every message that was published after this time, unless it is not current.
    pub(super) fn complete_since(&self) -> Millis {
        self.history.born_at.max(self.history.gone_at)
    }

    /// An old message has arrived.
    pub(super) fn handle_backlog(&mut self, now: Millis) {
        self.history.backlog_at = now;
    }

    /// When that last happened.
    pub(super) fn backlog_at(&self) -> Millis {
        self.history.backlog_at
    }

    /// Whether the daemon still fetches what was published before its start.
    pub(super) fn is_starting(&self) -> bool {
        self.state.starting.is_some()
    }

    /// Whether counts say what a subscription has. With older daemons they don't: a message then has other numbers in
    /// each part of the mesh.
    pub(super) fn is_counting(&self) -> bool {
        !self.is_starting() && self.state.mixed_at.is_none()
    }

    /// Why the daemon is not current.
    pub(super) fn doubt(&self) -> Option<Doubt> {
        self.state.doubt
    }

    /// When the daemon was last isolated or in a partition.
    pub(super) fn cut_at(&self) -> Option<Millis> {
        self.state.cut_at
    }

    /// Whether a peer runs, and is within reach only through others.
    pub(super) fn lacks_session(&self) -> bool {
        self.membership.view.lacks_session
    }

    /// Whether rows have come that [`Self::doubt`] does not reflect yet.
    pub(super) fn needs_review(&self) -> bool {
        self.membership.is_stale
    }

    /// Whether subscriptions must be told of a change.
    pub(super) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.state.has_news)
    }

    /// An estimate of the memory that it takes. Slots are part of the log's entries.
    pub(super) fn memory(&self) -> u64 {
        let entries = self.sequences.len() + self.retirements.len();
        entries as u64 * ORIGIN_BYTES + self.membership.bytes + self.summary_bytes
    }
}
