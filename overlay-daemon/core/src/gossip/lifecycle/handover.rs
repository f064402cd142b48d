//! When two peers end at about the same time, the mesh must report a gap, because nobody knows what only they had. A
//! rolling restart or a scale-down must not cause that. So a daemon that stops first hands over:
//!
//! 1. It confirms nothing more, and notes the counts that it has.
//! 2. It waits until its own messages are confirmed, and until peers that outlast it have those counts.
//! 3. It publishes its last row, with [`Stage::Done`]. Nobody then needs to wonder what it took with it.

use std::collections::BTreeMap;

use overlay_protocol::counts::Serial;
use overlay_protocol::identity::TenantId;
use overlay_protocol::record::Stage;
use overlay_protocol::time::Millis;

use crate::gossip::delivery::adoption::adopt_all;
use crate::gossip::delivery::receive::Pipeline;
use crate::gossip::links::Exchange;
use crate::gossip::state::context::Context;
use crate::gossip::state::outboxes::LinkOutboxes;

/// Tells the mesh that this daemon will stop soon.
pub(in crate::gossip) fn declare_leaving(cx: &mut Context) {
    for ledger in cx.ledgers.values_mut() {
        if ledger.membership().own_stage() == Stage::Running {
            ledger.set_stage(Stage::Leaving);
            cx.next_review.by(Millis(0));
        }
    }
}

/// Whether this daemon has written its last row.
pub(in crate::gossip) fn has_left(cx: &Context) -> bool {
    cx.ledgers.values().all(|ledger| ledger.membership().own_stage() == Stage::Done)
}

/// A handover that has begun.
#[derive(Debug)]
pub(in crate::gossip) struct Handover {
    /// The counts that peers must have before this daemon stops.
    counts: BTreeMap<TenantId, Vec<Serial>>,
}

impl Handover {
    /// Takes step 1.
    pub(in crate::gossip) fn begin(cx: &mut Context, pipeline: &mut Pipeline, now: Millis) -> Self {
        declare_leaving(cx);
        pipeline.acks.stop();
        adopt_all(cx, now);
        Self { counts: cx.ledgers.iter().map(|(tenant, ledger)| (*tenant, ledger.counts())).collect() }
    }

    /// Notes the counts again while a farther daemon may hand its messages to this one.
    pub(in crate::gossip) fn update(&mut self, cx: &Context) {
        for (tenant, ledger) in cx.ledgers.iter().filter(|(_, ledger)| ledger.membership().has_dependant()) {
            self.counts.insert(*tenant, ledger.counts());
        }
    }

    /// Whether step 2 is over.
    pub(in crate::gossip) fn is_complete(&self, cx: &Context, pipeline: &Pipeline) -> bool {
        let is_all_confirmed = pipeline.confirmations.awaited() == 0;
        is_all_confirmed && self.counts.iter().all(|(tenant, counts)| is_handed_over(cx, *tenant, counts))
    }
}

/// Takes step 3. The caller must then announce the new rows.
pub(in crate::gossip) fn write_last_row(cx: &mut Context, pipeline: &mut Pipeline, out: &mut impl LinkOutboxes) {
    pipeline.acks.flush(cx, out);
    for ledger in cx.ledgers.values_mut() {
        ledger.declare_confirmed();
        ledger.set_stage(Stage::Done);
    }
}

fn is_handed_over(cx: &Context, tenant: TenantId, counts: &[Serial]) -> bool {
    let Some(ledger) = cx.ledger(tenant) else { return true };
    if ledger.membership().has_dependant() {
        return false;
    }
    let mut staying: Vec<&Exchange> = Vec::new();
    let mut outlasting: Vec<&Exchange> = Vec::new();
    for peer in cx.links.of_tenant(tenant) {
        let has_left = ledger.membership().stage_of(peer.link.remote.daemon) == Some(Stage::Done);
        if peer.exchange.is_live() && !has_left {
            staying.push(peer.exchange);
            if ledger.membership().is_closer_to_running(peer.link.remote.daemon) {
                outlasting.push(peer.exchange);
            }
        }
    }
    if staying.is_empty() {
        // No peer stays, so there is nobody to hand over to.
        return true;
    }
    // Two peers that stop together must not rely on each other, unless there is nobody else.
    let receivers = if outlasting.is_empty() { staying } else { outlasting };
    let mut unretired = counts.iter().filter(|count| ledger.is_listed(count.origin));
    unretired.all(|count| receivers.iter().any(|exchange| exchange.has(*count)))
}
