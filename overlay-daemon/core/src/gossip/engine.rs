//! The rest of the daemon needs one thing to call, and should not know the parts of gossip. The [`Engine`] owns those
//! parts, and hands each call, record and timeout to the one that it concerns.

use std::collections::BTreeSet;

use bytes::Bytes;
use overlay_protocol::config::Gossip;
use overlay_protocol::control::Follow;
use overlay_protocol::counts::Serial;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::message::{Envelope, MessageId};
use overlay_protocol::record::{Name, Progress, Record};
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Reason;
use overlay_protocol::time::{Millis, TICK_MS, Time};

use super::bottleneck;
use super::congestion::Congestion;
use super::delivery::deliver;
use super::delivery::receive::{PeerStream, Pipeline, Provenance};
use super::ledger::{DaemonDoubt, Ledger};
use super::lifecycle::handover::{self, Handover};
use super::lifecycle::liveness;
use super::lifecycle::review;
use super::links::{Exchange, Link, LinkId, Remote, Route};
use super::overview::Overview;
use super::publish;
use super::push::queued;
use super::repair::announce;
use super::repair::answer::Responder;
use super::repair::fetch::Fetcher;
use super::repair::overdue;
use super::repair::pages;
use super::situation::Situation;
use super::state::context::{Context, GossipStats};
use super::state::log::Delivery;
use super::state::outboxes::LinkOutboxes;
use super::state::placement::PlacementRules;
use super::subscription::cursor::{Cursor, SubscriptionKind};
use super::subscription::events::Step;
use crate::admission::throttle::{Bottleneck, Path};
use crate::failure_domain::Exclusions;
use crate::memory::HistoryMemory;

/// However many sessions there are, the history keeps a sixteenth of its share, so that publishing goes on.
const MIN_SHARE_DIVISOR: u64 = 16;

/// The gossip engine of one daemon.
///
/// Call [`Self::publish`] for a local publisher's message, [`Self::handle_record`] for every gossip record, and
/// [`Self::handle_timeout`] when [`Self::poll_timeout`] says so. After each of these:
///
/// 1. Call [`Self::poll_news`].
/// 2. Call [`Self::poll_delivery`] and [`Self::poll_confirmation`] until they return nothing.
/// 3. Call [`Self::flush`] before the outboxes are emptied.
#[derive(Debug)]
pub struct Engine {
    cx: Context,
    pipeline: Pipeline,
    fetcher: Fetcher,
    responder: Responder,
    congestion: Congestion,
    /// Set once the daemon has begun to stop.
    handover: Option<Handover>,
    next_tick: Millis,
    /// The memory of all tables at the last tick. Adding it up for each message would be too slow.
    bookkeeping_bytes: u64,
}

/// Configuration.
impl Engine {
    /// An engine without links, for the process `daemon` of the daemon `name`.
    #[must_use]
    pub fn new(
        daemon: Incarnation,
        name: Name,
        config: Gossip,
        tenants: &[TenantId],
        peers: Vec<Name>,
        now: Millis,
    ) -> Self {
        let cx = Context::new(daemon, name, config, tenants, peers, now);
        Self {
            bookkeeping_bytes: bookkeeping_bytes(&cx),
            cx,
            pipeline: Pipeline::default(),
            fetcher: Fetcher::new(tenants),
            responder: Responder::default(),
            congestion: Congestion::default(),
            handover: None,
            next_tick: now.next_tick(),
        }
    }

    /// Changes the limits.
    pub fn handle_config(&mut self, config: &Gossip) {
        self.cx.log.resize(config.clone());
        self.cx.config = config.clone();
    }

    /// Limits the log, the ids and the flows, even if the configuration allows more. The excess is evicted within a
    /// second.
    pub fn limit_history(&mut self, memory: HistoryMemory) {
        // Ids prevent repeats, so their number follows the share alone. The flows and the log take what they leave.
        self.cx.log.limit_memory(memory.share, &self.cx.config);
        let fixed = self.id_footprint() + self.bookkeeping_bytes;
        let capacity = memory.capacity.saturating_sub(fixed).max(memory.share / MIN_SHARE_DIVISOR);
        self.pipeline.sequencer.limit_flows(memory.share.min(capacity) / 4);
        let flows = self.pipeline.sequencer.buffer().flow_footprint();
        self.cx.log.limit_messages(capacity.saturating_sub(flows), memory.available.saturating_sub(fixed + flows));
    }

