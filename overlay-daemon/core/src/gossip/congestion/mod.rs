//! A confirmation shows only that one link keeps up. The bottleneck may be anywhere else, and its daemons lose what their
//! peers evict before they have fetched it. So daemons tell the whole mesh when they lag (`backlog`), and which peers they
//! have outrun (`lead`). The mesh is *congested* for an origin while more than a third of its daemons, and at least two,
//! lag behind it or are outrun.
//!
//! Fewer slow nobody down, with one exception. If all links are equal and full, the daemon that publishes least has to
//! receive most, and lags alone. So an origin whose own links are full also waits for any daemon that is about as fast
//! as it is itself.
//!
//! A daemon's own peers can't decide that: in a ring, a lagging half of the mesh looks like one slow peer.

mod backlog;
mod lead;
mod meter;
mod reports;

use std::collections::{BTreeMap, BTreeSet};

use backlog::{Backlog, Tolerance};
use lead::Leads;
pub(super) use lead::max_lead_bytes;
use meter::Meter;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::record::{Item, Lag, LagReport, Record, Table};
use overlay_protocol::time::{Deadline, Millis};
use reports::{News, Reports};

use super::ledger::Ledger;
use super::links::LinkId;
use super::message::saturating_u32;
use super::push::confirmations::Confirmations;
use super::state::context::Context;
use super::state::outboxes::LinkOutboxes;

/// How often the lag is reviewed and reports are passed on, while this daemon lacks anything or any daemon lags.
const REVIEW_MS: u64 = 100;
/// A daemon lags if it lacks a message for this long, apart from the round trips of a repair.
const MAX_AGE_MS: u64 = 2_000;
/// It also lags if it lacks one such part of what its log holds, or has logged as much since it heard of a
/// message that it lacks.
const LOG_PARTS: u64 = 8;
/// This many fit into a frame, even if each names all of its author's peers.
const REPORTS_PER_RECORD: usize = 100;

#[derive(Debug, Default)]
struct TenantState {
    backlog: Backlog,
    reports: Reports,
    leads: Leads,
    lagging: BTreeSet<Incarnation>,
    congested_since: Option<Millis>,
}

/// What a daemon knows about the lag in its mesh.
#[derive(Debug, Default)]
pub(super) struct Congestion {
    tenants: BTreeMap<TenantId, TenantState>,
    next_review: Deadline,
    /// The total of logged bytes at the last review.
    reviewed_bytes: u64,
    /// The gossip from and to all peers, of all tenants.
    intake: Meter,
    output: Meter,
}

impl Congestion {
    pub(super) fn count_intake(&mut self, bytes: usize, now: Millis) {
        self.intake.add(bytes as u64, now);
    }

    pub(super) fn count_output(&mut self, bytes: usize, now: Millis) {
        self.output.add(bytes as u64, now);
    }

    /// Call it when the log may have grown. A burst is reviewed by its bytes, since it can fill a log between two timers.
    pub(super) fn handle_logged(&mut self, cx: &Context, now: Millis) {
        if cx.log.total_bytes() - self.reviewed_bytes >= max_lead_bytes(cx) / 16 {
            self.next_review.by(now);
        }
    }

    /// Notes the origins of which a peer has heard more than this daemon has.
    pub(super) fn handle_table(&mut self, cx: &Context, tenant: TenantId, table: &Table, now: Millis) {
        let Some(ledger) = cx.ledger(tenant) else { return };
        for item in &table.items {
            if let Item::Count(count) = item
                && ledger.have(count.origin) < count.heard
            {
                self.tenants.entry(tenant).or_default().backlog.add(count.origin, ledger, now);
                self.next_review.by(now.after(REVIEW_MS));
            }
        }
    }

    pub(super) fn handle_reports(
        &mut self,
        cx: &Context,
        link: LinkId,
        tenant: TenantId,
        reports: Vec<LagReport>,
        now: Millis,
    ) {
        let Some(ledger) = cx.ledger(tenant) else { return };
        let state = self.tenants.entry(tenant).or_default();
        let is_urgent = reports.iter().any(|report| !report.outrun.is_empty());
        for report in reports {
            if report.author != cx.daemon {
                state.reports.merge(News { report, from: Some(link) }, ledger, now);
            }
        }
        self.next_review.by(now.after(if is_urgent { REVIEW_MS / 10 } else { REVIEW_MS }));
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.next_review.get()
    }

    pub(super) fn handle_timeout(
        &mut self,
        cx: &mut Context,
        confirmations: &Confirmations,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) {
        if !self.next_review.take_due(now) {
            return;
        }
        let tolerance = tolerance(cx, now);
        let present_speed = self.intake.rate(now).max(self.output.rate(now));
        let peak_speed = self.intake.peak_rate(now).max(self.output.peak_rate(now));
        // A daemon that lags may be fetching through a busy peer, and then moves less than it could.
        let speed = saturating_u32(present_speed.midpoint(peak_speed));
        let own_speed = confirmations.are_links_full(now).then_some(peak_speed);
        self.reviewed_bytes = cx.log.total_bytes();
        for tenant in cx.tenants() {
            let state = self.tenants.entry(tenant).or_default();
            let Some(ledger) = cx.ledger(tenant) else { continue };
            let lag = state.backlog.review(ledger, tolerance, now);
            let outrun = state.leads.review(cx, tenant, ledger, now);
            state.reports.purge(ledger);
            state.reports.update_own(LagReport { author: cx.daemon, version: 0, lag, speed, outrun }, ledger, now);

            let reports = state.reports.current(ledger, now);
            state.lagging =
                reports.iter().filter(|report| report.lag != Lag::None).map(|report| report.author).collect();
            let is_congested = find_stragglers(cx.daemon, &reports, &state.lagging, ledger).congest(own_speed);
            state.congested_since = is_congested.then_some(state.congested_since.unwrap_or(now));
            if !reports.is_empty() || !state.backlog.is_empty() {
                self.next_review.by(now.after(REVIEW_MS));
            }
            send_news(cx, tenant, &state.reports.take_news(), out);
        }
    }

