//! A daemon must know which messages it lacks, and whether there may be some that it has not even heard of. The ledger
//! is the bookkeeping that answers both questions for one tenant. `docs/design/messages.md` states the invariant, and
//! why these rules keep it.
//!
//! | Module | Question |
//! | --- | --- |
//! | `sequence`, `sequences` | Which numbers of each origin does this daemon have? |
//! | `rows`, `reachability`, `zones`, `membership` | Which origins are within reach, and can a message be hidden with the others? |
//! | `retirements` | Which origins have ended, so that positions need not list them? |
//! | `changes`, `origin_table` | What do peers tell each other about all that? |
//! | `peer_snapshot`, `newcomers` | What does this daemon's own row say about its peers? |
//! | `ended` | When are the last messages of an origin given up, and when is it retired? |
//! | `lag`, `deadlines`, `startup`, `currency` | Has this daemon finished its start, and is it current? |
//! | `unknown_origins`, `position` | Which position does a subscription get, and where does it resume? |

mod sequence;
mod sequences;
mod rows;
mod reachability;
mod zones;
mod membership;
mod retirements;
mod changes;
mod origin_table;
mod peer_snapshot;
mod newcomers;
mod ended;
mod lag;
mod deadlines;
mod startup;
mod currency;
mod unknown_origins;
mod position;

use std::collections::BTreeSet;

pub(super) use changes::Changes;
pub use currency::DaemonDoubt;
use currency::{Currency, StartPhase};
use deadlines::Deadlines;
use ended::EndedOrigins;
pub(crate) use lag::{LagTracker, MAX_LAG_MS};
use membership::Membership;
use newcomers::Newcomers;
use origin_table::OriginTable;
use overlay_protocol::counts::{Counts, MAX_LISTED, Serial};
use overlay_protocol::identity::Incarnation;
use overlay_protocol::record::{Count, Item, Name, Retirement, Row, Series, Stage, Trace};
use overlay_protocol::time::Millis;
pub(super) use peer_snapshot::PeerSnapshot;
use position::Positions;
pub(crate) use rows::{REMOVED, UNMET};
pub(super) use sequence::{SLOT_FOOTPRINT, Sequence, Slot, Stored};
pub use sequences::Loss;
pub(crate) use sequences::MAX_ORIGINS;
use startup::Startup;
use unknown_origins::UnknownOrigins;

use super::message::Message;

/// The bookkeeping of one tenant.
///
/// Messages and what peers announce change the counts at once. The conclusions, such as [`Self::doubt`], change only in
/// [`Self::review`].
#[derive(Debug)]
pub(super) struct Ledger {
    table: OriginTable,
    newcomers: Newcomers,
    /// This daemon's zone, if its peers file excludes it.
    excluded_zone: Option<Name>,
    ended: EndedOrigins,
    unknown_origins: UnknownOrigins,
    /// None once the daemon has the messages from before its start.
    startup: Option<Startup>,
    currency: Currency,
    message_deadlines: Deadlines,
    write_deadlines: Deadlines,
    /// When the mesh began to count. No daemon knows what was published before.
    mesh_started_at: Millis,
    /// When an old message last arrived. Shortly after that, more of them are likely to come.
    old_message_at: Millis,
    /// The highest number of this daemon's own origin that a peer has confirmed.
    highest_confirmed: u64,
    /// Whether subscriptions must be told of a change.
    has_news: bool,
    /// The origins that a position lists, at most. Only tests lower it.
    pub(super) max_listed: usize,
}

/// Drawing conclusions, and reading them.
impl Ledger {
    pub(super) fn new(own: Incarnation, name: Name, now: Millis) -> Self {
        Self {
            table: OriginTable::new(own, name),
            newcomers: Newcomers::new(name),
            excluded_zone: None,
            ended: EndedOrigins::default(),
            unknown_origins: UnknownOrigins::default(),
            startup: Some(Startup::new(now)),
            currency: Currency::new(now),
            message_deadlines: Deadlines::default(),
            write_deadlines: Deadlines::default(),
            mesh_started_at: now,
            old_message_at: Millis(0),
            highest_confirmed: 0,
            has_news: false,
            max_listed: MAX_LISTED,
        }
    }

    /// Updates this daemon's row, and decides which origins have ended, whether the daemon is still starting, and
    /// whether it is current.
    pub(super) fn review(&mut self, snapshot: &PeerSnapshot, now: Millis) {
        // This wakes the subscriptions that stay in doubt until new rows are reviewed.
        self.has_news |= self.needs_review();
        self.review_own_row(snapshot, now);
        if snapshot.peers.is_empty() {
            self.table.sequences.waive_replication();
        }
        self.review_ended_origins(snapshot, now);
        self.table.sequences.advance_all_logged();
        self.review_startup(snapshot, now);
        self.review_currency(snapshot, now);
        if let Some(until) = self.currency.known_everywhere_until(now) {
            self.table.retirements.settle(until);
        }
        self.table.unlist_retired_origins();
    }