    /// Evicts the messages that are beyond the limits at once.
    pub fn evict(&mut self, now: Millis) {
        deliver::evict(&mut self.cx, now);
    }

    /// The memory that the remembered ids take. Unlike the rest of the history, they give way to nothing.
    #[must_use]
    pub fn id_footprint(&self) -> u64 {
        self.cx.log.id_footprint()
    }

    /// Sets the names of the configured peers. If there are any, a message is accepted only when one of them has it.
    pub fn handle_peers(&mut self, peers: Vec<Name>, now: Millis) {
        self.cx.peers.set_names(peers);
        self.cx.next_review.by(now);
    }

    /// Sets the names of the daemons that are being added to the mesh. This daemon's own name matters only at its
    /// start.
    pub fn handle_newcomers(&mut self, names: &[String], now: Millis) {
        let names: BTreeSet<Name> = names.iter().map(|name| name.as_str().into()).collect();
        for ledger in self.cx.ledgers.values_mut() {
            ledger.set_newcomers(names.clone());
        }
        self.cx.next_review.by(now);
    }

    /// Sets which peers confirm nothing.
    pub fn handle_placement(&mut self, rules: PlacementRules, now: Millis) {
        let needs_review = self.cx.placement.set_rules(rules, &mut self.cx.ledgers);
        if needs_review {
            self.cx.next_review.by(now);
        }
    }

    /// Where the second copy of a message must not be at present.
    #[must_use]
    pub fn exclusions(&self) -> Exclusions {
        self.cx.placement.exclusions()
    }
}

/// Links.
impl Engine {
    /// A link is up. None if there are [`MAX_LINKS`](super::MAX_LINKS) already.
    pub fn handle_link_up(&mut self, remote: Remote, now: Millis) -> Option<LinkId> {
        let id = self.cx.links.free_id()?;
        liveness::add_link(&mut self.cx, id, remote, now);
        Some(id)
    }

    /// The link `new` leads to the same process as `old`, and takes over from it as soon as it is live.
    pub(crate) fn handle_replacement(&mut self, old: LinkId, new: LinkId) {
        if let Some(link) = self.cx.links.get_mut(old) {
            link.replacement = Some(new);
        }
    }

    /// Whether a link is live for a tenant, and the peer's Sync is answered too.
    pub(crate) fn is_synced_both_ways(&self, link: LinkId, tenant: TenantId) -> bool {
        self.cx.links.exchange(link, tenant).is_some_and(Exchange::is_synced_both_ways)
    }

    /// A link carries one more tenant, or has dropped some of what it was sent. Its peer is told everything about that
    /// tenant again.
    pub fn handle_tenant_up(&mut self, link: LinkId, tenant: TenantId, now: Millis) {
        liveness::restart_tenant(&mut self.cx, link, tenant, now);
    }

    /// A peer has opened a gossip stream.
    pub fn handle_streams(&mut self, now: Millis) {
        self.cx.next_review.by(now);
    }

    /// The peer of a link does not carry a tenant, so it can't confirm that tenant's messages.
    pub fn handle_tenant_refused(&mut self, link: LinkId, tenant: TenantId, now: Millis) {
        liveness::handle_tenant_refused(&mut self.cx, link, tenant, now);
    }

    /// Replaces [`Remote::silence_timeout_ms`].
    pub fn set_silence_timeout(&mut self, link: LinkId, silence_timeout_ms: u64) {
        if let Some(link) = self.cx.links.get_mut(link) {
            link.remote.silence_timeout_ms = silence_timeout_ms;
        }
    }

    /// A frame has come from a link.
    pub fn handle_activity(&mut self, link: LinkId, now: Millis) {
        liveness::handle_activity(&mut self.cx, &mut self.fetcher, link, now);
    }

