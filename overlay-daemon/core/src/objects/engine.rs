//! The entry to this module. The engine passes each event to the protocol that it belongs to. After a batch of events
//! it lets every protocol advance once, so that many events together cause few records.

use bytes::Bytes;
use overlay_protocol::config::ObjectLimits;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::object::{CensusId, ObjectRecord, Subject};
use overlay_protocol::report::ObjectStats;
use overlay_protocol::time::{Millis, Time};

use super::context::Context;
use super::context::peer_streams::{DrainReports, PeerStream};
use super::copies::role::{OFFER_WAIT_MS, RECONNECT_WAIT_MS};
use super::copies::swarm::Stripe;
use super::copies::{Copies, Disk, LaterFormat};
use super::discovery::bulk_census::{BulkCensuses, ObjectList};
use super::discovery::census::{Censuses, OwnAnswer, Question};
use super::discovery::search::Search;
use super::model::events::{Command, Event, Naming, Peers, Purpose, StreamId, Warning};
use super::model::key::ObjectKey;
use super::pass_through::PassThroughs;
use super::requests::open_requests::OpenRequests;
use super::retention::keeper_check::KeeperChecks;
use super::retention::keepers;
use super::retention::leases;
use super::retention::losses::LossDetector;
use super::state::State;
use super::stats;
use super::transfer::receive::{self, PieceOutcome};
use super::transfer::send::{self, SendQueue};

/// How often deadlines are checked while a client or a fetch waits.
const BUSY_TICK_MS: u64 = 20;
/// How often they are checked otherwise.
const IDLE_TICK_MS: u64 = 250;

/// The result of a call of [`Engine::handle`].
#[derive(Debug)]
pub struct Outcome {
    /// What the `Daemon` is to do, in this order.
    pub commands: Vec<Command>,
    /// The objects that no daemon has, each with the last value that had named it when the search began. They are
    /// reported again for as long as a value names them.
    pub lost: Vec<Naming>,
    /// What to log.
    pub warnings: Vec<Warning>,
    /// The state afterwards.
    pub stats: ObjectStats,
}

/// The objects of one daemon. Call [`Self::load`] for what is on the disk, then [`Self::handle`] whenever there are
/// events or [`Self::poll_timeout`] is due.
#[derive(Debug)]
pub struct Engine {
    pub(super) state: State,
    send_queue: SendQueue,
    keeper_checks: KeeperChecks,
    loss_detector: LossDetector,
    requests: OpenRequests,
    ticked_at: Millis,
    /// Whether pieces from before the start may still have to be verified.
    is_scrubbing: bool,
}

impl Engine {
    /// An engine without objects and peer streams, for the process `daemon` with this many configured peers.
    #[must_use]
    pub fn new(
        daemon: Incarnation,
        peers: usize,
        limits: ObjectLimits,
        disk: Option<Box<dyn Disk>>,
        time: Time,
    ) -> Self {
        let has_disk = disk.is_some();
        let state = State {
            cx: Context::new(Peers { count: peers, ..Peers::default() }, limits, time),
            copies: Copies::new(disk),
            search: Search::default(),
            censuses: Censuses::new(daemon),
            bulk_censuses: BulkCensuses::new(daemon),
            pass_throughs: PassThroughs::default(),
        };
        Self {
            state,
            send_queue: SendQueue::default(),
            keeper_checks: KeeperChecks::default(),
            loss_detector: LossDetector::new(daemon),
            requests: OpenRequests::default(),
            ticked_at: time.now,
            is_scrubbing: has_disk,
        }
    }

    /// Adds an object that is on the disk at the start. Its files are removed if the manifest is damaged.
    ///
    /// # Errors
    /// A later version wrote it.
    pub fn load(&mut self, file: u64, manifest: &[u8]) -> Result<(), LaterFormat> {
        self.state.copies.load(file, manifest, self.state.cx.time.now)
    }

