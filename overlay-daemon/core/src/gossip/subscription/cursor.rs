//! Subscribers read at their own pace, and a slow one must neither hold up the others nor take unbounded memory. So a
//! subscription has no backlog of its own, only a [`Cursor`] in the log.
//!
//! ```text
//!  Waiting ──▶ Behind ──── reaches the end of the log ───▶ Live
//!                ▲                                           │
//!                └───────────── its queue is full ───────────┘
//! ```
//!
//! A live subscription is offered each entry as soon as it is logged. One that is behind reads the log whenever its
//! queue has capacity, and gets a gap if the log evicts what it has not read.
//!
//! A *resumable* subscription is also sent Progress records. They tell it its *position*, which is the set of
//! counts with which it can resume at any daemon, and its *doubt*, which is the reason why it is not current. A
//! position *in the log* is something else: the index of an entry in this daemon's log.

use overlay_protocol::control::{Follow, MAX_TOPICS, START_DELAY_MS};
use overlay_protocol::counts::{Cause, Counts, Serial};
use overlay_protocol::identity::{TenantId, Topic, TopicFilter};
use overlay_protocol::message::MessageId;
use overlay_protocol::record::{Progress, Reached};
use overlay_protocol::time::Millis;

use super::events::{Events, Step};
use super::progress::{ProgressReporter, Report, progress_record};
use super::selection::{Selection, SentGap};
use crate::gossip::ledger::{DaemonDoubt, Ledger, MAX_LAG_MS};
use crate::gossip::links::SyncState;
use crate::gossip::state::context::Context;
use crate::gossip::state::log::{Delivery, Disposition, Entry, Log};
use crate::gossip::summary::is_wanted;

/// The estimated bytes that a set of counts takes, besides its entries.
const COUNTS_BASE_BYTES: u64 = 256;
/// The estimated bytes that each count takes.
const BYTES_PER_COUNT: u64 = 32;

/// Where a subscription has asked to begin. Without counts and without a message, it begins by time.
#[derive(Debug, Default)]
struct RequestedStart {
    counts: Option<Counts>,
    /// See [`Follow::visited`].
    visited: Counts,
    /// The last message that this same daemon delivered to it.
    after: Option<MessageId>,
    /// Without counts and without a message, it gets a gap for what was published since then and is gone.
    needed_since: Millis,
}

/// What a subscription is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionKind {
    /// Only messages and gaps.
    Plain,
    /// Also its position and its doubt.
    Resumable,
}

#[derive(Debug)]
enum Phase {
    /// The daemon can't say yet where the subscription begins.
    Waiting(RequestedStart),
    /// It reads the log.
    Behind {
        /// How many of its messages wait in the log, at least. A gap reports this number if they are evicted.
        unread: u32,
        /// Whether it has failed to keep up, as opposed to having just begun in the past.
        is_slow: bool,
    },
    /// It is offered each new entry.
    Live,
}

/// The state of a subscription in the daemon.
#[derive(Debug)]
pub struct Cursor {
    tenant: TenantId,
    topics: Vec<TopicFilter>,
    phase: Phase,
    began_at: Millis,
    /// When the wait began for the origins that a resumed position names, and that this daemon doesn't know yet. That is
    /// before `began_at` if an earlier subscription has named them too.
    awaits_origins_since: Millis,
    /// While it is behind, the position in the log of the next entry to read.
    next: u64,
    /// [`Self::offer`] ignores the entries before this position in the log. They were offered already, or the
    /// subscription gets them by reading the log.
    next_offer: u64,
    selection: Selection,
    /// The topics of the gaps that it gets next. None stands for any topic.
    pending_gaps: Vec<Option<Topic>>,
    /// None unless the subscription is resumable.
    reporter: Option<ProgressReporter>,
    /// Whether it is no longer offered new entries. Its position must then not follow the log.
    is_draining: bool,
    memory: u64,
}