    /// The peer of a link has answered a ping that was sent at `asked_at`. Call [`Self::handle_activity`] first.
    pub fn handle_pong(&mut self, link: LinkId, asked_at: Millis, now: Millis, out: &mut impl LinkOutboxes) {
        queued::handle_pong(&mut self.cx, link, out);
        liveness::handle_pong(&mut self.cx, &mut self.fetcher, link, asked_at, now);
    }

    /// A link is closed, and everything that it had queued is gone.
    pub fn handle_link_down(&mut self, link: LinkId, out: &mut impl LinkOutboxes) {
        if self.cx.links.get(link).is_none() {
            return;
        }
        liveness::remove_link(&mut self.cx, &mut self.fetcher, link, out);
        self.pipeline.pusher.trees_mut().reset_link(link);
        self.pipeline.acks.remove_link(link);
    }
}

/// Records and timeouts.
impl Engine {
    /// A record has come from a link, on the stream of `tenant`. `frame` is its payload, in memory of its own.
    ///
    /// # Errors
    /// The record, or a part of it, has had no effect. The caller counts it under this reason.
    pub fn handle_record(
        &mut self,
        link: LinkId,
        tenant: TenantId,
        record: Record,
        frame: Bytes,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        if !self.cx.ledgers.contains_key(&tenant) {
            return Err(Reason::Auth);
        }
        self.handle_activity(link, now);
        let Self { cx, pipeline, fetcher, responder, congestion, .. } = self;
        congestion.count_intake(frame.len(), now);
        match record {
            Record::Numbered(label, inner) => {
                let record = Record::decode(inner).ok_or(Reason::Protocol)?;
                let provenance = Provenance { link, tenant, label, route: Route::Pushed, published_at: now };
                pipeline.handle_first_frame(cx, provenance, record, frame, now, out)?;
            }
            Record::Chunk(chunk) => {
                let has_completed = pipeline.handle_chunk(cx, PeerStream { link, tenant }, &chunk, &frame, now, out)?;
                if has_completed {
                    fetcher.handle_large_message(tenant, now);
                }
            }
            Record::Ack(ids) => {
                for id in ids {
                    pipeline.confirmations.handle_ack(cx, link, id, now);
                }
            }
            Record::Prune(origin) => pipeline.pusher.trees_mut().handle_prune(origin, link),
            Record::GraftAll => {
                pipeline.pusher.trees_mut().reset_link(link);
                cx.announcements.handle_changed_links(now);
            }
            Record::Sync(number) => announce::handle_sync(cx, link, tenant, number, now),
            Record::Table(table) => {
                congestion.handle_table(cx, tenant, &table, now);
                announce::handle_table(cx, fetcher, link, tenant, table, now);
                review::handle_ledger_change(cx, &mut pipeline.sequencer, tenant, now);
            }
            Record::Overdue(record) => overdue::handle_overdue(cx, tenant, record, now),
            Record::Receiving => pipeline.confirmations.handle_receiving(cx, link, now),
            Record::Dropped(serial) => queued::handle_dropped(cx, link, tenant, serial),
            Record::Lag(reports) => congestion.handle_reports(cx, link, tenant, reports, now),
            Record::Want(ranges) => {
                for range in &ranges {
                    pipeline.pusher.trees_mut().handle_graft(range.origin, link);
                }
                responder.handle_want(cx, link, tenant, ranges, now, out);
            }
            Record::Page(page) => {
                if page.is_last {
                    fetcher.check_by(tenant, now);
                }
                let handled = pages::handle_page(cx, pipeline, link, tenant, page, now, out);
                review::handle_ledger_change(cx, &mut pipeline.sequencer, tenant, now);
                handled?;
            }
            _ => return Err(Reason::Protocol),
        }
        congestion.handle_logged(cx, now);
        Ok(())
    }

    /// Queues the acknowledgements of everything that was received since the last call.
    pub fn flush(&mut self, out: &mut impl LinkOutboxes) {
        self.pipeline.acks.flush(&mut self.cx, out);
    }

    /// These bytes of gossip have left an outbox.
    pub(crate) fn count_output(&mut self, bytes: usize, now: Millis) {
        self.congestion.count_output(bytes, now);
    }

