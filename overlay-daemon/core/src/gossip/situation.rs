//! What gossip knows about the mesh and passes on, for [`crate::values`].

use super::link_id::LinkSet;
use super::{Engine, LinkOutboxes, PeerKind};
use crate::counts::{Cause, Serial};
use crate::identity::{Incarnation, TenantId};
use crate::record::Name;
use crate::time::Millis;

/// The mesh of one tenant, as a daemon sees it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Situation {
    /// Why the daemon is not current.
    pub(crate) cause: Option<Cause>,
    pub(crate) has_peers: bool,
    /// Each configured peer has a working link, or does not carry the tenant.
    pub(crate) has_all_peers: bool,
    /// Some daemon of the mesh is of an earlier version.
    pub(crate) has_older: bool,
    /// How many daemons it knows of.
    pub(crate) daemons: usize,
    /// How often it has written off two daemons that ended together. The others are in doubt until it has.
    pub(crate) losses: u64,
    /// The links that carry the tenant in both directions, and are not silent.
    pub(crate) working: LinkSet,
    /// The links whose peers may hold the second copy of something.
    pub(crate) confirming: LinkSet,
}

impl Engine {
    pub(crate) fn situation(&self, tenant: TenantId, out: &impl LinkOutboxes) -> Situation {
        let Some(ledger) = self.ledger(tenant) else { return Situation::default() };
        let working = self.links.iter().filter(|(id, link)| !link.is_silent && out.is_exchanging(**id, tenant));
        let working: LinkSet = working.map(|(id, _)| *id).collect();
        let confirming = self.links.iter().filter(|(_, link)| self.confirmations.may_confirm(link));
        let (has_older, daemons, losses) = ledger.census();
        let kinds = self.tenants.get(&tenant).map(|tenant| &tenant.kinds);
        let is_foreign = |name: &Name| kinds.and_then(|kinds| kinds.get(name)) == Some(&PeerKind::Foreign);
        let is_working =
            |name: &Name| self.links.iter().any(|(id, link)| link.remote.name == *name && working.contains(*id));
        Situation {
            cause: ledger.doubt().map(|doubt| doubt.cause),
            has_peers: !self.peers.is_empty(),
            has_all_peers: self.peers.iter().all(|name| is_working(name) || is_foreign(name)),
            has_older,
            daemons,
            losses,
            working,
            confirming: confirming.map(|(id, _)| *id).collect(),
        }
    }

    /// Whether a chain of live sessions leads to an origin.
    pub(crate) fn reaches(&self, tenant: TenantId, origin: Incarnation) -> bool {
        self.ledger(tenant).is_some_and(|ledger| ledger.reaches(origin))
    }

    /// This daemon has accepted a write, or has got one of another origin. Whoever gets its next row hears of that first.
    /// Returns whether the origin is known.
    pub(crate) fn vouch_for_write(&mut self, id: TenantId, write: Serial, now: Millis) -> bool {
        // A peer may send its entries before its table.
        let is_running = self.links.values().any(|link| link.remote.daemon == write.origin);
        self.announcements.handle_change(0, now);
        self.tenants.get_mut(&id).is_some_and(|tenant| tenant.ledger.hear_write(write, is_running))
    }

    /// The origins that have written since the last call, each with its last number. One that was forgotten has none.
    pub(crate) fn take_writes(&mut self, id: TenantId) -> Vec<(Incarnation, Option<u64>)> {
        self.tenants.get_mut(&id).map(|tenant| tenant.ledger.take_writes()).unwrap_or_default()
    }
}
