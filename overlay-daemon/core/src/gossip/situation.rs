//! What gossip knows about the mesh, for [`crate::values`].

use super::link_id::LinkSet;
use super::{Engine, LinkOutboxes};
use crate::counts::Cause;
use crate::identity::TenantId;

/// The mesh of one tenant, as a daemon sees it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Situation {
    /// Why the daemon is not current.
    pub(crate) cause: Option<Cause>,
    pub(crate) has_peers: bool,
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
        let confirming = self.links.iter().filter(|(_, link)| self.confirmations.may_confirm(link));
        let (has_older, daemons, losses) = ledger.census();
        Situation {
            cause: ledger.doubt().map(|doubt| doubt.cause),
            has_peers: !self.peers.is_empty(),
            has_older,
            daemons,
            losses,
            working: working.map(|(id, _)| *id).collect(),
            confirming: confirming.map(|(id, _)| *id).collect(),
        }
    }
}