    /// When [`Self::handle_timeout`] next has something to do.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let deadlines = [
            Some(self.next_tick),
            self.fetcher.poll_timeout(),
            self.pipeline.sequencer.poll_timeout(),
            self.cx.next_review.get(),
            self.cx.announcements.poll_timeout(),
            self.responder.poll_timeout(),
            self.congestion.poll_timeout(),
            self.pipeline.confirmations.poll_timeout(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Does the work that is due.
    pub fn handle_timeout(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        // A daemon that was frozen must find out that it was cut off, before its held messages time out.
        if now.since(self.next_tick) >= TICK_MS {
            self.review(now, out);
        }
        if now >= self.next_tick {
            self.next_tick = now.next_tick();
            self.cx.next_review.by(now);
            queued::withdraw_all_old(&mut self.cx, now, out);
            self.purge(now);
        }
        self.fetcher.handle_timeout(&mut self.cx, self.pipeline.pusher.trees(), now, out);
        self.pipeline.sequencer.handle_timeout(&mut self.cx, now);
        if self.cx.next_review.take_due(now) {
            self.review(now, out);
        }
        if self.cx.announcements.take_due(now) {
            announce::announce_changes(&mut self.cx, now, out);
        }
        self.responder.handle_timeout(&mut self.cx, now, out);
        self.congestion.handle_timeout(&mut self.cx, &self.pipeline.confirmations, now, out);
        self.pipeline.confirmations.handle_timeout(now);
    }

    /// Frees what is old.
    fn purge(&mut self, now: Millis) {
        self.cx.log.purge(now);
        deliver::evict(&mut self.cx, now);
        for link in self.cx.links.values_mut() {
            link.assemblies.drop_stalled(now);
        }
        announce::drop_useless_claims(&mut self.cx);
        self.bookkeeping_bytes = bookkeeping_bytes(&self.cx) + self.congestion.memory();
    }

    fn review(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        liveness::mark_silent_links(&mut self.cx, self.next_tick, now);
        for tenant in self.cx.tenants() {
            review::review_tenant(&mut self.cx, &mut self.fetcher, &mut self.pipeline.sequencer, tenant, now, out);
        }
    }
}

/// Publishers.
impl Engine {
    /// Publishes a message, and returns its id and whether it is confirmed already. If it is not, it is accepted only
    /// when [`Self::poll_confirmation`] says so. A publisher that repeats a message gets the same id, and the message
    /// is delivered once.
    ///
    /// # Errors
    /// - 403 if the tenant is not carried here.
    /// - 400 if later messages of the same publisher were delivered before this one.
    /// - 503 if the mesh has not met this newcomer, if no peer is connected that could confirm the message, if the log
    ///   is full of messages that are too young to be evicted, or if too many messages wait for earlier ones.
    pub fn publish(
        &mut self,
        tenant: TenantId,
        envelope: Envelope,
        payload: Bytes,
        time: Time,
        out: &mut impl LinkOutboxes,
    ) -> Result<(MessageId, bool), Rejection> {
        let outcome = publish::publish(&mut self.cx, &mut self.pipeline, tenant, envelope, payload, time, out)?;
        self.congestion.handle_logged(&self.cx, time.now);
        Ok((outcome.id, outcome.is_confirmed))
    }

    /// The bottlenecks on the way of a message. None if it is exempt from them.
    pub(crate) fn path(&self, tenant: TenantId, envelope: &Envelope) -> Option<Path> {
        bottleneck::find(&self.cx, &self.pipeline.confirmations, &self.congestion, tenant, envelope)
    }

    /// Counts a message that was rejected because of a bottleneck.
    pub(crate) fn count_throttled(&mut self, bottleneck: Bottleneck) {
        self.cx.stats.throttled[bottleneck as usize] += 1;
    }

    /// Since when a message has waited for its confirmation.
    pub(crate) fn unconfirmed_since(&self, id: MessageId) -> Option<Millis> {
        self.pipeline.confirmations.waiting_since(id)
    }

