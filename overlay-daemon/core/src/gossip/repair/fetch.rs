//! After a start, a partition or a lost push, a peer has numbers that this daemon lacks. There is one way to catch up
//! in all three cases: the daemon sends that peer a Want with the ranges of those numbers.
//!
//! For example, a peer announces A = 9, and this daemon has A up to 5, and also A8. It first waits for a round trip,
//! because a push may be under way. Then it asks for 6 to 7, and for 9.
//!
//! Each link has one request at a time, and each origin is asked for on one link at a time. All links may share one
//! thin line, so a daemon asks nobody else for what one of them is still delivering. It prefers the link that pushes the
//! origin, since only that peer knows what is in flight.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::counts::Serial;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::record::{MAX_RANGES, Range, Record};
use overlay_protocol::time::{Deadline, Millis};

use crate::gossip::ledger::{Ledger, Sequence};
use crate::gossip::links::{LinkId, Links, TenantLink};
use crate::gossip::push::tree::Trees;
use crate::gossip::state::context::Context;
use crate::gossip::state::outboxes::LinkOutboxes;

/// How often a count that is due is looked at again, since the link that delivers it may stall.
const RECHECK_MS: u64 = 300;
/// How long one arriving message may hold its origin up. 1 MiB takes that long at 420 kbit/s.
const MAX_ARRIVAL_MS: u64 = 20_000;

/// The ranges that are about to be asked for, by link.
type Wants = BTreeMap<LinkId, Vec<Range>>;

/// A count that a peer has and this daemon lacks.
#[derive(Clone, Copy, Debug)]
struct Missing {
    number: u64,
    /// When to ask for it, unless it has come by then.
    due_at: Millis,
    /// This daemon's own count at the last check.
    have: u64,
    /// Since when that count has not risen.
    stuck_since: Millis,
}

/// What is missing of one tenant.
#[derive(Debug, Default)]
struct Schedule {
    missing: BTreeMap<Incarnation, Missing>,
    next_check: Deadline,
}

impl Schedule {
    /// Notes a missing count. An earlier one of the same origin keeps its place, or a busy origin would never be due.
    fn add(&mut self, Serial { origin, number }: Serial, due_at: Millis) {
        self.missing.entry(origin).or_insert(Missing { number, due_at, have: 0, stuck_since: due_at });
        self.next_check.by(due_at);
    }

    /// Drops the counts that have been reached, and returns those that are due.
    fn update(
        &mut self,
        tenant: TenantId,
        ledger: &Ledger,
        links: &mut Links,
        trees: &Trees,
        now: Millis,
    ) -> Vec<Serial> {
        let push_ms = links.values().map(|link| link.speed.round_trip.push_timeout_ms()).min().unwrap_or(0);
        let mut due = Vec::new();
        for (origin, mut missing) in std::mem::take(&mut self.missing) {
            let Some(own) = ledger.sequence(origin) else { continue };
            let offered = links.highest_offer(tenant, origin);
            let count = Serial { origin, number: missing.number };
            // A count that no peer offers any more is not waited for.
            let obtainable = missing.number.min(offered);
            if own.have() >= obtainable {
                links.compare_checksums(tenant, origin, own);
                if offered > own.have() {
                    let due_at = if trees.parent(origin).is_some() { now.after(push_ms) } else { now };
                    self.add(Serial { origin, number: offered }, due_at);
                }
            } else if now < missing.due_at {
                self.add(count, missing.due_at);
            } else {
                if own.have() > missing.have {
                    missing.have = own.have();
                    missing.stuck_since = now;
                }
                self.missing.insert(origin, missing);
                due.push(count);
            }
        }
        due
    }

    /// The numbers of the large messages that are worth waiting for, because their chunks are coming.
    fn arriving(&self, tenant: TenantId, links: &Links, now: Millis) -> Vec<Serial> {
        let serials = links.arriving(now).filter_map(|arrival| arrival.serial_in(tenant));
        let has_time = |missing: &Missing| now.since(missing.stuck_since) < MAX_ARRIVAL_MS;
        serials.filter(|serial| self.missing.get(&serial.origin).is_some_and(has_time)).collect()
    }
}

/// Decides when to ask for missing messages, and whom.
#[derive(Debug)]
pub(in crate::gossip) struct Fetcher {
    schedules: BTreeMap<TenantId, Schedule>,
}

impl Fetcher {
    pub(in crate::gossip) fn new(tenants: &[TenantId]) -> Self {
        Self { schedules: tenants.iter().map(|tenant| (*tenant, Schedule::default())).collect() }
    }

