//! An object's name is the hash of its bytes, so two tenants can have objects of the same name. They must not see each
//! other's, so the engine finds everything by tenant and name.

use overlay_protocol::identity::TenantId;
use overlay_protocol::object::ObjectName;

use super::events::Naming;

/// An object of a tenant. Keys sort by tenant first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::objects) struct ObjectKey {
    pub(in crate::objects) tenant: TenantId,
    pub(in crate::objects) name: ObjectName,
}

impl From<Naming> for ObjectKey {
    fn from(naming: Naming) -> Self {
        Self { tenant: naming.tenant, name: naming.name }
    }
}
