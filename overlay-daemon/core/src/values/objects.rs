//! Large values. Their entries only name an object, which the daemons must keep for as long as that is so.

use super::engine::Engine;
use crate::grant::{Action, Grant};
use crate::identity::TenantId;
use crate::object::ObjectName;
use crate::time::Millis;

/// An object that a value names is kept for this long from now on. After that, a rollback needs another upload.
pub const LEASE_MS: u64 = 900_000;
/// How often that time is lengthened.
const RENEW_MS: u64 = 60_000;

/// Says when the objects of values are to be kept for longer.
#[derive(Debug, Default)]
pub(super) struct Leases {
    renew_at: Millis,
}

impl Engine {
    /// The objects that are to be kept for [`LEASE_MS`] from now. Call it about once a second.
    pub fn poll_leases(&mut self, now: Millis) -> Vec<(TenantId, ObjectName)> {
        if now < self.leases.renew_at {
            return Vec::new();
        }
        self.leases.renew_at = now.after(RENEW_MS);
        self.large_values().filter_map(|(tenant, entry)| Some((tenant, entry.object()?.0))).collect()
    }

    /// Whether a value that the token may read names this object.
    #[must_use]
    pub fn shows_object(&self, name: ObjectName, grant: &Grant, id: TenantId) -> bool {
        self.large_values()
            .filter(|(tenant, entry)| *tenant == id && entry.object().is_some_and(|(named, _)| named == name))
            .flat_map(|(_, entry)| entry.key().parse())
            .any(|key| grant.permit(Action::Read(&key), id).is_ok())
    }
}
