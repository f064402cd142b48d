//! Checks the token that a daemon presents to its peers, as they do.

use overlay_protocol::grant::{Action, Grant, Principal, SignedBy};
use overlay_protocol::identity::{SpiffeId, TenantId};
use overlay_protocol::rejection::Rejection;

use super::key_set::KeySet;

/// Checks that a peer with this `audience` and the same token keys lets the daemon gossip for all `tenants`.
pub(super) fn check(keys: &KeySet, audience: &SpiffeId, tenants: &[TenantId], unix_ms: u64) -> Result<(), String> {
    verify(keys, audience, tenants, unix_ms).map_err(|rejection| {
        let tenants: Vec<String> = tenants.iter().map(ToString::to_string).collect();
        format!(
            "peers reject it: {}. It must be valid now, signed with a key in token.keys, have the audience {audience}, \
             the subject {} and the tenants {}, and allow publishing on '*'. 'overlay-operator token create' makes one",
            rejection.message,
            keys.audience(),
            tenants.join(", "),
        )
    })
}

fn verify(keys: &KeySet, audience: &SpiffeId, tenants: &[TenantId], unix_ms: u64) -> Result<(), Rejection> {
    let daemon = Principal::Certificate(keys.identity().clone());
    let (claims, version, key) = keys.verify_token(&keys.peer_token().0)?;
    let signed_by = SignedBy { key, generation: keys.generation() };
    let grant = Grant::new(claims, signed_by, audience, &daemon, unix_ms)?.with_version(version);
    tenants.iter().try_for_each(|tenant| grant.permit(Action::Gossip, *tenant))
}
