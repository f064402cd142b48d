//! Keeps the table of one tenant equal to those of the peers.

use std::collections::BTreeMap;

use super::capacity;
use super::client_record::{Scope, Source, Standing};
use super::clock::{MeshClock, PeerClock};
use super::currency::{Currency, MAX_HOPS, SETTLED};
use super::entry::Entry;
use super::inbound::Inbound;
use super::marks::Fill;
use super::notes::Note;
use super::outbound::{Outbound, end_position};
use super::peer_record::{PeerRecord, Progress, Role, Upkeep};
use super::purge::{Purge, Watermark};
use super::table::{Merged, Rules, Table};
use super::tally::Tally;
use super::wire::Batch;
use crate::config::ValueLimits;
use crate::counts::{Cause, Serial};
use crate::gossip::{LinkId, LinkOutboxes, Situation};
use crate::identity::{Incarnation, TenantId, TopicFilter};
use crate::object::ObjectName;
use crate::outbox::{self, TrafficClass};
use crate::status::Rejection;
use crate::time::{Millis, Time};

/// How often a daemon that has entries compares them with each peer's while their session lasts.
const COMPARE_MS: u64 = 60_000;
/// How often at most it does so only for the round trip, which shows a peer's clock.
const MEASURE_MS: u64 = 10_000;
const CONTROL: (TrafficClass, outbox::Source) = (TrafficClass::Control, outbox::Source::Local);
/// All entries take one lane, so that they stay in order, and that no small message waits behind many of them.
const ENTRIES: (TrafficClass, outbox::Source) = (TrafficClass::Bulk, outbox::Source::Local);

const OLDER_PEER: Rejection = Rejection::unavailable(
    "values need version 0.3 in every daemon, and one of this mesh is older: finish the upgrade",
);
pub(super) const NO_REPLACE: Rejection =
    Rejection::unavailable("a prefix can be replaced or deleted once every daemon has version 0.4: finish the upgrade");
const LOADING: Rejection =
    Rejection::unavailable("the daemon has just started, and has not got the values of its peers yet");
const NO_PEER: Rejection = Rejection::unavailable("no peer is connected that could confirm it");
const WRONG_CLOCK: Rejection = Rejection::unavailable(
    "the daemon's clock differs by more than 30 s from those of most of its peers: set the nodes' clocks",
);
const FULL: Rejection =
    Rejection::unavailable("the daemon has more values than it can hold: raise values.memory and values.maxKeys");

#[derive(Debug, Default)]
struct Link {
    /// Whether Hello was sent on this daemon's stream. None until that is open.
    has_greeted: Option<bool>,
    /// Whether the peer had no entries. None until its Hello has come.
    was_empty: Option<bool>,
    /// The peer is of version 0.4 or later.
    has_notes: bool,
    /// What it said with its last progress.
    upkeep: Option<Upkeep>,
    clock: PeerClock,
    role: Role,
    inbound: Inbound,
    outbound: Outbound,
}

impl Link {
    fn works(&self, id: LinkId, situation: &Situation) -> bool {
        self.was_empty.is_some() && situation.working.contains(id)
    }