    fn review_own_row(&mut self, snapshot: &PeerSnapshot, now: Millis) {
        self.newcomers.review_introduction(snapshot, &self.table.membership);
        let peers = self.newcomers.peers_for_row(snapshot, &self.table.membership, now);
        self.table.membership.change_own_row(|row| row.peers = peers);
        self.table.update_reachability();
        // This depends on who is missing, and may change the row again.
        self.table.membership.review_zone(self.excluded_zone);
        self.table.update_reachability();
        self.newcomers.note_reached(&self.table.membership, now);
    }

    fn review_ended_origins(&mut self, snapshot: &PeerSnapshot, now: Millis) {
        self.ended.update(&mut self.table, snapshot, now);
        self.ended.give_up_missing(&mut self.table, self.old_message_at, now);
        if !self.is_starting() && self.membership().own_stage() == Stage::Running {
            self.ended.retire_due(&mut self.table, now);
        }
        self.table.update_reachability();
    }

    fn review_startup(&mut self, snapshot: &PeerSnapshot, now: Millis) {
        if self.awaits_introduction() {
            return;
        }
        let Some(startup) = &mut self.startup else { return };
        let is_over = startup.review(&self.table, snapshot, now);
        if is_over {
            self.finish_start();
        }
    }

    fn review_currency(&mut self, snapshot: &PeerSnapshot, now: Millis) {
        let phase = if self.delays_readiness(now) {
            StartPhase::NotReady
        } else if self.is_starting() {
            StartPhase::ReadyWithoutPeers
        } else {
            StartPhase::Over
        };
        let has_changed = self.currency.review(&self.table, snapshot, &self.message_deadlines, phase, now);
        self.has_news |= has_changed;
    }

    /// Ends the start. The daemon has the messages from before it, or will not get them soon.
    pub(super) fn finish_start(&mut self) {
        if self.is_starting() {
            self.startup = None;
            self.table.sequences.report_skips();
            self.has_news = true;
        }
    }

    /// Whether the daemon still fetches the messages from before its start.
    pub(super) fn is_starting(&self) -> bool {
        self.startup.is_some()
    }

    /// Whether the start keeps the daemon from being ready. A newcomer waits for its introduction without a limit.
    pub(super) fn delays_readiness(&self, now: Millis) -> bool {
        self.awaits_introduction() || self.startup.as_ref().is_some_and(|startup| startup.delays_readiness(now))
    }

    /// Whether this daemon is a newcomer that the mesh has not met, and so must accept nothing.
    pub(super) fn awaits_introduction(&self) -> bool {
        self.newcomers.awaits_introduction()
    }

    /// Why the daemon is not current. None if it is.
    pub(super) fn doubt(&self) -> Option<DaemonDoubt> {
        self.currency.doubt()
    }

    /// As [`Self::doubt`], but a daemon that was frozen is behind until its next review.
    pub(super) fn doubt_at(&self, now: Millis) -> Option<DaemonDoubt> {
        self.currency.doubt_at(now)
    }

    /// Whether positions may rely on retirements that have not come here yet.
    pub(super) fn may_lack_retirements(&self, now: Millis) -> bool {
        self.currency.may_lack_retirements(now)
    }

    /// When the daemon was last in doubt because it was isolated, or because the mesh was split.
    pub(super) fn cut_at(&self) -> Option<Millis> {
        self.currency.cut_at()
    }

    /// Whether rows have come that [`Self::doubt`] does not reflect yet.
    pub(super) fn needs_review(&self) -> bool {
        self.membership().is_reachability_stale()
    }

    /// Whether subscriptions must be told of a change that happened since the last call.
    pub(super) fn take_news(&mut self) -> bool {
        let has_new_retirement = self.table.retirements.take_news();
        let has_other_news = std::mem::take(&mut self.has_news);
        has_new_retirement || has_other_news
    }

    /// The rows of all origins, and which of them are within reach.
    pub(super) fn membership(&self) -> &Membership {
        &self.table.membership
    }

    /// How often this daemon has reported a gap because two peers went out of reach together.
    pub(super) fn joint_losses(&self) -> u64 {
        self.ended.joint_losses()
    }

    /// Makes and reads the positions of subscriptions.
    pub(super) fn positions(&self) -> Positions<'_> {
        Positions::new(&self.table, &self.currency, self.mesh_started_at, self.max_listed)
    }

    /// A subscription resumes with these counts. Returns a time at which all of their unknown origins existed.
    pub(super) fn note_unknown_origins(&mut self, counts: &Counts, now: Millis) -> Millis {
        let origins = counts.iter().map(|serial| serial.origin);
        self.unknown_origins.note(origins.filter(|origin| !self.table.sequences.contains(*origin)), now)
    }

    /// An estimate of the memory that the ledger takes. The messages are counted with the log.
    pub(super) fn memory(&self) -> u64 {
        self.table.memory()
            + self.message_deadlines.memory()
            + self.write_deadlines.memory()
            + self.unknown_origins.memory()
    }
}

