//! A configured peer without a link normally counts as missing. That is wrong for one that does not carry the tenant
//! anyway. So a daemon remembers which peers those are, beyond the end of their sessions.

use std::collections::BTreeSet;

use overlay_protocol::identity::TenantId;
use overlay_protocol::record::Name;

/// The configured peers, and what their last sessions have shown.
#[derive(Debug)]
pub(in crate::gossip) struct Peers {
    names: Vec<Name>,
    refusals: BTreeSet<(TenantId, Name)>,
}

impl Peers {
    pub(in crate::gossip) fn new(names: Vec<Name>) -> Self {
        Self { names, refusals: BTreeSet::new() }
    }

    pub(in crate::gossip) fn names(&self) -> &[Name] {
        &self.names
    }

    /// Whether no peer is configured. Messages are then accepted without a second holder.
    pub(in crate::gossip) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub(in crate::gossip) fn set_names(&mut self, names: Vec<Name>) {
        self.refusals.retain(|(_, name)| names.contains(name));
        self.names = names;
    }

    pub(in crate::gossip) fn note_refusal(&mut self, tenant: TenantId, name: Name) {
        self.refusals.insert((tenant, name));
    }

    pub(in crate::gossip) fn forget_refusal(&mut self, tenant: TenantId, name: Name) {
        self.refusals.remove(&(tenant, name));
    }

    pub(in crate::gossip) fn lacks_tenant(&self, tenant: TenantId, name: Name) -> bool {
        self.refusals.contains(&(tenant, name))
    }

    pub(in crate::gossip) fn any_lacks_tenant(&self, tenant: TenantId) -> bool {
        self.refusals.iter().any(|(of_tenant, _)| *of_tenant == tenant)
    }
}