    /// Whether the first comparison is being answered.
    fn is_loading(&self) -> bool {
        self.inbound.has_compared() && self.outbound.is_asked() && self.inbound.progress().is_none()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Room {
    Enough,
    /// Entries of a peer were dropped.
    Full,
    /// There is room again, and what was dropped is being fetched.
    Recovering,
}

#[derive(Debug)]
pub(super) struct Replica {
    origin: Incarnation,
    pub(super) table: Table,
    pub(super) tally: Tally,
    /// The objects that clients' writes have named, until `objects` takes them before anything is sent.
    pub(super) written_objects: Vec<ObjectName>,
    links: BTreeMap<LinkId, Link>,
    situation: Situation,
    clock: MeshClock,
    currency: Currency,
    room: Room,
    /// It has once had the values of all its connected peers.
    is_loaded: bool,
    is_draining: bool,
    /// Peers are to say when they have everything up to this position.
    wanted: u64,
    compare_at: Millis,
    /// How often this daemon has concluded that writes may be lost.
    losses: u64,
}

impl Replica {
    pub(super) fn new(origin: Incarnation) -> Self {
        Self {
            origin,
            table: Table::new(),
            tally: Tally::default(),
            written_objects: Vec::new(),
            links: BTreeMap::new(),
            situation: Situation::default(),
            clock: MeshClock::default(),
            currency: Currency::default(),
            room: Room::Enough,
            is_loaded: false,
            is_draining: false,
            wanted: 0,
            compare_at: Millis(0),
            losses: 0,
        }
    }

    /// The links that are not silent, and whose peers have values.
    fn working(&self) -> impl Iterator<Item = (LinkId, &Link)> {
        self.links.iter().map(|(id, link)| (*id, link)).filter(|(id, link)| link.works(*id, &self.situation))
    }

    pub(super) fn origin(&self) -> Incarnation {
        self.origin
    }

    pub(super) fn clock(&self) -> &MeshClock {
        &self.clock
    }

    pub(super) fn handle_time(&mut self, time: Time) {
        if self.clock.handle_time(time) {
            self.links.values_mut().for_each(|link| link.outbound.repeat_progress());
        }
    }

    /// Takes what a record shows of its sender's clock.
    pub(super) fn read_clock(&mut self, id: LinkId, record: &PeerRecord, now: Millis) {
        let link = self.links.entry(id).or_default();
        match record {
            PeerRecord::Hello { unix_ms, .. } | PeerRecord::Compare { unix_ms, .. } => {
                link.clock.handle_record(*unix_ms, now);
            }
            PeerRecord::Entries { unix_ms, number, .. } => {
                link.clock.handle_record(*unix_ms, now);
                if let Some(asked_at) = link.inbound.asked_at(*number) {
                    link.clock.handle_answer(*unix_ms, asked_at);
                    self.update_clock(Some(id));
                }
            }
            PeerRecord::Ack { .. } => {}
        }
    }

    /// Finds the time of the mesh. A link that has just answered counts, even if gossip has not reported it yet.
    fn update_clock(&mut self, answering: Option<LinkId>) {
        let counts = |id: LinkId, link: &Link| answering == Some(id) || link.works(id, &self.situation);
        let clocks = self.links.iter().filter(|(id, link)| counts(**id, link)).map(|(_, link)| link.clock);
        self.clock.update(clocks, self.situation.has_peers);
    }

    /// This daemon's stream to a peer is open. What it has sent before may be lost.
    pub(super) fn handle_stream_up(&mut self, id: LinkId) {
        let link = self.links.entry(id).or_default();
        if link.has_greeted.replace(false).is_some() {
            link.inbound.restart();
            link.outbound.stop();
        }
    }

    pub(super) fn handle_link_down(&mut self, id: LinkId) {
        self.links.remove(&id);
    }

    pub(super) fn handle_drain(&mut self) {
        self.is_draining = true;
        self.ask_for_confirmation();
    }

    pub(super) fn handle_record(&mut self, id: LinkId, record: PeerRecord, rules: Rules<'_>, now: Millis) {
        let link = self.links.entry(id).or_default();
        match record {
            PeerRecord::Hello { is_empty, has_notes, .. } => {
                link.was_empty = Some(is_empty);
                link.has_notes = has_notes;
                link.inbound.restart();
            }
            PeerRecord::Compare { first, digests, .. } => {
                link.outbound.handle_comparison(first, digests);
            }
            PeerRecord::Ack { number, role } => {
                link.role = role;
                link.outbound.handle_ack(number, role);
            }
            PeerRecord::Entries { number, wants_ack, progress, upkeep, notes, entries, .. } => {
                let is_next = link.inbound.accept(number, wants_ack, now);
                let (marks, entries): (Vec<_>, _) =
                    entries.into_iter().partition(|it| it.is_mark() && !it.is_tombstone());
                marks.into_iter().filter(|_| is_next).for_each(|mark| link.inbound.hold(mark));
                // A daemon that is loading lacks the notes which say what tombstones are kept.
                if let Some(upkeep) = upkeep.filter(|_| self.is_loaded) {
                    self.table.change_purge(rules, |purge| purge.merge_released(upkeep.purge));
                }
                self.merge(id, entries, rules);
                if !is_next {
                    return;
                }
                self.merge_notes(id, notes, rules);
                if let Some(progress) = progress {
                    self.handle_progress(id, progress, rules);
                    self.handle_upkeep(id, upkeep, rules);
                }
            }
        }
    }

    fn merge(&mut self, from: LinkId, entries: Vec<Entry>, rules: Rules<'_>) {
        let before = self.table.store().head();
        let mut has_new_tombstones = false;
        for entry in entries {
            match self.table.merge(entry, rules) {
                Merged::Done => {}
                Merged::CreatedTombstone => has_new_tombstones = true,
                Merged::NoCapacity => self.room = Room::Full,
            }
        }
        if let Some(link) = self.links.get_mut(&from).filter(|_| !has_new_tombstones) {
            link.outbound.skip(before, self.table.store().head());
        }
    }

    /// A daemon that has dropped entries takes no notes, since a cutoff would delete the keys whose new values it lacks.
    fn merge_notes(&mut self, from: LinkId, notes: Vec<Note>, rules: Rules<'_>) {
        if self.room == Room::Full {
            return;
        }
        let before = self.table.notes().head();
        let has_only_receipts = notes.iter().all(|note| matches!(note, Note::Receipt { .. }));
        for note in notes {
            self.table.add_note(note, rules);
        }
        // The note on a prefix may have become more than its sender knows.
        if let Some(link) = self.links.get_mut(&from).filter(|_| has_only_receipts) {
            link.outbound.skip_notes(before, self.table.notes().head());
        }
    }

    /// This daemon has all entries that a peer has.
    fn handle_progress(&mut self, id: LinkId, (progress, writes): (Progress, Vec<Serial>), rules: Rules<'_>) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.role = progress.role;
        let marks = link.inbound.handle_progress(progress);
        let before = self.table.store().head();
        // A full peer's numbers hold too, since it took them while it had room. A number may stand for a write that was
        // given up, so the time of that loss comes with it.
        if self.room != Room::Full {
            let tallied = self.tally.head();
            writes.into_iter().for_each(|write| self.tally.raise(write));
            link.outbound.skip_tally(tallied, self.tally.head());
            self.table.horizon.lost_ms = self.table.horizon.lost_ms.max(progress.horizon.lost_ms);
        }
        if !progress.role.is_full && self.room != Room::Full {
            self.table.horizon.merge(progress.horizon);
            self.merge(id, marks, rules);
        }
        // A mark is only as good as its sender, who may have been away while the rest of the mesh forgot.
        if progress.depth < SETTLED && self.table.store().head() > before {
            self.currency.restart();
        }
        if self.is_draining && progress.role.is_draining {
            self.ask_for_confirmation();
        }
    }

    fn handle_upkeep(&mut self, id: LinkId, upkeep: Option<Upkeep>, rules: Rules<'_>) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.upkeep = upkeep;
        if let Some(upkeep) = upkeep.filter(|_| !link.role.is_full) {
            self.table.change_purge(rules, |purge| purge.merge(upkeep.purge));
        }
    }

    /// Draws the conclusions from what has changed, here and in gossip. `reaches` says whether an origin is within reach.
    pub(super) fn review(&mut self, situation: Situation, reaches: impl Fn(Incarnation) -> bool, now: Millis) {
        let losses = std::mem::replace(&mut self.situation, situation).losses;
        self.update_clock(None);
        let now_ms = self.clock.mesh_ms(now);
        if !self.is_loaded && situation.cause != Some(Cause::Starting) {
            let has_loaded = self.working().map(|(_, link)| link.inbound.progress().is_some()).min();
            self.is_loaded = has_loaded.unwrap_or(!situation.has_peers);
            if self.is_loaded && self.table.horizon.began_ms == u64::MAX {
                self.table.horizon.began_ms = now_ms;
            }
        }
        // That gossip lacks messages says nothing about values.
        let cause =
            situation.cause.filter(|cause| *cause != Cause::Behind).or((!self.is_loaded).then_some(Cause::Starting));
        let relied_on = self.working().filter(|(_, link)| !link.role.is_full);
        let depths: Vec<_> = relied_on.map(|(_, link)| link.inbound.progress().map(|it| (it.echo, it.depth))).collect();
        // Peers that are full pass on only some of what they get.
        let is_starved = depths.is_empty() && self.working().next().is_some();
        let is_lagging = is_starved || self.working().any(|(_, link)| link.inbound.is_lagging(now));
        let holdup = |it: &Inbound| (it.is_held_up(now), it.progress().map_or(0, |progress| progress.holdup));
        let holdups: Vec<_> = self.working().map(|(_, link)| holdup(&link.inbound)).collect();
        self.currency.update_holdup(holdups.into_iter());
        let is_calm = self.currency.depth() == SETTLED && self.currency.holdup() == 0 && self.room == Room::Enough;
        let has_all_there_is = is_calm && cause.is_none() && !is_starved;
        if self.tally.give_up(|origin| !has_all_there_is || reaches(origin), now) || situation.losses > losses {
            self.losses += 1;
            self.table.horizon.lost_ms = self.table.horizon.lost_ms.max(now_ms);
        }
        let is_behind = !self.tally.keeps_up(cause.is_some(), now) || is_lagging;
        self.currency.update(cause, (depths.into_iter(), situation.daemons), is_behind, now_ms);
        if self.room == Room::Recovering && self.currency.depth() == SETTLED {
            self.room = Room::Enough;
        }
    }

    /// What each peer has said about a purge. None unless this daemon and all its peers take part in one.
    fn purging_peers(&self) -> Option<Vec<Purge>> {
        let is_ready = self.is_loaded && self.room == Room::Enough && self.currency.doubt().is_none();
        let takes_part = |link: &Link| link.upkeep.filter(|_| !link.role.is_full).map(|upkeep| upkeep.purge);
        let peers: Vec<Purge> = self.working().map(|(_, link)| takes_part(link)).collect::<Option<_>>()?;
        (is_ready && self.situation.has_all_peers && peers.len() == self.situation.working.len()).then_some(peers)
    }

    /// Whether the daemons can agree on a purge, as far as this one sees.
    pub(super) fn can_purge(&self) -> bool {
        self.purging_peers().is_some() && self.older() == 0
    }

    pub(super) fn awaits_purge(&self) -> bool {
        self.table.purge().is_under_way() && self.can_purge()
    }

    pub(super) fn request_purge(&mut self, watermark: Watermark, rules: Rules<'_>) {
        self.table.change_purge(rules, |purge| purge.request(watermark));
    }

    /// Takes the next step in the agreement on a purge.
    pub(super) fn review_purge(&mut self, rules: Rules<'_>) {
        let peers = self.table.purge().is_under_way().then(|| self.purging_peers()).flatten();
        let hops = u8::try_from(self.situation.daemons).unwrap_or(MAX_HOPS).clamp(1, MAX_HOPS);
        self.table.change_purge(rules, |purge| purge.count(peers.as_deref(), hops));
    }

    /// See [`Upkeep::older`].
    fn older(&self) -> u8 {
        let through = |link: &Link| match link.upkeep {
            _ if !link.has_notes => MAX_HOPS,
            upkeep => upkeep.map_or(0, |upkeep| upkeep.older.min(MAX_HOPS).saturating_sub(1)),
        };
        self.working().map(|(_, link)| through(link)).max().unwrap_or(0)
    }

    /// Does what is due, about once a second.
    pub(super) fn tick(&mut self, rules: Rules<'_>, now: Millis) {
        self.table.expire(rules);
        let recovers =
            self.room == Room::Full && capacity::has_recovered(self.table.usage() + rules.others, rules.limits);
        if recovers {
            self.room = Room::Recovering;
            self.currency.restart();
        }
        if self.table.store().len() == 0 && !recovers {
            self.compare_at = now.after(COMPARE_MS);
        } else if recovers || now >= self.compare_at {
            self.compare_at = now.after(COMPARE_MS);
            let is_calm =
                |link: &&mut Link| recovers || link.inbound.progress().is_some() && !link.inbound.is_lagging(now);
            self.links.values_mut().filter(is_calm).for_each(|link| link.inbound.restart());
        }
        for link in self.links.values_mut() {
            if self.clock.is_unsure_of(link.clock) && link.inbound.is_idle_for(MEASURE_MS, now) {
                link.inbound.restart();
            }
        }
    }

    /// Sends what peers are owed. Returns false if a lane was too full for something.
    pub(super) fn flush(&mut self, tenant: TenantId, now: Millis, out: &mut impl LinkOutboxes) -> bool {
        let unix_ms = self.clock.own_ms(now);
        let is_empty = self.table.store().len() == 0;
        let mut has_sent_all = true;
        let role = Role { is_full: self.room == Room::Full, is_draining: self.is_draining };
        let round = self.currency.round();
        let depth = self.currency.depth();
        let horizon = self.table.horizon;
        let upkeep = Upkeep { purge: self.table.purge(), older: self.older() };
        // A daemon that starts gets everything from one peer, and from the others only what it lacks then.
        let mut is_loading = self.working().any(|(_, link)| link.is_loading());
        for (id, link) in self
            .links
            .iter_mut()
            .filter(|(id, link)| link.has_greeted.is_some() && out.has_stream(**id, tenant))
            .collect::<Vec<_>>()
        {
            let mut send = |record: PeerRecord| {
                let is_sent = out.send(*id, tenant, CONTROL, record.encode(Batch::default()));
                has_sent_all &= is_sent;
                is_sent
            };
            if link.has_greeted == Some(false) {
                link.has_greeted = Some(send(PeerRecord::Hello { unix_ms, is_empty, has_notes: true }));
            }
            let Some(was_empty) = link.was_empty.filter(|_| link.has_greeted == Some(true)) else { continue };
            let has_turn =
                link.inbound.has_compared() || !is_loading && (!is_empty || was_empty || link.outbound.is_asked());
            if link.inbound.owes_comparison() && has_turn {
                let first = link.inbound.next_first();
                let digests = self.table.digests().to_vec();
                if send(PeerRecord::Compare { unix_ms, first, digests }) {
                    link.inbound.handle_comparison_sent(now);
                    is_loading |= link.is_loading();
                }
            }
            if link.inbound.due_ack().is_some_and(|number| send(PeerRecord::Ack { number, role })) {
                link.inbound.handle_ack_sent();
            }
            let echo = link.inbound.progress().map_or(0, |progress| progress.round);
            let upkeep = link.has_notes.then_some(upkeep);
            let progress = Progress { round, echo, depth, holdup: self.currency.holdup(), horizon, role };
            while link.inbound.has_compared() {
                if out.capacity(*id, tenant, ENTRIES.0, ENTRIES.1) == 0 {
                    has_sent_all = false;
                    break;
                }
                let Some(record) =
                    link.outbound.poll((&self.table, &self.tally), progress, upkeep, self.wanted, unix_ms)
                else {
                    break;
                };
                out.send(*id, tenant, ENTRIES, record);
            }
        }
        has_sent_all
    }

    /// What to answer if a token lacks a right. During an upgrade the older daemon is the reason, since the operator grants
    /// no rights for values while a daemon of version 0.1 runs.
    pub(super) fn explain(&self, refusal: Rejection) -> Rejection {
        if self.situation.has_older { OLDER_PEER } else { refusal }
    }

    /// Whether the daemon can answer readers.
    pub(super) fn admit_read(&self) -> Result<(), Rejection> {
        match (self.is_loaded, self.situation.has_older) {
            (true, _) => Ok(()),
            (false, true) => Err(OLDER_PEER),
            (false, false) => Err(LOADING),
        }
    }

    /// Whether a write can be stamped and confirmed.
    pub(super) fn admit_write(&self, scope: &Scope) -> Result<(), Rejection> {
        self.admit_read()?;
        let has_holder = self.holders().any(|link| link.role == Role::default()) || !self.situation.has_peers;
        let obstacles = [
            (self.situation.has_older, OLDER_PEER),
            (matches!(scope, Scope::Replace(_) | Scope::Delete(_)) && self.older() > 0, NO_REPLACE),
            (self.room != Room::Enough, FULL),
            (!has_holder, NO_PEER),
            (self.clock.is_far(), WRONG_CLOCK),
        ];
        obstacles.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, rejection)| Err(rejection))
    }

