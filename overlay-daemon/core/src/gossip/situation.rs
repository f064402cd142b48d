//! [Values](crate::values) need to know who is within reach, just as messages do. They don't keep a second map of the
//! mesh for that, but read gossip's.

use overlay_protocol::counts::Cause;
use overlay_protocol::identity::TenantId;
use overlay_protocol::record::Name;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::time::Millis;

use super::links::LinkSet;
use super::state::context::Context;
use super::state::outboxes::LinkOutboxes;
use crate::failure_domain::Exclusions;

/// The mesh of one tenant, as a daemon sees it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Situation {
    /// Why the daemon is not current.
    pub(crate) cause: Option<Cause>,
    /// Whether any peer is configured.
    pub(crate) has_peers: bool,
    /// Whether each configured peer has a working link, or does not carry the tenant.
    pub(crate) has_all_peers: bool,
    /// If the mesh ran before this daemon, until when news from the earlier daemons may still be on their way.
    pub(crate) joins_until: Option<Millis>,
    /// How many daemons it knows of.
    pub(crate) daemons: usize,
    /// How often it has reported a gap because two peers went out of reach together. The other daemons are in doubt
    /// until one has.
    pub(crate) losses: u64,
    /// The links that carry the tenant in both directions, and are neither silent nor on standby.
    pub(crate) working: LinkSet,
    /// The links whose peers are counted through another link, while a session is being replaced.
    pub(crate) standby: LinkSet,
    /// The links whose peers may be the second holder of something.
    pub(crate) confirming: LinkSet,
    /// Why the peers of the other links may not.
    pub(crate) exclusions: Exclusions,
}

impl Situation {
    /// Why a working peer may confirm nothing. None if all may.
    pub(crate) fn exclusion(&self) -> Option<Rejection> {
        let has_excluded_peer = self.working.iter().any(|link| !self.confirming.contains(link));
        has_excluded_peer.then(|| self.exclusions.rejection())
    }

    pub(super) fn of(cx: &Context, tenant: TenantId, out: &impl LinkOutboxes) -> Self {
        let Some(ledger) = cx.ledger(tenant) else { return Self::default() };
        let working: LinkSet =
            cx.links.in_use(tenant).iter().filter(|link| cx.is_working(*link, tenant, out)).collect();
        let has_working_link =
            |name: Name| cx.links.iter().any(|(id, link)| link.remote.name == name && working.contains(id));
        let is_present = |name: &Name| has_working_link(*name) || cx.peers.lacks_tenant(tenant, *name);
        Self {
            cause: ledger.doubt().map(|doubt| doubt.cause),
            has_peers: !cx.peers.is_empty(),
            has_all_peers: cx.peers.names().iter().all(is_present),
            joins_until: ledger.joins_until(cx.started_at),
            daemons: ledger.membership().daemons(),
            losses: ledger.joint_losses(),
            working,
            standby: cx.links.standby(tenant),
            confirming: cx.links.ids_where(|link| cx.may_confirm(link)),
            exclusions: cx.placement.exclusions(),
        }
    }
}
