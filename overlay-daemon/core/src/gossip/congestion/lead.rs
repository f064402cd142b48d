//! A slow daemon hears of a burst only seconds later, through its full link, and logs can turn over before it reports a
//! lag. Its peers know sooner. A daemon's *lead* over a peer is what it has logged since the oldest message that the peer
//! lacks. It has *outrun* the peer if that lead has grown by [`max_lead_bytes`].

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::record::{Count, LagReport};
use overlay_protocol::time::Millis;

use crate::gossip::ledger::{Ledger, Slot};
use crate::gossip::links::Exchange;
use crate::gossip::state::context::Context;

/// Logs also evict by age. At 2 Mbit/s, this takes about half as long as the default history lasts.
const MAX_LEAD_BYTES: u64 = 16 << 20;

pub(in crate::gossip) fn max_lead_bytes(cx: &Context) -> u64 {
    (cx.log.max_bytes() / 4).min(MAX_LEAD_BYTES)
}

/// The smallest lead so far over each peer that is in contact. What a peer lacks when it returns holds nobody up.
#[derive(Debug, Default)]
pub(super) struct Leads(BTreeMap<Incarnation, u64>);

impl Leads {
    /// Returns the peers that this daemon has outrun.
    pub(super) fn review(&mut self, cx: &Context, tenant: TenantId, ledger: &Ledger, now: Millis) -> Vec<Incarnation> {
        let earlier = std::mem::take(&mut self.0);
        let mut outrun = Vec::new();
        let standby = cx.links.standby(tenant);
        // A full link may be too slow to stay live, so any frame counts as contact.
        for peer in cx.links.of_tenant(tenant).filter(|peer| now.since(peer.link.heard_at) < peer.link.remote.fresh_ms)
        {
            let daemon = peer.link.remote.daemon;
            let are_counts_known = peer.exchange.is_live() || earlier.contains_key(&daemon);
            if !are_counts_known || standby.contains(peer.id) {
                continue;
            }
            let lead = lead_bytes(cx, ledger, peer.exchange);
            let smallest = earlier.get(&daemon).map_or(lead, |smallest| lead.min(*smallest));
            self.0.insert(daemon, smallest);
            if lead - smallest >= max_lead_bytes(cx) {
                outrun.push(daemon);
            }
        }
        outrun
    }
}

fn lead_bytes(cx: &Context, ledger: &Ledger, exchange: &Exchange) -> u64 {
    let first_lacking = |count: &Count| match ledger.sequence(count.origin)?.slots_after(count.have).next()? {
        (_, Slot::Message(stored)) => stored.position,
        (_, Slot::Gone { .. } | Slot::Retirement) => None,
    };
    exchange.claims().filter_map(first_lacking).min().map_or(0, |position| cx.log.bytes_after(position))
}

/// The daemons that `own` has outrun: such peers, and those to which every path has a link to an outrun daemon.
///
/// Another daemon's word condemns only its own link, since that daemon may be the slow one.
pub(super) fn outrun_daemons(own: Incarnation, reports: &[&LagReport], ledger: &Ledger) -> BTreeSet<Incarnation> {
    let links: BTreeSet<_> =
        reports.iter().flat_map(|report| report.outrun.iter().map(|peer| (report.author, *peer))).collect();
    if links.is_empty() {
        return BTreeSet::new();
    }

    let reachable = ledger.membership().reachable_rows().map(|row| row.origin);
    let mut outrun: BTreeSet<Incarnation> = reachable.chain(links.iter().map(|(_, peer)| *peer)).collect();
    outrun.remove(&own);
    let mut keeping_up = vec![own];
    while let Some(daemon) = keeping_up.pop() {
        for peer in ledger.membership().live_contacts(daemon) {
            let keeps_up = !links.contains(&(daemon, peer)) && !links.contains(&(own, peer));
            if keeps_up && outrun.remove(&peer) {
                keeping_up.push(peer);
            }
        }
    }
    outrun
}
