//! The one way to catch up: after a start, a partition or a lost push, a daemon asks a peer for the numbers that this
//! peer has and it lacks. Each link has one request at a time.

use std::collections::{BTreeMap, BTreeSet};

use super::assembly::{Head, Route, STALL_MS};
use super::exchange::{MAX_FAILURES, Request};
use super::ledger::Sequence;
use super::link_id::LinkId;
use super::links::{exchange_mut, exchanges};
use super::{CONTROL, Engine, LinkOutboxes};
use crate::counts::Serial;
use crate::identity::{Incarnation, TenantId};
use crate::record::{MAX_RANGES, Page, PageEntry, Range, Record, Trace};
use crate::status::Reason;
use crate::time::Millis;

/// The numbers up to `last` that a sequence lacks, and that are not `coming`.
fn holes(origin: Incarnation, sequence: &Sequence, coming: &BTreeSet<Serial>, last: u64) -> Vec<Range> {
    let coming = coming.iter().filter(|serial| serial.origin == origin).map(|serial| serial.number);
    let ahead = sequence.ahead().map(|(number, _)| number).take_while(|number| *number <= last);
    let known: BTreeSet<u64> = ahead.chain(coming.filter(|number| *number <= last)).chain([last + 1]).collect();
    let mut after = sequence.have();
    let hole = |known: u64| {
        let range = Range { origin, after, last: known.saturating_sub(1) };
        after = after.max(known);
        (range.after < range.last).then_some(range)
    };
    known.into_iter().filter_map(hole).take(MAX_RANGES).collect()
}

impl Engine {
    /// The highest count of an origin that any peer has.
    pub(super) fn offered(&self, tenant: TenantId, origin: Incarnation) -> u64 {
        let offers = exchanges(&self.links, tenant).filter_map(|(.., exchange)| exchange.offer(origin));
        offers.map(|count| count.have).max().unwrap_or(0)
    }

    /// Asks for what is due.
    pub(super) fn fetch(&mut self, tenant: TenantId, now: Millis, out: &mut impl LinkOutboxes) {
        self.end_overdue_requests(tenant, now);
        let due = self.update_lagging(tenant, now);
        let Some(ledger) = self.ledger(tenant) else { return };
        let requests = exchanges(&self.links, tenant).filter_map(|(.., exchange)| exchange.request.as_ref());
        let asked: BTreeSet<Incarnation> = requests.flat_map(|request| request.origins.clone()).collect();
        let assembling = self.links.values().flat_map(|link| link.assemblies.advancing(now));
        let coming = assembling.filter(|it| it.tenant == tenant).filter_map(|it| Some(it.label?.serial)).collect();
        let mut wants: BTreeMap<LinkId, Vec<Range>> = BTreeMap::new();
        // A daemon that starts reads from one peer at a time, so that its log is in the order of age.
        let may_ask = |origin| if ledger.is_starting() { asked.is_empty() } else { !asked.contains(&origin) };
        for Serial { origin, number } in due.iter().copied().filter(|serial| may_ask(serial.origin)) {
            if let (Some((link, have)), Some(own)) = (self.choose(tenant, origin, &wants, now), ledger.sequence(origin))
            {
                wants.entry(link).or_default().extend(holes(origin, own, &coming, have.min(number)));
            }
        }
        for link in self.link_ids() {
            self.ask(link, tenant, wants.remove(&link).unwrap_or_default(), now, out);
        }
        let deadlines = exchanges(&self.links, tenant).filter_map(|(.., exchange)| match &exchange.request {
            Some(request) => Some(request.deadline),
            None => Some(exchange.resting_until).filter(|until| *until > now),
        });
        if let Some(at) = deadlines.chain((!due.is_empty()).then(|| now.after(STALL_MS))).min() {
            self.tenants.entry(tenant).and_modify(|tenant| tenant.lagging.check.by(at));
        }
    }

    fn end_overdue_requests(&mut self, tenant: TenantId, now: Millis) {
        for link in self.links.values_mut() {
            let Some(exchange) = link.exchanges.get_mut(&tenant) else { continue };
            if let Some(request) = exchange.request.as_mut().filter(|request| request.deadline <= now) {
                request.is_fruitful = false;
                exchange.end_request(link.round_trip.timeout_ms(), now);
            }
        }
    }

    /// Drops the origins that have caught up. Returns those that are due, each with the number to reach.
    fn update_lagging(&mut self, id: TenantId, now: Millis) -> Vec<Serial> {
        let before = self.tenants.get_mut(&id).map(|tenant| std::mem::take(&mut tenant.lagging)).unwrap_or_default();
        let grace_ms = self.links.values().map(|link| link.round_trip.timeout_ms()).min().unwrap_or(0);
        let mut due = Vec::new();
        for (origin, (number, due_at)) in before.origins {
            let offered = self.offered(id, origin);
            let Some(tenant) = self.tenants.get_mut(&id) else { continue };
            let Some(own) = tenant.ledger.sequence(origin) else { continue };
            if own.have() >= number.min(offered) {
                let exchanges = self.links.values_mut().filter_map(|link| link.exchanges.get_mut(&id));
                exchanges.for_each(|exchange| exchange.compare(origin, own));
                if offered > own.have() {
                    tenant.lagging.add(origin, offered, now.after(grace_ms));
                }
            } else if now < due_at {
                tenant.lagging.add(origin, number, due_at);
            } else {
                tenant.lagging.origins.insert(origin, (number, due_at));
                due.push(Serial { origin, number });
            }
        }
        due
    }