/// Beginning.
impl Cursor {
    /// Begins a subscription, and returns the first progress for a resumable subscription. None if the tenant is not
    /// carried here.
    pub(in crate::gossip) fn new(
        cx: &mut Context,
        tenant: TenantId,
        request: Follow,
        kind: SubscriptionKind,
        now: Millis,
    ) -> Option<(Self, Progress)> {
        let is_resumable = kind == SubscriptionKind::Resumable;
        let ledger = cx.ledgers.get_mut(&tenant)?;
        let Follow { topics, counts, since_ms, after, visited } = request;
        // Only the origins in `visited` matter. A count above 0 would skip messages.
        let visited: Counts =
            visited.iter().flat_map(Counts::iter).map(|serial| Serial { number: 0, ..serial }).collect();
        let named = counts.as_ref().unwrap_or(&visited);
        let awaits_origins_since = ledger.note_unknown_origins(named, now);
        let memory = if named.is_empty() { 0 } else { COUNTS_BASE_BYTES + BYTES_PER_COUNT * named.len() as u64 };
        let wants_only_new_messages = named.is_empty() && since_ms.is_none() && after.is_none();
        let begins_now = wants_only_new_messages && !ledger.is_starting();
        let since = now.before(since_ms.unwrap_or(0));
        // A client asks for `START_DELAY_MS` more history than it needs. A loss within that margin is no gap.
        let needed_since = since.after(if since_ms.is_some() { START_DELAY_MS } else { 1 });
        let start = RequestedStart { counts, visited, after, needed_since };
        let mut cursor = Self {
            tenant,
            topics,
            phase: if begins_now { Phase::Live } else { Phase::Waiting(start) },
            began_at: now,
            awaits_origins_since,
            next: cx.log.end(),
            next_offer: cx.log.end(),
            selection: Selection { since, ..Selection::default() },
            pending_gaps: Vec::new(),
            reporter: is_resumable.then(ProgressReporter::default),
            is_draining: false,
            memory,
        };
        let progress = if begins_now && is_resumable {
            cursor.begin_following_now(&cx.log, ledger, now)
        } else {
            let doubt = cursor.doubt(&cx.log, ledger, now);
            cursor.tell(doubt, Reached::Unchanged, now)
        };
        Some((cursor, progress))
    }

    /// Gives a resumable subscription that wants only new messages its first position.
    fn begin_following_now(&mut self, log: &Log, ledger: &Ledger, now: Millis) -> Progress {
        let positions = ledger.positions();
        self.selection.covered = positions.backlog();
        let doubt = self.doubt(log, ledger, now);
        let first_position = self.reach_end_of_log(ledger);
        let progress = self.tell(doubt, first_position, now);

        // The log may have messages that this position does not cover, such as those ahead of a hole. The subscription
        // reads them now. Otherwise it would get these old messages only when it resumes from this position.
        let log_has_uncovered_messages = !positions.is_exact();
        if log_has_uncovered_messages {
            // While it reads them, it skips what its position covers.
            for serial in positions.logged_counts().iter() {
                self.selection.covered.raise(serial);
            }
            let resumption = positions.resume(&mut self.selection.covered, &[]);
            self.next = resumption.position.unwrap_or(log.end());
            self.phase = Phase::Behind { unread: 0, is_slow: false };
        }
        progress
    }

    /// Finds the place in the log at which a waiting subscription begins, if the daemon can say that by now.
    fn try_to_begin(&mut self, log: &Log, ledger: &Ledger, now: Millis) {
        let Phase::Waiting(start) = &mut self.phase else { return };
        // Counts leave out retired origins. A daemon that does not know their retirements would misread them.
        if ledger.is_starting() || (ledger.may_lack_retirements(now) && start.counts.is_some()) {
            return;
        }
        let RequestedStart { counts, visited, after, needed_since } = std::mem::take(start);
        self.phase = Phase::Behind { unread: 0, is_slow: false };
        self.next_offer = log.end();

        if counts.is_none()
            && let Some(reporter) = &mut self.reporter
        {
            reporter.request_reset();
        }
        // A late message could not be delivered here, so it does not show how far the subscription has read this log.
        let last_delivered = after.filter(|id| !log.is_late(id));
        match (counts, last_delivered.and_then(|id| log.position(&id))) {
            (Some(counts), Some(last)) if self.may_have_read(last, &counts, log, ledger) => {
                self.begin_after(last, counts, ledger);
            }
            (Some(counts), _) => self.begin_at_counts(counts, log, ledger),
            (None, Some(last)) => self.begin_after(last, visited, ledger),
            (None, None) => {
                self.next = log.position_at(self.selection.since);
                self.selection.covered = visited;
                // Even a subscription to new messages may have waited for longer than the mesh keeps them.
                self.add_gaps(ledger.positions().gone_since(needed_since, &self.topics));
            }
        }
    }