    /// The next message whose wait is over, and whether a peer has confirmed it in time.
    pub fn poll_confirmation(&mut self) -> Option<(MessageId, bool)> {
        let outcome = self.pipeline.confirmations.poll_outcome()?;
        Some((outcome.id, outcome.is_confirmed))
    }

    /// How many messages that were published here wait for a confirmation.
    #[must_use]
    pub fn unconfirmed(&self) -> usize {
        self.pipeline.confirmations.awaited()
    }
}

/// Subscriptions.
impl Engine {
    /// Begins a subscription. A resumable subscription is told counted positions, beginning with the progress that is
    /// returned here. None if the tenant is not carried here.
    #[must_use]
    pub fn subscribe(
        &mut self,
        tenant: TenantId,
        request: Follow,
        kind: SubscriptionKind,
        now: Millis,
    ) -> Option<(Cursor, Progress)> {
        Cursor::new(&mut self.cx, tenant, request, kind, now)
    }

    /// Whether [`Self::review_cursor`] must be called for every subscription, before the next delivery.
    pub fn poll_news(&mut self) -> bool {
        let mut has_news = false;
        for ledger in self.cx.ledgers.values_mut() {
            has_news |= ledger.take_news();
        }
        has_news
    }

    /// Notes what a resumable subscription must be told. Call it once a second, and when [`Self::poll_news`] says so.
    pub fn review_cursor(&self, cursor: &mut Cursor, has_news: bool, now: Millis) {
        cursor.review(&self.cx, has_news, now);
    }

    /// The next entry for local subscribers.
    pub fn poll_delivery(&mut self) -> Option<Delivery> {
        self.pipeline.sequencer.poll_delivery()
    }

    /// The next events of a subscription whose queue can take `capacity` more frames. Each entry of the log that it
    /// looks at takes one from `lookups`, and it stops when none is left.
    pub fn read(&self, cursor: &mut Cursor, capacity: usize, lookups: &mut u32, now: Millis) -> Step {
        cursor.read(&self.cx, capacity, lookups, now)
    }

    /// The position that the next entry of the log will have.
    #[must_use]
    pub fn log_end(&self) -> u64 {
        self.cx.log.end()
    }

    /// For how many milliseconds the entry at `position` has been in the log.
    #[must_use]
    pub fn entry_age_ms(&self, position: u64, now: Millis) -> u64 {
        self.cx.log.age_ms(position, now)
    }
}

/// Stopping.
impl Engine {
    /// The daemon will stop soon.
    pub fn handle_leaving(&mut self) {
        handover::declare_leaving(&mut self.cx);
    }

    /// The daemon accepts and confirms nothing more. Call this until it returns true: peers then have everything that
    /// the daemon has, and its last row is announced.
    pub fn leave(&mut self, now: Millis, out: &mut impl LinkOutboxes) -> bool {
        if self.has_left() {
            return true;
        }
        let handover = self.handover.get_or_insert_with(|| Handover::begin(&mut self.cx, &mut self.pipeline, now));
        handover.update(&self.cx);
        let is_complete = handover.is_complete(&self.cx, &self.pipeline);
        if is_complete {
            handover::write_last_row(&mut self.cx, &mut self.pipeline, out);
            announce::announce_changes(&mut self.cx, now, out);
        }
        is_complete
    }

    /// Whether the daemon has written its last row.
    #[must_use]
    pub fn has_left(&self) -> bool {
        handover::has_left(&self.cx)
    }
}

/// Readiness and metrics.
impl Engine {
    /// Whether this daemon has just started, and can't serve subscriptions yet.
    #[must_use]
    pub fn is_starting(&self, now: Millis) -> bool {
        self.cx.ledgers.values().any(|ledger| ledger.delays_readiness(now))
    }

    /// Whether a peer is running, but is reachable only through other daemons.
    #[must_use]
    pub fn lacks_session(&self) -> bool {
        self.cx.ledgers.values().any(|ledger| ledger.membership().lacks_session())
    }