    /// Since when the mesh can't take more messages from this daemon.
    pub(super) fn congested_since(&self, tenant: TenantId) -> Option<Millis> {
        self.tenants.get(&tenant)?.congested_since
    }

    /// The daemons that lag, once for each tenant.
    pub(super) fn lagging_daemons(&self) -> Vec<Incarnation> {
        self.tenants.values().flat_map(|state| &state.lagging).copied().collect()
    }

    /// An estimate of the memory that it takes.
    pub(super) fn memory(&self) -> u64 {
        self.tenants.values().map(|state| state.backlog.memory() + state.reports.memory()).sum()
    }

    /// How many daemons lag, in the tenant with the most.
    pub(super) fn lagging(&self) -> usize {
        self.tenants.values().map(|state| state.lagging.len()).max().unwrap_or(0)
    }
}

fn tolerance(cx: &Context, now: Millis) -> Tolerance {
    let age_ms = MAX_AGE_MS + 4 * cx.links.longest_round_trip_ms();
    let messages = cx.log.capacity() / LOG_PARTS;
    // Each new message brings the eviction of a missing one closer.
    let turnover_ms =
        if cx.log.len() as u64 > messages { cx.log.age_ms(cx.log.end() - messages - 1, now) } else { age_ms };
    Tolerance { age_ms, heard_since: now.before(age_ms.min(turnover_ms)), messages }
}

/// A daemon with fewer sessions than this one moves fewer bytes without being slower, and a `lagging` peer has little to
/// give it. That can double its speed at most, because a slow daemon loses sessions too.
fn comparable_speed(report: &LagReport, own: Incarnation, lagging: &BTreeSet<Incarnation>, ledger: &Ledger) -> u32 {
    let suppliers = ledger.membership().live_contacts(report.author).filter(|peer| !lagging.contains(peer));
    let sessions = suppliers.count().max(1);
    let own_sessions = ledger.membership().live_contacts(own).count().clamp(sessions, 2 * sessions);
    saturating_u32(u64::from(report.speed) * own_sessions as u64 / sessions as u64)
}

/// The daemons that have fallen behind an origin.
#[derive(Clone, Copy, Debug)]
struct Stragglers {
    count: usize,
    /// How many daemons are within reach or among them.
    daemons: usize,
    /// The speed of the fastest one that has reported its lag.
    top_speed: Option<u32>,
}

impl Stragglers {
    /// `own_speed` is in bytes a second, and None unless the origin's links are full.
    fn congest(self, own_speed: Option<u64>) -> bool {
        let are_many = self.count >= 2 && 3 * self.count > self.daemons;
        let is_one_as_fast = own_speed.zip(self.top_speed).is_some_and(|(own, top)| u64::from(top) >= own * 3 / 4);
        are_many || is_one_as_fast
    }
}

fn find_stragglers(
    own: Incarnation,
    reports: &[&LagReport],
    lagging: &BTreeSet<Incarnation>,
    ledger: &Ledger,
) -> Stragglers {
    // A daemon that lags behind one other origin alone does not count, since that origin may just have a bad link.
    let behind = reports.iter().filter(|report| report.lag == Lag::Several || report.lag == Lag::One(own));
    let mut stragglers = lead::outrun_daemons(own, reports, ledger);
    stragglers.extend(behind.map(|report| report.author));
    let unreachable = stragglers.iter().filter(|daemon| !ledger.membership().reaches(**daemon)).count();
    let measured = reports.iter().filter(|report| report.lag != Lag::None && stragglers.contains(&report.author));
    Stragglers {
        count: stragglers.len(),
        daemons: ledger.membership().reachable() + unreachable,
        top_speed: measured.map(|report| comparable_speed(report, own, lagging, ledger)).max(),
    }
}

fn send_news(cx: &mut Context, tenant: TenantId, news: &[News], out: &mut impl LinkOutboxes) {
    for link in cx.links.ids_where(|link| !link.is_silent).iter() {
        let reports: Vec<LagReport> =
            news.iter().filter(|news| news.from != Some(link)).map(|news| news.report.clone()).collect();
        for part in reports.chunks(REPORTS_PER_RECORD) {
            cx.send_control(link, tenant, &Record::Lag(part.to_vec()), out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_a_third_of_the_daemons_or_an_equally_fast_one_congest_a_mesh() {
        for (count, daemons, own_speed, expected) in [
            (1, 2, None, false),
            (2, 3, None, true),
            (3, 9, None, false),
            (4, 9, None, true),
            (1, 9, Some(1_000), true),
            (1, 9, Some(1_100), false),
        ] {
            let stragglers = Stragglers { count, daemons, top_speed: Some(750) };
            assert_eq!(stragglers.congest(own_speed), expected, "{stragglers:?}, {own_speed:?}");
        }
    }
}