    /// Whether a subscription with these counts can have read this log up to the position `last`. It names its last message
    /// only by its id, which the log may have had before.
    ///
    /// Each message that came with its number has raised the counts, so they must cover those. Overtakers, and the origins
    /// that the counts have no room for, are skipped on the subscription's word. For that, `last` must be the only entry
    /// that it can mean, or one that its counts cover.
    fn may_have_read(&self, last: u64, counts: &Counts, log: &Log, ledger: &Ledger) -> bool {
        let is_meant = |entry: &Entry| !entry.may_be_second_copy || entry.serials().any(|serial| counts.covers(serial));
        if !log.at(last).is_some_and(is_meant) {
            return false;
        }
        let positions = ledger.positions();
        let mut counts = counts.clone();
        positions.add_left_out(&mut counts);
        let resumption = positions.resume(&mut counts, &self.topics);
        let is_unread = |entry: &Entry| {
            let is_on_its_topics = entry.tenant == self.tenant && is_wanted(&self.topics, entry.topic());
            let is_covered = entry.serials().any(|serial| counts.covers(serial));
            is_on_its_topics && entry.disposition == Disposition::InOrder && !is_covered
        };
        let first_uncovered = resumption.position.unwrap_or(log.end()).max(log.start());
        let mut skipped = (first_uncovered..=last).filter_map(|position| log.at(position));
        resumption.gaps.is_empty() && !skipped.any(is_unread)
    }

    /// Begins right after the entry at `position` in the log, and skips what `counts` cover.
    fn begin_after(&mut self, position: u64, counts: Counts, ledger: &Ledger) {
        self.next = position + 1;
        self.selection.stop_skipping_by_time();
        self.selection.covered = counts;
        ledger.positions().add_implied(&mut self.selection.covered);
    }

    /// Begins at the first entry that `counts` don't cover. Queues gaps for the uncovered messages that are gone.
    fn begin_at_counts(&mut self, mut counts: Counts, log: &Log, ledger: &Ledger) {
        let resumption = ledger.positions().resume(&mut counts, &self.topics);
        self.next = resumption.position.unwrap_or(log.end()).max(log.start());
        self.selection.stop_skipping_by_time();
        self.selection.covered = counts;
        self.selection.losses_from = log.end();
        self.add_gaps(resumption.gaps);
    }
}

/// What the daemon asks and tells a cursor.
impl Cursor {
    /// The topics that the subscription asks for.
    #[must_use]
    pub fn topics(&self) -> &[TopicFilter] {
        &self.topics
    }