    /// Whom to ask for an origin, and how much it has. A link that has evicted the next number is asked only if all
    /// have.
    fn choose(
        &self,
        tenant: TenantId,
        origin: Incarnation,
        wants: &BTreeMap<LinkId, Vec<Range>>,
        now: Millis,
    ) -> Option<(LinkId, u64)> {
        let ledger = self.ledger(tenant)?;
        let have = ledger.have(origin);
        let is_starting = ledger.is_starting();
        let offers = || {
            exchanges(&self.links, tenant).filter_map(move |(link, _, exchange)| {
                let count = exchange.offer(origin).filter(|count| count.have > have)?;
                let skipped = if is_starting { 0 } else { count.base.saturating_sub(have) };
                Some(((exchange.is_failing(), skipped), link, exchange, count.have))
            })
        };
        let best = offers().map(|(quality, ..)| quality).min()?;
        let may_ask = |link| !is_starting || wants.is_empty() || wants.contains_key(&link);
        let free =
            offers().filter(|(quality, link, exchange, _)| *quality == best && exchange.is_free(now) && may_ask(*link));
        let chosen = free.min_by_key(|(_, link, exchange, _)| (exchange.failures, !wants.contains_key(link)));
        chosen.map(|(_, link, _, have)| (link, have))
    }

    fn ask(&mut self, id: LinkId, tenant: TenantId, mut ranges: Vec<Range>, now: Millis, out: &mut impl LinkOutboxes) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some(exchange) = link.exchanges.get_mut(&tenant).filter(|exchange| exchange.is_free(now)) else { return };
        ranges.extend(std::mem::take(&mut exchange.suspects).into_values());
        ranges.truncate(MAX_RANGES);
        let mut origins: Vec<Incarnation> = ranges.iter().map(|range| range.origin).collect();
        origins.dedup();
        if !ranges.is_empty() && out.send(id, tenant, CONTROL, Record::Want(ranges).encode()) {
            let deadline = now.after(link.round_trip.page_timeout_ms() << exchange.failures.min(MAX_FAILURES));
            exchange.request = Some(Request { origins, asked_at: Some(now), deadline, is_fruitful: false });
            self.stats.tx += 1;
            self.stats.grafts += 1;
            self.announcements.handle_disturbance(now);
        }
    }

    /// A link sent a part of an answer.
    pub(super) fn handle_page(
        &mut self,
        (link, tenant): (LinkId, TenantId),
        page: Page,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        // What follows an eviction that is not accepted would be delivered before the messages that another link has.
        let mut refused = BTreeSet::new();
        let mut is_fruitful = false;
        let mut result = Ok(());
        for entry in page.entries {
            match entry {
                PageEntry::Message { label, .. } if refused.contains(&label.serial.origin) => {}
                PageEntry::Message { label, age_ms, record } => {
                    let published_at = now.before(age_ms.into());
                    let head = Head { link, tenant, label: Some(label), route: Route::Fetched, published_at };
                    let decoded = Record::decode(record.clone()).ok_or(Reason::Protocol);
                    let handled = decoded.and_then(|decoded| self.handle_head(head, (decoded, record), now, out));
                    is_fruitful |= handled.is_ok();
                    result = result.and(handled);
                }
                PageEntry::Lost(origin, trace) => {
                    self.tenants.entry(tenant).and_modify(|tenant| tenant.ledger.handle_lost(origin, trace, now));
                    is_fruitful = true;
                }
                PageEntry::Evicted(base, traces) => match self.handle_evicted((link, tenant), base, &traces, now) {
                    true => is_fruitful = true,
                    false => _ = refused.insert(base.origin),
                },
            }
            self.log_losses(tenant, now);
        }
        self.advance_request((link, tenant), is_fruitful, page.is_last, now);
        self.handle_changes(tenant, now);
        result
    }

    /// A link has evicted the numbers up to `base`. False if they are not given up, since another link may have some.
    fn handle_evicted(&mut self, (link, id): (LinkId, TenantId), base: Serial, traces: &[Trace], now: Millis) -> bool {
        let claim = exchange_mut(&mut self.links, link, id).and_then(|exchange| exchange.claims.get_mut(&base.origin));
        let (Some(claim), Some(tenant)) = (claim, self.tenants.get_mut(&id)) else { return false };
        claim.count.base = base.number;
        // Beyond the count that it has told, there may be retirements that it has not.
        let is_told = base.number <= claim.count.have && base.origin != self.daemon;
        let have = tenant.ledger.have(base.origin);
        let mut others = exchanges(&self.links, id).filter(|(.., exchange)| !exchange.is_failing());
        let is_offered =
            others.any(|(.., it)| it.offer(base.origin).is_some_and(|it| it.base <= have && have < it.have));
        if base.number > have && is_told && (!is_offered || tenant.ledger.is_starting()) {
            tenant.ledger.skip(base, traces, now);
        }
        tenant.ledger.have(base.origin) >= base.number
    }

    fn advance_request(&mut self, (link, tenant): (LinkId, TenantId), is_fruitful: bool, is_last: bool, now: Millis) {
        let Some(link) = self.links.get_mut(&link) else { return };
        let Some(exchange) = link.exchanges.get_mut(&tenant) else { return };
        if let Some(request) = &mut exchange.request {
            request.asked_at.take().into_iter().for_each(|at| link.round_trip.update(now.since(at)));
            if is_fruitful {
                (request.is_fruitful, request.deadline) = (true, now.after(link.round_trip.page_timeout_ms()));
            }
        }
        if is_last {
            exchange.end_request(link.round_trip.timeout_ms(), now);
            self.tenants.entry(tenant).and_modify(|tenant| tenant.lagging.check.by(now));
        }
    }
}