/// The deadlines for what peers have announced.
impl Ledger {
    /// From `at` on, the daemon is behind while it lacks the numbers up to `serial`.
    pub(super) fn add_deadline(&mut self, series: Series, serial: Serial, at: Millis) {
        if !self.table.lacks(series, serial) {
            return;
        }
        match series {
            Series::Messages => self.message_deadlines.add(serial, at),
            Series::Writes => self.write_deadlines.add(serial, at),
        }
    }

    /// Returns the numbers that have become overdue. Call it before [`Self::review`].
    pub(super) fn review_deadlines(&mut self, series: Series, now: Millis) -> Vec<Serial> {
        let deadlines = match series {
            Series::Messages => &mut self.message_deadlines,
            Series::Writes => &mut self.write_deadlines,
        };
        let newly_overdue = deadlines.review(|serial| self.table.lacks(series, serial), now);
        self.has_news |= !newly_overdue.is_empty();
        newly_overdue
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        [self.message_deadlines.poll_timeout(), self.write_deadlines.poll_timeout()].into_iter().flatten().min()
    }

    pub(super) fn overdue_writes(&self) -> impl Iterator<Item = Serial> {
        self.write_deadlines.overdue()
    }
}

/// The numbers of messages.
impl Ledger {
    pub(super) fn sequence(&self, origin: Incarnation) -> Option<&Sequence> {
        self.table.sequences.get(origin)
    }

    /// See [`Sequence::have`].
    pub(super) fn have(&self, origin: Incarnation) -> u64 {
        self.table.sequences.have(origin)
    }

    /// See [`Sequence::logged`].
    pub(super) fn logged(&self, origin: Incarnation) -> u64 {
        self.table.sequences.logged(origin)
    }

    /// What this daemon has of each origin that positions list.
    pub(super) fn counts(&self) -> Vec<Serial> {
        self.table.sequences.listed().map(|(origin, sequence)| Serial { origin, number: sequence.have() }).collect()
    }

    /// The origins that positions list.
    pub(super) fn listed_origins(&self) -> &BTreeSet<Incarnation> {
        self.table.sequences.listed_origins()
    }

    /// Whether positions list this origin.
    pub(super) fn is_listed(&self, origin: Incarnation) -> bool {
        self.table.sequences.is_listed(origin)
    }

    /// Whether it is worth remembering that a peer has an origin up to the number `have`.
    pub(super) fn is_of_interest(&self, origin: Incarnation, have: u64) -> bool {
        self.is_listed(origin) || self.sequence(origin).is_some_and(|sequence| sequence.have() < have)
    }

    /// The next number of this daemon's own origin.
    pub(super) fn next_serial(&self) -> Serial {
        self.table.sequences.next_serial()
    }

    /// Begins to track an origin, unless too many are known.
    pub(super) fn admit(&mut self, origin: Incarnation) {
        self.table.sequences.admit(origin);
    }

    /// Whether a peer's message may take this number. Its origin must have been [admitted](Self::admit).
    pub(super) fn is_free(&self, serial: Serial) -> bool {
        self.table.sequences.is_free(serial)
    }

    /// Adds a message under a free number, or under [`Self::next_serial`].
    pub(super) fn insert(&mut self, serial: Serial, stored: Stored) {
        self.table.sequences.insert(serial, stored);
    }

    /// A message has entered the log at `position`.
    pub(super) fn handle_logged(&mut self, serial: Serial, message: &Message, position: u64) {
        self.table.sequences.handle_logged(serial, message, position);
    }

    /// The log has evicted a message. Returns whether this number of it stays counted.
    pub(super) fn handle_evicted(&mut self, serial: Serial, message: &Message) -> bool {
        self.table.sequences.handle_evicted(serial, message)
    }

    /// A peer says that a message is lost. That counts only if it is the next one that this daemon lacks.
    pub(super) fn handle_lost(&mut self, origin: Incarnation, trace: Trace, now: Millis) {
        self.table.sequences.handle_lost(origin, trace, now);
    }

    /// Gives up the numbers up to `base`. `traces` says which topics they had.
    pub(super) fn skip(&mut self, base: Serial, traces: &[Trace], now: Millis) {
        self.table.sequences.skip(base, traces, now);
    }

    /// Takes the losses that were found. Log them before any subscription is told its position.
    pub(super) fn take_losses(&mut self) -> Vec<Loss> {
        self.table.sequences.take_losses()
    }