    /// An estimate of the bytes that its counts take. It never changes.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.memory
    }

    /// The position in the log of its next entry, if it is behind.
    #[must_use]
    pub fn behind_at(&self) -> Option<u64> {
        matches!(self.phase, Phase::Behind { .. }).then_some(self.next)
    }

    /// Whether [`Engine::read`](crate::gossip::Engine::read) has anything to do for it.
    #[must_use]
    pub fn needs_reading(&self) -> bool {
        let is_position_due = self.reporter.as_ref().is_some_and(ProgressReporter::is_position_due);
        !matches!(self.phase, Phase::Live) || !self.pending_gaps.is_empty() || is_position_due
    }

    /// Arranges that a resumable subscription is told its position as soon as it has read the log.
    pub fn request_progress(&mut self) {
        if !self.is_draining
            && let Some(reporter) = &mut self.reporter
        {
            reporter.request_position();
        }
    }

    /// Handles the start of the daemon's drain, after which the subscription is offered no new entries. `log_end` is
    /// the end of the log at this moment. A live subscription reads what is logged from there on, and is then told its
    /// last position.
    pub fn handle_drain(&mut self, log_end: u64) {
        match self.phase {
            // It has not begun, so there is nothing to read and no position to tell.
            Phase::Waiting(_) => {
                self.phase = Phase::Live;
                self.reporter = None;
            }
            Phase::Live if self.reporter.is_some() => {
                // It counts as slow, so that it skips to the end of the log if its unread messages are evicted.
                self.phase = Phase::Behind { unread: 0, is_slow: true };
                self.next = log_end;
            }
            Phase::Live | Phase::Behind { .. } => {}
        }
        self.request_progress();
        self.is_draining = true;
    }

    /// Offers the subscription a new entry on one of its topics. Its queue can take `capacity` more frames.
    pub fn offer(&mut self, Delivery { position, entry }: &Delivery, log_end: u64, capacity: usize) -> Step {
        if matches!(self.phase, Phase::Waiting(_)) || *position < self.next_offer {
            return Step::Done;
        }
        self.next_offer = position + 1;
        let Some(events) = self.events(*position, entry) else { return Step::Done };
        if let Phase::Behind { unread, .. } = &mut self.phase {
            *unread = unread.saturating_add(events.message_count());
            return Step::Done;
        }
        if events.frame_count() > capacity {
            self.phase = Phase::Behind { unread: events.message_count(), is_slow: true };
            self.next = *position;
            return Step::Full;
        }
        self.send(events, log_end)
    }

    /// Checks whether the last progress of a resumable subscription is stale, and if so makes a new one due.
    ///
    /// `has_news` says that a ledger has changed, perhaps by a new retirement. The retired origins that the
    /// subscription's counts imply are then added to what it skips.
    pub(in crate::gossip) fn review(&mut self, cx: &Context, has_news: bool, now: Millis) {
        let Some(ledger) = cx.ledger(self.tenant) else { return };
        if self.reporter.is_none() || self.is_draining {
            return;
        }
        if has_news && !self.selection.covered.is_empty() {
            ledger.positions().add_implied(&mut self.selection.covered);
        }
        let cause = self.doubt(&cx.log, ledger, now).map(|doubt| doubt.cause);
        if let Some(reporter) = &mut self.reporter {
            reporter.review(cause, now);
        }
    }

    /// Turns a resumable subscription into a plain one.
    #[cfg(test)]
    pub(in crate::gossip) fn stop_following(&mut self) {
        self.reporter = None;
    }
}

/// Reading the log.
impl Cursor {
    /// Reads the subscription's next events, if they fit into `capacity` frames.
    ///
    /// `lookups` is the number of log entries that may still be examined. Each entry lowers it by one, and at zero the
    /// result is [`Step::Full`].
    pub(in crate::gossip) fn read(&mut self, cx: &Context, capacity: usize, lookups: &mut u32, now: Millis) -> Step {
        let Some(ledger) = cx.ledger(self.tenant) else { return Step::Done };
        let log = &cx.log;
        self.try_to_begin(log, ledger, now);
        if capacity == 0 {
            return if self.needs_reading() { Step::Full } else { Step::Done };
        }
        loop {
            self.give_up_unknown_origins(ledger, now);
            if let Some(topic) = self.pending_gaps.pop() {
                return self.send(Events::gap(0, topic), log.end());
            }
            self.go_live_at_end(log);
            if let Some(progress) = self.take_progress(cx, ledger, now) {
                return Step::Send(Events::progress(progress));
            }
            let step = match self.phase {
                Phase::Waiting(_) => Some(Step::Waiting),
                Phase::Live => Some(Step::Done),
                Phase::Behind { .. } if self.next < log.start() => self.skip_evicted(log),
                Phase::Behind { .. } => self.replay(log, capacity, lookups),
            };
            if let Some(step) = step {
                return step;
            }
        }
    }