    /// A peer has a count that this daemon lacks. It is asked for at `due_at`, unless it has come by then.
    pub(super) fn add_missing(&mut self, tenant: TenantId, count: Serial, due_at: Millis) {
        if let Some(schedule) = self.schedules.get_mut(&tenant) {
            schedule.add(count, due_at);
        }
    }

    /// The origins of which a peer had more when that was last checked.
    pub(in crate::gossip) fn missing_origins(&self, tenant: TenantId) -> impl Iterator<Item = Incarnation> {
        self.schedules.get(&tenant).into_iter().flat_map(|schedule| schedule.missing.keys().copied())
    }

    /// A large message is complete, so its origin and its link can be asked again.
    pub(in crate::gossip) fn handle_large_message(&mut self, tenant: TenantId, now: Millis) {
        if self.missing_origins(tenant).next().is_some() {
            self.check_by(tenant, now);
        }
    }

    /// Schedules a check of what a tenant has to ask for, at the time `at` or sooner.
    pub(in crate::gossip) fn check_by(&mut self, tenant: TenantId, at: Millis) {
        if let Some(schedule) = self.schedules.get_mut(&tenant) {
            schedule.next_check.by(at);
        }
    }

    pub(in crate::gossip) fn poll_timeout(&self) -> Option<Millis> {
        self.schedules.values().filter_map(|schedule| schedule.next_check.get()).min()
    }

    /// Asks for what is due.
    pub(in crate::gossip) fn handle_timeout(
        &mut self,
        cx: &mut Context,
        trees: &Trees,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        for (tenant, schedule) in &mut self.schedules {
            if schedule.next_check.take_due(now) {
                fetch(cx, *tenant, schedule, trees, now, out);
            }
        }
    }
}

fn fetch(
    cx: &mut Context,
    tenant: TenantId,
    schedule: &mut Schedule,
    trees: &Trees,
    now: Millis,
    out: &mut impl LinkOutboxes,
) {
    let Some(ledger) = cx.ledgers.get(&tenant) else { return };
    for link in cx.links.values_mut() {
        if let Some(exchange) = link.exchanges.get_mut(&tenant) {
            exchange.requester.expire_request(&link.speed.round_trip, link.speed.stalls_at(), now);
        }
    }
    let due = schedule.update(tenant, ledger, &mut cx.links, trees, now);
    let arriving = schedule.arriving(tenant, &cx.links, now);
    let mut wants = plan_wants(tenant, ledger, &cx.links, trees, &due, &arriving, now);
    for link in cx.links.ids().iter() {
        let ranges = wants.remove(&link).unwrap_or_default();
        ask(cx, link, tenant, ranges, now, out);
    }

    for deadline in cx.links.exchanges(tenant).filter_map(|exchange| exchange.requester.next_deadline(now)) {
        schedule.next_check.by(deadline);
    }
    if !due.is_empty() {
        schedule.next_check.by(now.after(RECHECK_MS));
    }
}

/// Distributes the counts that are due among the peers.
fn plan_wants(
    tenant: TenantId,
    ledger: &Ledger,
    links: &Links,
    trees: &Trees,
    due: &[Serial],
    arriving: &[Serial],
    now: Millis,
) -> Wants {
    let requested: BTreeSet<Incarnation> =
        links.exchanges(tenant).flat_map(|exchange| exchange.requester.requested()).map(|range| range.origin).collect();
    let mut wants = Wants::new();
    // A daemon that starts reads from one peer at a time, so that its log is in the order of age.
    if ledger.is_starting() && !requested.is_empty() {
        return wants;
    }

    for &Serial { origin, number } in due {
        if requested.contains(&origin) {
            continue;
        }
        let Some(own) = ledger.sequence(origin) else { continue };
        if arriving.contains(&Serial { origin, number: own.have() + 1 }) {
            continue;
        }
        let Some(offer) = choose_offer(tenant, ledger, links, trees, origin, &wants, now) else { continue };
        // While an origin is pushed, its later numbers may be under way.
        let number = if trees.parent(origin).is_some() { number.min(offer.have) } else { offer.have };
        let last = Serial { origin, number };
        wants.entry(offer.peer.id).or_default().extend(holes(own, arriving, last));
    }
    wants
}

/// A peer that has more of an origin than this daemon.
#[derive(Clone, Copy, Debug)]
struct Offer<'a> {
    peer: TenantLink<'a>,
    have: u64,
    drawbacks: Drawbacks,
}

