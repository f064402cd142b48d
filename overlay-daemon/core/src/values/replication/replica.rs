//! Keeps the table of one tenant equal to those of the peers, and knows how far it can be trusted.
//!
//! Records of peers come in through [`Replica::handle_record`]. Before anything is sent, [`Replica::review`] gathers
//! the evidence on whether the values are current. [`Replica::flush`] then sends each peer what it lacks.

use overlay_protocol::config::ValueLimits;
use overlay_protocol::counts::{Cause, Serial};
use overlay_protocol::doubt::Doubt;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::object::ObjectName;
use overlay_protocol::time::{Millis, Time};
use overlay_protocol::values::model::entry::Entry;
use overlay_protocol::values::model::reports::WrittenKeys;
use overlay_protocol::values::records::standing::{SourceState, Standing};

use super::change_stream::{Outgoing, OwnStatus, Sequence, total_position};
use super::inbound::Arrival;
use super::peers::Peers;
use super::wants::{self, ReceivedOffer};
use crate::gossip::{LinkId, LinkOutboxes, Situation};
use crate::values::freshness::catch_up::{ALL_HOPS, CatchUpRound};
use crate::values::freshness::clock::MeshClock;
use crate::values::freshness::currency::{self, Evidence};
use crate::values::freshness::promise::LINK_LAG_MS;
use crate::values::freshness::write_counts::WriteCounts;
use crate::values::records::hop_countdown::HopCountdown;
use crate::values::records::offer::Offer;
use crate::values::records::peer_record::{Availability, Entries, PeerRecord, ReplicaStatus};
use crate::values::storage::capacity;
use crate::values::storage::notes::Note;
use crate::values::storage::purge::PurgeAgreement;
use crate::values::storage::table::{Merged, TableContext, ValueTable};

/// How often a daemon that has entries compares them with each peer's.
const COMPARE_INTERVAL_MS: u64 = 60_000;
/// The shortest interval between two comparisons whose only purpose is to measure a peer's clock.
const MEASURE_INTERVAL_MS: u64 = 10_000;

/// Whether an entry is older than one that has come over links that keep up.
fn is_late(entry: &Entry, now_ms: u64) -> bool {
    let created_ms = if entry.is_tombstone() { entry.stamp().at_ms } else { entry.version().unix_ms() };
    now_ms.saturating_sub(created_ms) > LINK_LAG_MS
}

/// Whether the table has had room for all entries of peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Capacity {
    Sufficient,
    /// Entries of a peer were dropped.
    Exceeded,
    /// There is room again, and the dropped entries are being fetched.
    Recovering,
}

#[derive(Debug)]
pub(crate) struct Replica {
    /// This daemon process.
    origin: Incarnation,
    pub(crate) table: ValueTable,
    pub(crate) write_counts: WriteCounts,
    /// The objects that clients' writes have named. The engine takes this list, and tells the object engine which of
    /// the objects no value names any more.
    pub(crate) written_objects: Vec<ObjectName>,
    /// How many keys the clients of this daemon have set or deleted, for the metrics.
    pub(crate) written_keys: WrittenKeys,
    peers: Peers,
    clock: MeshClock,
    capacity: Capacity,
    /// The daemon has had the entries of all its connected peers once.
    is_loaded: bool,
    is_draining: bool,
    /// Peers are asked to acknowledge this [`total_position`].
    awaited_position: u64,
    next_comparison_at: Millis,
    catch_up: CatchUpRound,
    /// Whether entries were queued anywhere in the mesh at the last review. A missing write may be among them.
    backlog: HopCountdown,
    /// Why the values were not current at the last review.
    doubt: Option<Doubt>,
    /// How often this daemon has concluded that writes may be lost.
    losses: u64,
}