    /// Reports a gap if the subscription names origins that this daemon should have heard of by now. The mesh has lost
    /// them, and with them their messages.
    fn give_up_unknown_origins(&mut self, ledger: &Ledger, now: Millis) {
        let positions = ledger.positions();
        if positions.has_unknown(&self.selection.covered)
            && positions.would_know_origins(self.awaits_origins_since, now)
        {
            positions.remove_unknown(&mut self.selection.covered);
            self.add_gaps([None]);
        }
    }

    fn go_live_at_end(&mut self, log: &Log) {
        if !matches!(self.phase, Phase::Behind { .. }) || self.next < log.end() {
            return;
        }
        self.phase = Phase::Live;
        self.next_offer = log.end();
        if let Some(reporter) = &mut self.reporter
            && !reporter.was_told_current()
        {
            reporter.request_position();
        }
    }

    /// Moves past the entries that the log has evicted. Returns None if reading goes on.
    ///
    /// A subscription that is not marked as slow goes on with the oldest entry, and is marked if it has lost messages.
    /// If a slow one has lost messages, it skips to the end of the log, because the oldest entries would be evicted
    /// before it has read them too.
    fn skip_evicted(&mut self, log: &Log) -> Option<Step> {
        let evicted = log.evicted_since(self.tenant, self.next).filter(|topic| is_wanted(&self.topics, *topic));
        let gaps: Vec<Option<Topic>> = evicted.map(|topic| topic.cloned()).collect();
        let Phase::Behind { unread, is_slow } = &mut self.phase else { return Some(Step::Done) };
        let has_lost_messages = !gaps.is_empty();
        if has_lost_messages && *is_slow {
            let missed = std::mem::take(unread);
            self.next = log.end();
            self.request_progress();
            return Some(Step::Overflow(Events::gap(missed, self.only_topic())));
        }
        if has_lost_messages {
            *is_slow = true;
        }
        self.next = log.start();
        self.add_gaps(gaps);
        None
    }

    /// Reads up to the next entry that the subscription gets. Returns None at the end of the log.
    fn replay(&mut self, log: &Log, capacity: usize, lookups: &mut u32) -> Option<Step> {
        while let Some(entry) = log.at(self.next) {
            let is_on_its_topics = entry.tenant == self.tenant && is_wanted(&self.topics, entry.topic());
            let events = if is_on_its_topics { self.events(self.next, entry) } else { None };
            let is_too_large = events.as_ref().is_some_and(|events| events.frame_count() > capacity);
            if *lookups == 0 || is_too_large {
                return Some(Step::Full);
            }
            *lookups -= 1;
            self.next += 1;
            if let Some(events) = events {
                if let Phase::Behind { unread, .. } = &mut self.phase {
                    *unread = unread.saturating_sub(events.message_count());
                }
                return Some(self.send(events, log.end()));
            }
        }
        None
    }

    fn events(&self, position: u64, entry: &Entry) -> Option<Events> {
        self.selection.events(position, entry, self.reporter.is_some())
    }

    /// Returns the step that sends a message or a gap, and notes that it is sent. A gap for any topic is narrowed to
    /// the topic of a subscription that has only one.
    fn send(&mut self, mut events: Events, log_end: u64) -> Step {
        if let Some(reporter) = &mut self.reporter {
            reporter.handle_events();
        }
        if let Some(topic) = events.lone_gap_topic_mut() {
            self.selection.last_gap = Some(SentGap { topic: topic.clone(), log_end });
            if topic.is_none() {
                *topic = self.only_topic();
            }
        }
        Step::Send(events)
    }

    /// The topic of a subscription that asks for exactly one.
    fn only_topic(&self) -> Option<Topic> {
        if let [filter] = &self.topics[..] { filter.topic() } else { None }
    }

    /// Queues a gap for each of these topics. If they are many, it queues one gap for any topic.
    fn add_gaps(&mut self, topics: impl IntoIterator<Item = Option<Topic>>) {
        self.pending_gaps.extend(topics);
        if self.pending_gaps.len() > MAX_TOPICS || self.pending_gaps.contains(&None) {
            self.pending_gaps = vec![None];
        }
    }
}