    /// Lets peers know that this daemon's own messages up to `number` may have been accepted. They then wait for these
    /// messages, or report them as lost.
    pub(super) fn declare_accepted(&mut self, number: u64) {
        self.table.sequences.declare_accepted(number);
    }

    /// Notes that another origin's messages up to this number may have been accepted.
    pub(super) fn hear(&mut self, serial: Serial) {
        self.table.sequences.hear(serial);
    }

    /// A peer has confirmed this daemon's own message with this number.
    pub(super) fn handle_confirmed(&mut self, number: u64) {
        self.highest_confirmed = self.highest_confirmed.max(number);
    }

    /// Calls [`Self::declare_accepted`] for all confirmed messages. Usually the peer that confirmed a message spreads
    /// the news of it. Call this whenever that can't be relied on.
    pub(super) fn declare_confirmed(&mut self) {
        self.declare_accepted(self.highest_confirmed);
    }
}

/// How far the history goes back.
impl Ledger {
    /// A peer says that the mesh has counted since `at`.
    pub(super) fn handle_mesh_start(&mut self, at: Millis) {
        self.mesh_started_at = self.mesh_started_at.min(at);
    }

    /// For how many milliseconds the mesh has counted.
    pub(super) fn mesh_age_ms(&self, now: Millis) -> u64 {
        now.since(self.mesh_started_at)
    }

    /// By when a daemon that has started at this time has heard from the whole mesh. None if it has started together
    /// with the mesh.
    pub(super) fn joins_until(&self, started_at: Millis) -> Option<Millis> {
        let was_mesh_running = started_at.since(self.mesh_started_at) >= ended::SPREAD_MS;
        was_mesh_running.then(|| started_at.after(ended::SPREAD_MS))
    }

    /// While the daemon is current, it has every message that was published after this time.
    pub(super) fn complete_since(&self) -> Millis {
        self.mesh_started_at.max(self.table.sequences.newest_gone_at())
    }

    /// A message has arrived that was published a while ago.
    pub(super) fn handle_old_message(&mut self, now: Millis) {
        self.old_message_at = now;
    }

    /// When an old message last arrived.
    pub(super) fn old_message_at(&self) -> Millis {
        self.old_message_at
    }
}

/// What this daemon says about itself.
impl Ledger {
    pub(super) fn set_stage(&mut self, stage: Stage) {
        self.table.membership.change_own_row(|row| row.stage = stage);
    }

    pub(super) fn set_excluded(&mut self, node: Option<Name>, zone: Option<Name>) {
        // Whoever gets the new row must know of the messages that only this node or zone may have.
        self.declare_confirmed();
        self.excluded_zone = zone;
        self.table.membership.change_own_row(|row| row.excluded_node = node);
    }

    pub(super) fn set_newcomers(&mut self, names: BTreeSet<Name>) {
        self.newcomers.set_names(names);
    }
}

/// The exchange with peers.
impl Ledger {
    /// Whether a row or a retirement has changed since [`Self::take_changes`].
    pub(super) fn has_changed_members(&self) -> bool {
        self.table.membership.has_changes() || self.table.retirements.has_changes()
    }

    /// Whether a count has changed since [`Self::take_changes`].
    pub(super) fn has_changed_counts(&self) -> bool {
        self.table.sequences.has_changes()
    }

    /// Takes what has changed since the last call.
    pub(super) fn take_changes(&mut self) -> Changes {
        self.table.take_changes()
    }

    /// The whole table as changes, for a peer that has been told nothing.
    pub(super) fn everything(&self) -> Changes {
        self.table.everything()
    }

    /// The present values of what has changed, in the order in which they are announced.
    pub(super) fn items(&self, changes: &Changes) -> impl Iterator<Item = Item> {
        self.table.items(changes)
    }

    /// Merges a count that a peer has announced.
    pub(super) fn merge_count(&mut self, count: &Count) {
        self.table.merge_count(count);
    }

    /// Merges a row that a peer has announced.
    pub(super) fn merge_row(&mut self, row: Row) {
        self.table.merge_row(row);
    }

    /// Merges a retirement that a peer has announced.
    pub(super) fn merge_retirement(&mut self, retirement: Retirement, now: Millis) {
        self.table.merge_retirement(retirement, now);
    }

    /// Notes that this daemon has a write of values, which may have been accepted. One of an unknown origin is ignored.
    pub(super) fn handle_write(&mut self, write: Serial) {
        self.table.sequences.receive_write(write);
    }

    /// Whether [`Self::take_writes`] would return anything.
    pub(super) fn has_new_writes(&self) -> bool {
        self.table.sequences.has_new_writes()
    }

    /// The origins that have written values since the last call, each with the number of its last write. The number is
    /// None if the origin has been forgotten.
    pub(super) fn take_writes(&mut self) -> Vec<(Incarnation, Option<u64>)> {
        self.table.sequences.take_writes()
    }
}