    /// Handles events, and whatever is due. Many events at once cost fewer records than one at a time.
    pub fn handle(&mut self, events: impl IntoIterator<Item = Event>, time: Time) -> Outcome {
        self.state.cx.time = time;
        if time.now.since(self.ticked_at) >= BUSY_TICK_MS {
            self.tick(time.now);
        }
        for event in events {
            self.handle_event(event);
        }

        let state = &mut self.state;
        let completed = receive::advance(state);
        for key in completed {
            keepers::handle_whole(state, key);
        }
        self.send_queue.advance(state);
        self.keeper_checks.advance(state);
        keepers::find_partners(state);
        self.requests.advance(state);
        state.pass_throughs.advance(&mut state.cx, &mut state.search);
        let lost = self.loss_detector.advance(state);
        if state.cx.is_draining {
            let only_copies = state.copies.matching(|key, copy| keepers::is_only_copy(&state.cx, key, copy));
            state.cx.peer_streams.report_only_copies(&only_copies);
        }

        let commands = state.cx.peer_streams.take_commands();
        let warnings = std::mem::take(&mut state.cx.warnings);
        Outcome { commands, lost, warnings, stats: self.stats() }
    }

    pub(super) fn stats(&self) -> ObjectStats {
        stats::compute(&self.state, &self.requests)
    }

    /// Does the periodic work.
    fn tick(&mut self, now: Millis) {
        self.ticked_at = now;
        leases::renew(&mut self.state);
        let State { cx, copies, search, censuses, bulk_censuses, pass_throughs } = &mut self.state;
        search.expire(now);
        censuses.expire(now);
        bulk_censuses.expire(now);
        pass_throughs.expire(now);
        copies.expire(cx);
        copies.shrink_to_limits(cx);
        if self.is_scrubbing {
            self.is_scrubbing = copies.scrub(cx);
        }
    }