    /// The peers that may hold the second copy of a write: the same as for a message, since gossip's doubt relies on that.
    fn holders(&self) -> impl Iterator<Item = &Link> {
        self.working().filter(|(id, _)| self.situation.confirming.contains(*id)).map(|(_, link)| link)
    }

    /// Gives a number to the write that was just stored.
    pub(super) fn count_write(&mut self) -> Serial {
        self.tally.count(self.origin)
    }

    /// Asks peers to say when they have everything that is here now. Returns that position.
    pub(super) fn ask_for_confirmation(&mut self) -> u64 {
        self.wanted = end_position(&self.table, &self.tally);
        self.wanted
    }

    pub(super) fn is_confirmed(&self, position: u64) -> bool {
        !self.situation.has_peers || self.holders().any(|link| link.outbound.confirmed() >= position)
    }

    /// Whether every peer has what this daemon held when it began to drain, and what others have handed to it since.
    pub(super) fn has_handed_over(&self) -> bool {
        self.working().all(|(_, link)| link.role.is_full || link.outbound.received() >= self.wanted)
    }

    /// Whether the daemon has just started, and is getting the values of its connected peers.
    pub(super) fn is_loading(&self) -> bool {
        !self.is_loaded && self.working().any(|(_, link)| link.inbound.progress().is_none())
    }

    pub(super) fn losses(&self) -> u64 {
        self.losses
    }

    pub(super) fn differing_peers(&self) -> u64 {
        self.working().filter(|(_, link)| link.outbound.differs()).count() as u64
    }

    pub(super) fn standing(&self, limits: &ValueLimits) -> Standing {
        let source = |keys: &TopicFilter| match self.table.fill(keys) {
            Fill::Complete { since_ms } => Source { keys: keys.clone(), filled_ms: Some(since_ms), cause: None },
            Fill::Unknown { cause, .. } => Source { keys: keys.clone(), filled_ms: None, cause: Some(cause) },
        };
        let sources = limits.sources.iter().map(source).collect();
        let is_full = self.room != Room::Enough;
        Standing { doubt: self.currency.doubt(), is_full, horizon: self.table.horizon, sources }
    }
}