/// Telling a resumable subscription its position and its doubt.
impl Cursor {
    /// Why the subscription is not current. None if it is.
    fn doubt(&self, log: &Log, ledger: &Ledger, now: Millis) -> Option<DaemonDoubt> {
        if let Some(doubt) = ledger.doubt_at(now) {
            return Some(doubt);
        }
        let positions = ledger.positions();
        if positions.has_unknown(&self.selection.covered) {
            return Some(DaemonDoubt { cause: Cause::UnknownPosition, since: self.began_at });
        }
        let was_current = self.reporter.as_ref().is_some_and(ProgressReporter::was_told_current);
        let is_behind = match self.phase {
            Phase::Waiting(_) => true,
            Phase::Behind { .. } => !was_current || log.age_ms(self.next, now) > MAX_LAG_MS,
            // The announcement that ends a resumable subscription's doubt may also show that messages are lost, or name
            // origins with old messages. So the doubt lasts until the ledger has reviewed it, and has fetched these.
            Phase::Live => !was_current && (ledger.needs_review() || positions.lacks_history()),
        };
        is_behind.then_some(DaemonDoubt { cause: Cause::Behind, since: now })
    }

    /// Takes what a resumable subscription must be told now.
    fn take_progress(&mut self, cx: &Context, ledger: &Ledger, now: Millis) -> Option<Progress> {
        let doubt = self.doubt(&cx.log, ledger, now);
        let cause = doubt.map(|doubt| doubt.cause);
        let has_read_log = matches!(self.phase, Phase::Live) && !self.must_filter_backlog(cx, ledger);
        let report = self.reporter.as_mut()?.take_report(cause, has_read_log)?;
        let reached = match report {
            Report::Position => self.reach_end_of_log(ledger),
            Report::NoCounts => Reached::Uncounted,
            Report::Doubt => Reached::Unchanged,
        };
        Some(self.tell(doubt, reached, now))
    }

    /// The position of a subscription that has read the whole log.
    ///
    /// From now on, it skips only what that position lists beyond the log. A sidecar lets others join by the position, and
    /// they would miss the messages of an origin that it leaves out.
    fn reach_end_of_log(&mut self, ledger: &Ledger) -> Reached {
        let positions = ledger.positions();
        let reached = positions.at_end_of_log(&self.selection.covered);
        self.selection.covered.retain(|serial| positions.is_beyond_log(serial));
        if let Reached::Counts { counts, .. } = &reached {
            self.selection.covered.retain(|serial| counts.lists(serial.origin));
        }
        reached
    }

    /// Whether the subscription must go on skipping messages by their age, because a connected peer has old messages
    /// that are not logged here yet. It must not be told its position meanwhile, because [`Self::tell`] then ends the
    /// skipping.
    fn must_filter_backlog(&self, cx: &Context, ledger: &Ledger) -> bool {
        if !self.selection.skips_by_time() {
            return false;
        }
        let peer_has_more_of = |origin| {
            let connected = cx.links.exchanges(self.tenant).filter(|exchange| exchange.state() != SyncState::Down);
            let mut peer_counts = connected.filter_map(|exchange| exchange.claim(origin));
            peer_counts.any(|peer_count| peer_count.have > ledger.logged(origin))
        };
        ledger.positions().backlog().iter().any(|serial| peer_has_more_of(serial.origin))
    }

    /// Makes a Progress record, and notes that it is sent.
    fn tell(&mut self, doubt: Option<DaemonDoubt>, reached: Reached, now: Millis) -> Progress {
        if matches!(reached, Reached::Counts { .. }) {
            // A position promises that the subscription gets every message beyond its counts. So from now on, none may
            // be skipped for its age.
            self.selection.stop_skipping_by_time();
        }
        let progress = progress_record(doubt, reached, now);
        if let Some(reporter) = &mut self.reporter {
            reporter.handle_told(&progress, now);
        }
        progress
    }
}