/// What speaks against an offer. Less is better, and the first field weighs most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    is_failing: bool,
    /// How many of the missing numbers the peer has evicted.
    evicted: u64,
    /// Whether another link may have the messages in flight.
    is_outside_tree: bool,
}

/// Chooses the peer to ask for an origin. None if the best ones are busy: to wait for them is better than to lose what
/// a worse one has evicted.
fn choose_offer<'a>(
    tenant: TenantId,
    ledger: &Ledger,
    links: &'a Links,
    trees: &Trees,
    origin: Incarnation,
    wants: &Wants,
    now: Millis,
) -> Option<Offer<'a>> {
    let own_have = ledger.have(origin);
    let mut offers = Vec::new();
    for peer in links.of_tenant(tenant) {
        let Some(count) = peer.exchange.offer(origin) else { continue };
        if count.have > own_have {
            // During the start, every peer has evicted old messages, and nobody misses those.
            let evicted = if ledger.is_starting() { 0 } else { count.base.saturating_sub(own_have) };
            let is_parent = trees.parent(origin) == Some(peer.id) && peer.exchange.requester.is_reliable(now);
            let drawbacks =
                Drawbacks { is_failing: peer.exchange.requester.is_failing(), evicted, is_outside_tree: !is_parent };
            offers.push(Offer { peer, have: count.have, drawbacks });
        }
    }
    let fewest_drawbacks = offers.iter().map(|offer| offer.drawbacks).min()?;
    offers.retain(|offer| offer.drawbacks == fewest_drawbacks && offer.peer.exchange.can_be_asked(now));
    offers.retain(|offer| !offer.peer.link.is_answering(now));
    if ledger.is_starting() && !wants.is_empty() {
        offers.retain(|offer| wants.contains_key(&offer.peer.id));
    }
    offers.into_iter().min_by_key(|offer| {
        let planned = wants.get(&offer.peer.id).map_or(0, Vec::len);
        let next_turn = offer.peer.link.speed.next_turn();
        // One request to a fast peer is enough, but slow peers share the work.
        let slow_load = if now < next_turn { planned } else { 0 };
        // A link whose turn has come, or that has never answered, is tried before the fastest of the slow ones.
        let slow_rate = if now < next_turn { offer.peer.link.speed.fetched_bytes_per_ms().map(Reverse) } else { None };
        let needs_another_request = planned == 0;
        (slow_load, offer.peer.exchange.requester.failures(), slow_rate, next_turn, needs_another_request)
    })
}

/// The ranges up to `last` that a sequence lacks, without the messages that are `arriving`.
fn holes(sequence: &Sequence, arriving: &[Serial], last: Serial) -> Vec<Range> {
    let origin = last.origin;
    let ahead = sequence.ahead().map(|(number, _)| number).take_while(|number| *number <= last.number);
    let arriving = arriving.iter().filter(|serial| serial.origin == origin && serial.number <= last.number);
    // Each of these numbers ends a hole, if there is one before it.
    let mut ends: BTreeSet<u64> = ahead.chain(arriving.map(|serial| serial.number)).collect();
    ends.insert(last.number + 1);

    let mut holes = Vec::new();
    let mut after = sequence.have();
    for end in ends {
        if after + 1 < end && holes.len() < MAX_RANGES {
            holes.push(Range { origin, after, last: end - 1 });
        }
        after = after.max(end);
    }
    holes
}

/// Asks a link for `ranges`, and for the ranges whose checksums differ.
fn ask(
    cx: &mut Context,
    id: LinkId,
    tenant: TenantId,
    mut ranges: Vec<Range>,
    now: Millis,
    out: &mut impl LinkOutboxes,
) {
    let Some(exchange) = cx.links.exchange_mut(id, tenant) else { return };
    if !exchange.can_be_asked(now) {
        return;
    }
    ranges.extend(exchange.take_mismatches());
    ranges.truncate(MAX_RANGES);
    if ranges.is_empty() {
        return;
    }

    let is_sent = cx.send_control(id, tenant, &Record::Want(ranges.clone()), out);
    if !is_sent {
        return;
    }
    if let Some(link) = cx.links.get_mut(id)
        && let Some(exchange) = link.exchanges.get_mut(&tenant)
    {
        exchange.requester.begin_request(ranges, &link.speed.round_trip, now);
        link.speed.handle_want(now);
    }
    cx.stats.grafts += 1;
    cx.announcements.handle_disturbance(now);
}