impl Replica {
    pub(crate) fn new(origin: Incarnation) -> Self {
        Self {
            origin,
            table: ValueTable::new(),
            write_counts: WriteCounts::default(),
            written_objects: Vec::new(),
            written_keys: WrittenKeys::default(),
            peers: Peers::default(),
            clock: MeshClock::default(),
            capacity: Capacity::Sufficient,
            is_loaded: false,
            is_draining: false,
            awaited_position: 0,
            next_comparison_at: Millis(0),
            catch_up: CatchUpRound::default(),
            backlog: HopCountdown::OFF,
            doubt: None,
            losses: 0,
        }
    }

    pub(crate) fn origin(&self) -> Incarnation {
        self.origin
    }

    pub(crate) fn clock(&self) -> &MeshClock {
        &self.clock
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// Whether the daemon has just started, and a connected peer is still sending its entries.
    pub(crate) fn is_loading(&self) -> bool {
        !self.is_loaded && self.peers.working().any(|link| link.inbound.progress().is_none())
    }

    /// Whether the daemon has dropped entries for lack of room, and has not got them again yet.
    pub(crate) fn is_full(&self) -> bool {
        self.capacity != Capacity::Sufficient
    }

    pub(crate) fn is_current(&self) -> bool {
        self.doubt.is_none()
    }

    pub(crate) fn losses(&self) -> u64 {
        self.losses
    }

    /// What readers are told about the values.
    pub(crate) fn standing(&self, limits: &ValueLimits) -> Standing {
        let sources = limits.sources.iter().map(|prefix| SourceState::new(prefix, self.table.fill(prefix))).collect();
        Standing { doubt: self.doubt, is_full: self.is_full(), horizon: self.table.horizon, sources }
    }

    /// Reads this daemon's clock. If that has jumped, each peer gets a record with the new time.
    pub(crate) fn handle_time(&mut self, time: Time) {
        let has_jumped = self.clock.handle_time(time);
        if has_jumped {
            for link in self.peers.all_mut() {
                link.outbound.repeat_status();
            }
        }
    }

    /// Takes what a record shows of its sender's clock. Call it before `handle_record`, so that the record's entries
    /// don't expire by a wrong clock.
    ///
    /// An `Ack` has no time.
    pub(crate) fn read_peer_clock(&mut self, id: LinkId, record: &PeerRecord, now: Millis) {
        let link = self.peers.link(id);
        match record {
            PeerRecord::Hello(hello) => link.clock.handle_record(hello.unix_ms, now),
            PeerRecord::Compare(comparison) => link.clock.handle_record(comparison.unix_ms, now),
            PeerRecord::Entries(record) => {
                link.clock.handle_record(record.unix_ms, now);
                if let Some(asked_at) = link.inbound.round_trip_start(record.number) {
                    link.clock.handle_answer(record.unix_ms, asked_at);
                    self.update_clock(Some(id));
                }
            }
            PeerRecord::Ack { .. } | PeerRecord::Want(_) => {}
        }
    }

    /// Computes the time of the mesh again. `answering` is a link whose peer has just answered a comparison. Its clock
    /// counts even if gossip doesn't report the link as working yet.
    fn update_clock(&mut self, answering: Option<LinkId>) {
        // Without configured peers, the daemon returns to its own clock. If they are only disconnected, the last median
        // stays.
        if !self.peers.situation.has_peers {
            self.clock.forget_peers();
        }
        self.clock.update(self.peers.clocks(answering));
    }

    /// Begins the exchange with a peer that has accepted this daemon's stream. Earlier records may have been lost.
    pub(crate) fn handle_stream_up(&mut self, id: LinkId) {
        self.peers.link(id).handle_stream_up();
    }

    pub(crate) fn handle_link_down(&mut self, id: LinkId) {
        self.peers.remove(id);
    }

    /// Begins the graceful shutdown. The daemon waits for `has_handed_over` before it exits.
    pub(crate) fn handle_drain(&mut self) {
        self.is_draining = true;
        self.request_acks();
    }

    pub(crate) fn handle_record(&mut self, id: LinkId, record: PeerRecord, cx: TableContext<'_>, now: Millis) {
        let link = self.peers.link(id);
        match record {
            PeerRecord::Hello(hello) => link.handle_hello(hello),
            PeerRecord::Compare(comparison) => link.outbound.handle_comparison(comparison),
            PeerRecord::Entries(record) => {
                let unknown_before = self.unknown_source_keys(cx.limits);
                self.handle_entries(id, record, cx, now);
                // The entry of a source's single key is its own mark, and may be outdated for the same reason.
                let has_caught_up = self.peers.link(id).inbound.progress().is_some_and(|peer| peer.hops == ALL_HOPS);
                if !has_caught_up && self.unknown_source_keys(cx.limits) < unknown_before {
                    self.catch_up.restart();
                }
            }
            PeerRecord::Want(want) => link.outbound.handle_want(&want),
            PeerRecord::Ack { number, availability } => {
                link.availability = availability;
                link.outbound.handle_ack(number, availability);
            }
        }
    }

    fn unknown_source_keys(&self, limits: &ValueLimits) -> usize {
        self.table.count_unknown(limits.sources.iter().filter(|source| source.prefix().is_none()))
    }

    /// Merges a record of a peer's change stream.
    ///
    /// The entries of a record that is out of order are merged too. Its marks, notes and progress are ignored, because
    /// they assume that all earlier records have arrived.
    fn handle_entries(&mut self, id: LinkId, record: Entries, cx: TableContext<'_>, now: Millis) {
        let inbound = &mut self.peers.link(id).inbound;
        let arrival = inbound.handle_record(&record, now);
        let is_catching_up =
            inbound.progress().is_none() || record.entries.iter().any(|entry| is_late(entry, cx.now_ms));
        let mut entries = Vec::new();
        for entry in record.entries {
            // A mark must not overtake the keys of its prefix, so it waits for the peer's next progress. The tombstone
            // of a mark only says that the prefix is no longer complete, and need not wait.
            let completes_prefix = entry.is_mark() && !entry.is_tombstone();
            if !completes_prefix {
                entries.push(entry);
            } else if arrival == Arrival::InOrder {
                inbound.hold_mark(entry);
            }
        }
        // A released purge is applied first, since it may make room for this record's entries. A daemon that is loading
        // must not purge: it lacks the notes that say which tombstones have to stay.
        if self.is_loaded {
            self.table.change_purge(cx, |purge| purge.merge_released(record.purge));
        }
        let head_before = self.table.store().head();
        self.merge_entries(id, entries, cx);
        let has_news = self.table.store().head() > head_before;
        // The other peers probably have what this daemon has missed.
        if has_news && is_catching_up {
            for link in self.peers.all_mut() {
                link.outbound.offer_until(self.table.store().head());
            }
        }
        if arrival == Arrival::OutOfOrder {
            return;
        }
        if has_news {
            self.peers.link(id).inbound.handle_news(now);
        }
        if let Some(offer) = record.offer {
            self.handle_offer(id, record.number, offer, now);
        }
        self.merge_notes(id, record.notes, cx);
        if let Some(progress) = record.progress {
            self.merge_write_counts(id, record.write_counts, progress);
            self.handle_progress(id, progress, cx);
            self.handle_purge(id, record.purge, cx);
        }
    }

    /// Keeps the offer in the record `number`, until a flush answers it.
    fn handle_offer(&mut self, from: LinkId, number: u64, offer: Offer, now: Millis) {
        for summary in &offer.summaries {
            self.table.handle_offered(summary.key.as_bytes(), summary.version);
        }
        let inbound = &mut self.peers.link(from).inbound;
        if offer.summaries.iter().any(|summary| wants::is_lacking(summary, self.table.store())) {
            inbound.handle_news(now);
        }
        // Two neighbours that both catch up over a slow line must go on confirming each other's writes.
        let can_wait = offer.is_large || inbound.progress().is_none();
        inbound.wants.handle_offer(ReceivedOffer { number, offer, can_wait });
    }

    fn merge_entries(&mut self, from: LinkId, entries: Vec<Entry>, cx: TableContext<'_>) {
        // The positions between the two heads are the changes that these entries have caused.
        let head_before = self.table.store().head();
        let mut has_new_tombstones = false;
        for entry in entries {
            match self.table.merge(entry, cx) {
                Merged::Done => {}
                Merged::CreatedTombstone => has_new_tombstones = true,
                Merged::NoCapacity => self.capacity = Capacity::Exceeded,
            }
        }
        // The peer's own entries need not go back to it, but a tombstone that they have caused here must.
        if !has_new_tombstones {
            self.peers.link(from).outbound.skip(Sequence::Entries, head_before..self.table.store().head());
        }
    }

    fn merge_notes(&mut self, from: LinkId, notes: Vec<Note>, cx: TableContext<'_>) {
        // A cutoff would delete the keys whose new values this daemon has dropped.
        // The peer sends these notes again after the next comparison, because it ignores the `Ack` of a full daemon.
        if self.capacity == Capacity::Exceeded {
            return;
        }
        let head_before = self.table.notes().head();
        // A receipt is kept unchanged, so it need not go back to its sender.
        let has_only_receipts = notes.iter().all(|note| matches!(note, Note::Receipt { .. }));
        for note in notes {
            self.table.add_note(note, cx);
        }
        // A note on a prefix is merged with what this daemon knew, so the result may be news to its sender.
        if has_only_receipts {
            self.peers.link(from).outbound.skip(Sequence::Notes, head_before..self.table.notes().head());
        }
    }

    /// Takes the write counts of a peer. A full peer's counts are valid too, because they stop rising while it is full.
    fn merge_write_counts(&mut self, from: LinkId, counts: Vec<Serial>, progress: ReplicaStatus) {
        // A higher count would claim writes whose entries this daemon has dropped.
        if self.capacity == Capacity::Exceeded {
            return;
        }
        let head_before = self.write_counts.head();
        for count in counts {
            self.write_counts.raise(count);
        }
        self.peers.link(from).outbound.skip(Sequence::WriteCounts, head_before..self.write_counts.head());
        // A count may include a write that was given up, so the time of that loss has to come with it.
        self.table.horizon.record_loss(progress.horizon.lost_ms);
    }

    /// Handles the news that a peer has sent all its entries.
    fn handle_progress(&mut self, id: LinkId, progress: ReplicaStatus, cx: TableContext<'_>) {
        let link = self.peers.link(id);
        link.availability = progress.availability;
        let marks = link.inbound.handle_progress(progress);
        let head_before = self.table.store().head();
        // The horizon and the held marks vouch for entries. If either daemon has dropped some, that would be false.
        if !progress.availability.is_full && self.capacity != Capacity::Exceeded {
            self.table.horizon.merge(progress.horizon);
            self.merge_entries(id, marks, cx);
        }
        // A peer that has not caught up may have been away while the mesh lost writes, so its mark may be outdated.
        let has_new_marks = self.table.store().head() > head_before;
        if has_new_marks && progress.hops < ALL_HOPS {
            self.catch_up.restart();
        }
        // This daemon has to hand over what another draining daemon has just handed to it.
        if self.is_draining && progress.availability.is_draining {
            self.request_acks();
        }
    }

    /// Joins the purge that a peer is agreeing on.
    ///
    /// A peer's part in that agreement counts only after all its entries have come. So the caller waits for a progress,
    /// and a full peer, which may lack entries, is ignored.
    fn handle_purge(&mut self, id: LinkId, of_peer: PurgeAgreement, cx: TableContext<'_>) {
        let link = self.peers.link(id);
        link.purge = Some(of_peer);
        if !link.availability.is_full {
            self.table.change_purge(cx, |purge| purge.merge(of_peer));
        }
    }

    /// Decides whether the values are current. `reaches` says whether gossip has a path to an origin. `overdue_writes`
    /// are those without which the daemon is not current, however recently it has heard of them. Other announced writes
    /// have 5 s to arrive, but the announcement of an overdue write may itself have been delayed.
    pub(crate) fn review(
        &mut self,
        situation: Situation,
        reaches: impl Fn(Incarnation) -> bool,
        mut overdue_writes: impl Iterator<Item = Serial>,
        now: Millis,
    ) {
        // Gossip counts a loss when two peers go out of reach together, and those may have had the only copies of a
        // write.
        let has_gossip_lost_holders = situation.losses > self.peers.situation.losses;
        self.peers.situation = situation;
        self.update_clock(None);
        let now_ms = self.clock.mesh_ms(now);
        self.review_loading(now);
        self.backlog = self.peers.backlog(now);

        let sees_whole_mesh = currency::hidden_by(situation.cause, self.is_loaded).is_none();
        // An announced write is lost if its origin is out of reach, and no reachable daemon can still bring it.
        let has_all_there_is = sees_whole_mesh && self.is_nothing_on_its_way();
        let may_come = |origin| !has_all_there_is || reaches(origin);
        let has_given_up = self.write_counts.give_up_overdue(may_come, now);
        if has_given_up || has_gossip_lost_holders {
            self.losses += 1;
            self.table.horizon.record_loss(now_ms);
        }

        let mut has_announced_writes = false;
        if sees_whole_mesh {
            let keeps_up = self.write_counts.update_lag(now);
            has_announced_writes = keeps_up && overdue_writes.all(|write| self.write_counts.has(write));
            let progress_of_peers = self.peers.with_room().map(|link| link.inbound.progress());
            self.catch_up.advance(progress_of_peers, situation.daemons);
        } else {
            // The hidden part may have writes that were not even announced here, so both checks must begin again.
            self.write_counts.reset_lag();
            self.catch_up.restart();
        }
        // `fetch_dropped_entries` has restarted the round, so its end shows that the dropped entries are back.
        if self.capacity == Capacity::Recovering && self.catch_up.is_complete() {
            self.capacity = Capacity::Sufficient;
        }

        let evidence = Evidence {
            gossip_cause: situation.cause,
            is_loaded: self.is_loaded,
            has_caught_up: self.catch_up.is_complete(),
            has_announced_writes,
            has_lagging_link: self.peers.working().any(|link| link.inbound.is_lagging(now)),
            has_only_full_peers: self.peers.are_all_full(),
        };
        self.doubt = currency::doubt(evidence, self.doubt, now_ms);
    }

    /// Ends the start of the daemon once its peers have sent their entries.
    fn review_loading(&mut self, now: Millis) {
        // `Starting` means that gossip still fetches the messages from before the start. Loading ends only after that.
        if self.is_loaded || self.peers.situation.cause == Some(Cause::Starting) {
            return;
        }
        // The first peers may have just started too. That they have nothing doesn't show that the mesh has lost its data.
        // So if the mesh ran before this daemon, the daemon waits until `joins_until` for a peer that brings a horizon.
        let is_joining = self.peers.situation.joins_until.is_some_and(|until| now < until);
        if is_joining && !self.table.horizon.has_begun() {
            return;
        }
        if self.peers.have_sent_their_entries() {
            self.is_loaded = true;
            // If no peer has brought a horizon, the mesh is new or has lost its data, and remembers only from now on.
            self.table.horizon.begin_if_unset(self.clock.mesh_ms(now));
        }
    }

    /// Whether every entry that some reachable daemon has is here too, as far as this daemon can tell.
    fn is_nothing_on_its_way(&self) -> bool {
        self.catch_up.is_complete() && !self.backlog.is_on() && !self.is_full() && !self.peers.are_all_full()
    }

    /// Expires entries, and starts the comparisons that are due. Call it about once a second.
    pub(crate) fn tick(&mut self, cx: TableContext<'_>, now: Millis) {
        self.table.expire(cx);
        let has_room_again =
            self.capacity == Capacity::Exceeded && capacity::has_recovered(self.table.usage() + cx.others, cx.limits);
        if has_room_again {
            self.fetch_dropped_entries(now);
        } else if self.table.is_empty() {
            // An empty table is not compared routinely. Its interval begins with its first entry.
            self.next_comparison_at = now.after(COMPARE_INTERVAL_MS);
        } else if now >= self.next_comparison_at {
            self.compare_routinely(now);
        }
        for link in self.peers.all_mut() {
            // Only the round trip of a comparison can tell whether a peer's clock differs, or its records are late.
            if self.clock.is_unsure_of(link.clock) && link.inbound.is_idle_for(MEASURE_INTERVAL_MS, now) {
                link.inbound.compare_again();
            }
        }
    }

    /// Compares with every peer again. The dropped entries are among the differences, so the peers send them again.
    fn fetch_dropped_entries(&mut self, now: Millis) {
        self.capacity = Capacity::Recovering;
        self.catch_up.restart();
        self.next_comparison_at = now.after(COMPARE_INTERVAL_MS);
        for link in self.peers.all_mut() {
            link.inbound.compare_again();
        }
    }

    /// Starts the periodic comparison. Links that are loading or have a backlog are left out.
    fn compare_routinely(&mut self, now: Millis) {
        self.next_comparison_at = now.after(COMPARE_INTERVAL_MS);
        for link in self.peers.all_mut() {
            if link.inbound.progress().is_some() && !link.inbound.postpones_comparison(now) {
                link.inbound.compare_again();
            }
        }
    }

    /// Sends each peer what it is owed. Returns false if a lane was too full for a record.
    pub(crate) fn flush(&mut self, tenant: TenantId, now: Millis, out: &mut impl LinkOutboxes) -> bool {
        wants::answer_offers(self.peers.all_mut().map(|link| &mut link.inbound.wants), self.table.store(), now);
        let is_load_arriving =
            self.peers.all_mut().any(|link| link.is_loading() && link.inbound.wants.is_delivering(now));
        let progress = ReplicaStatus {
            round: self.catch_up.round(),
            // Each link fills in the round of its own peer. That echo proves to the peer that `hops` is not stale.
            echo: 0,
            hops: self.catch_up.hops(),
            backlog: self.backlog,
            horizon: self.table.horizon,
            // Unlike in `is_full`, a daemon that is recovering does not count as full here: it has room again.
            availability: Availability { is_full: self.capacity == Capacity::Exceeded, is_draining: self.is_draining },
        };
        let outgoing = Outgoing {
            table: &self.table,
            write_counts: &self.write_counts,
            status: OwnStatus { progress, purge: self.table.purge() },
            awaited_position: self.awaited_position,
            unix_ms: self.clock.own_ms(now),
            working: self.peers.situation.working,
            is_load_arriving,
        };
        self.peers.flush(tenant, outgoing, now, out)
    }

    /// Gives a number to the write that was just stored. Gossip announces the number, so that other daemons notice if
    /// the write's entries don't arrive.
    pub(crate) fn number_write(&mut self) -> Serial {
        self.write_counts.number_write(self.origin)
    }

    /// Asks peers to acknowledge everything that is here now, to confirm a write or to end the drain.
    ///
    /// Returns the [`total_position`] to wait for.
    pub(crate) fn request_acks(&mut self) -> u64 {
        self.awaited_position = total_position(&self.table, &self.write_counts);
        self.awaited_position
    }

    /// Whether every peer with room has what this draining daemon has to hand over.
    pub(crate) fn has_handed_over(&self) -> bool {
        self.peers.with_room().all(|link| link.outbound.received_position() >= self.awaited_position)
    }
}