    /// When [`Self::handle`] has something to do next. It is None in a daemon that has nothing to do with objects.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let next_tick = self.tick_interval_ms().map(|interval_ms| self.ticked_at.after(interval_ms));
        [next_tick, self.send_queue.poll_timeout()].into_iter().flatten().min()
    }

    fn tick_interval_ms(&self) -> Option<u64> {
        let State { cx, copies, search, censuses, bulk_censuses, pass_throughs } = &self.state;
        let is_fetching = copies.iter().any(|(_, copy)| !copy.is_whole());
        if is_fetching || self.is_scrubbing || !self.requests.is_empty() {
            return Some(BUSY_TICK_MS);
        }
        let has_nothing_to_expire = copies.is_empty()
            && search.is_empty()
            && censuses.is_empty()
            && bulk_censuses.is_empty()
            && pass_throughs.is_empty();
        if has_nothing_to_expire && !cx.named.has_suspects() {
            return None;
        }
        Some(IDLE_TICK_MS)
    }

    fn handle_event(&mut self, event: Event) {
        let state = &mut self.state;
        match event {
            Event::Opened(id, tenant, Purpose::PeerStream { daemon, proximity }) => {
                let stream =
                    PeerStream { tenant, daemon, proximity, drain: DrainReports::default(), piece_at: Millis(0) };
                self.handle_peer_stream_opened(id, stream);
            }
            Event::Opened(id, tenant, purpose) => self.requests.open(state, id, tenant, purpose),
            Event::Record(id, payload) => self.handle_payload(id, payload),
            Event::Closed(id) if state.cx.peer_streams.get(id).is_some() => self.remove_peer_stream(id),
            Event::Closed(id) => self.requests.handle_closed(state, id),
            Event::Limits(limits) => state.cx.limits = limits,
            Event::Peers(peers) => keepers::handle_peers(state, peers),
            Event::Named(namings) => {
                for naming in namings {
                    leases::handle_named(state, naming);
                    self.loss_detector.handle_named(state, naming.into());
                }
            }
            Event::Unnamed(objects) => {
                for (tenant, name) in objects {
                    leases::handle_unnamed(state, ObjectKey { tenant, name });
                }
            }
            Event::Superseded(objects) => {
                for (tenant, name) in objects {
                    leases::announce_superseded(state, ObjectKey { tenant, name });
                }
            }
            Event::ValuesLoaded => {
                leases::handle_values_loaded(state);
                leases::renew(state);
            }
            Event::Drain => {
                state.cx.is_draining = true;
                for stream in state.cx.peer_streams.matching(|_| true) {
                    state.cx.peer_streams.send(stream, &ObjectRecord::Leaving);
                }
                keepers::retry_soon(state);
            }
        }
    }

    /// Adds a peer stream, and tells its peer all that it may have missed.
    fn handle_peer_stream_opened(&mut self, id: StreamId, stream: PeerStream) {
        let state = &mut self.state;
        let is_added = state.cx.peer_streams.insert(id, stream);
        if !is_added || state.cx.is_draining {
            state.cx.peer_streams.send(id, &ObjectRecord::Leaving);
        }
        if !is_added {
            return;
        }
        for (key, at_ms) in state.cx.removals.of(stream.tenant) {
            state.cx.peer_streams.send(id, &ObjectRecord::Remove(key.name, at_ms));
        }
        state.search.handle_peer_stream(&mut state.cx, id, stream.tenant);
        for key in state.copies.matching(|key, copy| key.tenant == stream.tenant && !copy.is_whole()) {
            receive::announce_all_pieces(state, id, key);
        }
        keepers::split_closer_pairs(state, id);
        keepers::retry_soon(state);
    }

    fn handle_payload(&mut self, id: StreamId, payload: Bytes) {
        let Some(stream) = self.state.cx.peer_streams.get(id) else {
            self.requests.handle_record(&mut self.state, id, payload);
            return;
        };
        // A peer's record that cannot be decoded is ignored, since a later version may have more kinds.
        if let Some(record) = ObjectRecord::decode(payload) {
            self.handle_peer_record(id, stream.tenant, record);
        }
    }

    fn handle_peer_record(&mut self, stream: StreamId, tenant: TenantId, record: ObjectRecord) {
        let state = &mut self.state;
        let State { cx, copies, search, censuses, bulk_censuses, .. } = state;
        let key = |name| ObjectKey { tenant, name };
        match record {
            // Finding objects.
            ObjectRecord::Find(name, hops) => search.handle_find(cx, copies, stream, key(name), hops),
            ObjectRecord::Offer(offer) => search.handle_offer(cx, stream, key(offer.description.layout.name), &offer),
            ObjectRecord::NotHere(name) => search.handle_not_here(stream, key(name), cx.time.now),
            ObjectRecord::Census(id, name, subject) => {
                self.handle_census(stream, id, Question { key: key(name), subject })
            }
            ObjectRecord::Tally(id, answer) => censuses.handle_answer(cx, stream, id, answer),
            ObjectRecord::BulkCensus(id, names) => {
                bulk_censuses.handle_question(cx, copies, stream, id, ObjectList { tenant, names })
            }
            ObjectRecord::Present(id, counted, names) => bulk_censuses.handle_answer(cx, stream, id, counted, names),

            // Moving pieces.
            ObjectRecord::Relay(name) => receive::handle_relay(state, stream, key(name)),
            ObjectRecord::Have(name, _) if copies.whole(key(name)).is_some() => {
                send::add_reader(state, stream, key(name))
            }
            ObjectRecord::Have(name, ranges) => receive::handle_have(state, stream, key(name), ranges),
            ObjectRecord::Stripe { name, remainder, readers } => {
                if let Some(fetch) = copies.fetch_mut(key(name)) {
                    fetch.handle_whole(stream, Some(Stripe { remainder: remainder.into(), readers: readers.into() }));
                }
            }
            ObjectRecord::Read(name, ranges) => {
                keepers::handle_read(state, stream, key(name));
                send::note_pass_through_reader(state, stream, key(name), &ranges);
                self.send_queue.push(stream, key(name), ranges);
            }
            ObjectRecord::Piece { name, index, .. } => self.handle_piece(stream, key(name), index, &record),
            ObjectRecord::Done(name) => self.handle_done(stream, key(name)),
            ObjectRecord::Gone(name) => {
                keepers::handle_dropped(state, stream, key(name));
                self.forget_peer_copy(stream, key(name), OFFER_WAIT_MS);
            }

            // Keeping objects.
            ObjectRecord::Keep(description) => {
                keepers::handle_keep(state, stream, key(description.layout.name), &description);
            }
            ObjectRecord::Kept(name) => keepers::handle_kept(state, stream, key(name)),
            ObjectRecord::Refuse(name) => keepers::lose_partner(state, stream, key(name), OFFER_WAIT_MS),
            ObjectRecord::Busy(name) => keepers::handle_busy(state, stream, key(name)),
            ObjectRecord::Release(name) => keepers::handle_release(state, stream, key(name)),
            ObjectRecord::Lease(name, lease) => leases::handle_lease(state, stream, key(name), lease),
            ObjectRecord::Leaving => keepers::handle_leaving(state, stream),
            ObjectRecord::OnlyCopies(count) => cx.peer_streams.set_peer_only_copies(stream, count),
            ObjectRecord::Remove(name, at_ms) => state.remove_everywhere(key(name), at_ms, Some(stream)),

            // These belong on the streams of clients.
            ObjectRecord::Credit(_) | ObjectRecord::Data(_) | ObjectRecord::Capacity(_) | ObjectRecord::Holding(_) => {}
        }
    }

    fn handle_census(&mut self, stream: StreamId, id: CensusId, question: Question) {
        let state = &mut self.state;
        let is_new = !state.censuses.is_open(id);
        let own_answer = if is_new { state.answer_census(question) } else { OwnAnswer::No };
        if is_new && question.subject == Subject::Superseded {
            leases::handle_superseded(state, question.key);
        }
        state.censuses.handle_census(&mut state.cx, stream, id, question, own_answer);
    }

    fn handle_piece(&mut self, stream: StreamId, key: ObjectKey, index: u32, piece: &ObjectRecord) {
        self.state.cx.peer_streams.handle_piece(stream, self.state.cx.time.now);
        match receive::handle_piece(&mut self.state, stream, key, piece) {
            PieceOutcome::Ignored | PieceOutcome::Stored => {}
            PieceOutcome::PassedThrough => self.requests.handle_passing_piece(&mut self.state, key, index, piece),
            PieceOutcome::False => self.ban(stream),
        }
    }

    /// A peer has got the last piece of an object. It needs no more, and can now supply all.
    fn handle_done(&mut self, stream: StreamId, key: ObjectKey) {
        let state = &mut self.state;
        if let Some(fetch) = state.copies.fetch_mut(key) {
            fetch.handle_whole(stream, None);
        }
        if !state.copies.contains(key) {
            state.search.handle_done(&mut state.cx, stream, key);
        }
        send::remove_reader(state, stream, key);
    }

    /// A peer has sent a false piece. Until it restarts, it is no part of any transfer.
    fn ban(&mut self, stream: StreamId) {
        let cx = &mut self.state.cx;
        let Some(PeerStream { daemon, .. }) = cx.peer_streams.get(stream) else { return };
        cx.totals.false_pieces += 1;
        cx.warnings.push(Warning::FalsePiece(daemon));
        cx.peer_streams.ban(daemon);
        for id in cx.peer_streams.matching(|stream| stream.daemon == daemon) {
            // Without Leaving, the peer would go on counting on this daemon as its partner.
            self.state.cx.peer_streams.send(id, &ObjectRecord::Leaving);
            self.remove_peer_stream(id);
        }
    }

    /// Stops relying on a peer for an object. If it was the partner, the search for another begins after `wait_ms`.
    fn forget_peer_copy(&mut self, stream: StreamId, key: ObjectKey, wait_ms: u64) {
        let state = &mut self.state;
        state.search.forget_route(key, stream);
        state.pass_throughs.handle_gone(stream, key);
        if let Some(fetch) = state.copies.fetch_mut(key) {
            fetch.remove_peer_stream(stream);
        }
        send::remove_reader(state, stream, key);
        keepers::lose_partner(state, stream, key, wait_ms);
    }

    fn remove_peer_stream(&mut self, id: StreamId) {
        let state = &mut self.state;
        let Some(stream) = state.cx.peer_streams.remove(id) else { return };
        let abandoned = stream.drain.peer_only_copies;
        // A daemon that stops ends its peer streams itself, while the peer may still hand its objects to another.
        if abandoned > 0 && !state.cx.is_draining {
            state.cx.totals.abandoned += u64::from(abandoned);
            state.cx.warnings.push(Warning::Abandoned(abandoned));
        }
        self.send_queue.remove_peer_stream(id);
        state.search.remove_peer_stream(id);
        state.censuses.remove_peer_stream(&mut state.cx, id);
        state.bulk_censuses.remove_peer_stream(&mut state.cx, id);
        state.pass_throughs.remove_peer_stream(id);
        state.cx.named.suspect_all_of(stream.tenant);
        self.keeper_checks.restart(state);
        for key in state.copies.keys() {
            self.forget_peer_copy(id, key, RECONNECT_WAIT_MS);
        }
    }
}