    /// Why this daemon is not current, in the tenant with the gravest cause. None if it is current in all.
    #[must_use]
    pub fn doubt(&self) -> Option<DaemonDoubt> {
        self.cx.ledgers.values().filter_map(Ledger::doubt).min_by_key(|doubt| doubt.cause)
    }

    pub(crate) fn overview(&self) -> Overview<'_> {
        Overview { cx: &self.cx, congestion: &self.congestion }
    }

    /// The counters since the start.
    #[must_use]
    pub fn stats(&self) -> GossipStats {
        GossipStats { lagging: self.congestion.lagging(), ..self.cx.stats }
    }

    /// The bytes of all messages and of the bookkeeping about them. A message counts once, however many queues share
    /// it.
    #[must_use]
    pub fn memory(&self) -> u64 {
        let arriving: u64 = self.cx.links.values().map(|link| link.assemblies.bytes()).sum();
        let waiting = self.pipeline.sequencer.memory();
        arriving + waiting + self.cx.log.memory() + self.bookkeeping_bytes
    }

    /// For how many milliseconds the log goes back without a loss. That is how much history a subscription can get.
    #[must_use]
    pub fn history_ms(&self, now: Millis) -> u64 {
        self.cx.history_ms(now)
    }

    /// The number of entries in the log, and their bytes.
    #[must_use]
    pub fn logged_size(&self) -> (usize, u64) {
        (self.cx.log.len(), self.cx.log.bytes())
    }
}

/// What [values](crate::values) use.
impl Engine {
    pub(crate) fn situation(&self, tenant: TenantId, out: &impl LinkOutboxes) -> Situation {
        Situation::of(&self.cx, tenant, out)
    }

    /// Whether a chain of live sessions leads to an origin.
    pub(crate) fn reaches(&self, tenant: TenantId, origin: Incarnation) -> bool {
        self.cx.ledger(tenant).is_some_and(|ledger| ledger.membership().reaches(origin))
    }

    /// The writes without which the values are not current, however recently this daemon has heard of them.
    pub(crate) fn overdue_writes(&self, tenant: TenantId) -> impl Iterator<Item = Serial> {
        self.cx.ledger(tenant).into_iter().flat_map(Ledger::overdue_writes)
    }

    /// This daemon has accepted a write, or has got one of another origin. Peers hear of that before they get its next
    /// row. Returns whether the origin is known.
    pub(crate) fn vouch_for_write(&mut self, tenant: TenantId, write: Serial, now: Millis) -> bool {
        self.cx.announcements.handle_changed_count(now);
        let Some(ledger) = self.cx.ledgers.get_mut(&tenant) else { return false };
        // A peer may send its values before its table, so its origin may be new here.
        if self.cx.links.values().any(|link| link.remote.daemon == write.origin) {
            ledger.admit(write.origin);
        }
        ledger.handle_write(write);
        ledger.sequence(write.origin).is_some()
    }

    /// The origins that have written values since the last call, each with the number of its last write. The number is
    /// None if the origin has been forgotten.
    pub(crate) fn take_writes(&mut self, tenant: TenantId) -> Vec<(Incarnation, Option<u64>)> {
        self.cx.ledgers.get_mut(&tenant).map(Ledger::take_writes).unwrap_or_default()
    }
}

/// What the tests of gossip look into.
#[cfg(test)]
impl Engine {
    pub(crate) fn limit_tables(&mut self, origins: usize, flows: Option<usize>) {
        for ledger in self.cx.ledgers.values_mut() {
            ledger.max_listed = origins;
        }
        if let Some(flows) = flows {
            self.pipeline.sequencer.buffer_mut().limit_flow_count(flows);
        }
    }

    pub(super) fn cx(&self) -> &Context {
        &self.cx
    }

    pub(super) fn cx_mut(&mut self) -> &mut Context {
        &mut self.cx
    }

    pub(super) fn sequencer(&mut self) -> &mut deliver::Sequencer {
        &mut self.pipeline.sequencer
    }
}

fn bookkeeping_bytes(cx: &Context) -> u64 {
    let ledgers: u64 = cx.ledgers.values().map(Ledger::memory).sum();
    let links: u64 = cx.links.values().map(Link::memory).sum();
    ledgers + links
}
