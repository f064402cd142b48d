//! The token of a client in another pod.

use std::borrow::Cow;
use std::time::SystemTime;

use overlay_protocol::frame::MAX_TOKEN_BYTES;
use overlay_protocol::grant::{Claims, MAX_CLAIM_ENTRIES, TARGET_PREFIX};
use overlay_protocol::identity::{SpiffeId, TenantId, TopicFilter};
use zeroize::Zeroizing;

use super::error::TrustError;
use super::lifetime::Lifetime;
use super::token::TokenRoot;
use super::token_pair::{from_seconds, peer_claims, seconds};
use crate::resource::{ObjectAction, Permissions};

/// Who a client is, and what it may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client<'a> {
    /// The identity in its certificate. Only the client can use the token.
    pub id: SpiffeId,
    /// What it may do.
    pub permissions: Cow<'a, Permissions>,
}

/// The token of a client. No `Debug`: whoever has it and the client's key can use it.
pub struct ClientToken {
    /// The token.
    pub token: Zeroizing<String>,
    /// When a new one is due.
    pub renew_at: SystemTime,
}

impl ClientToken {
    /// Mints a token for the daemons of `mesh`, valid from `now` for `lifetime`.
    ///
    /// # Errors
    /// The client has too many topics, or the library rejects the key.
    pub fn mint(
        root: &TokenRoot,
        mesh: &SpiffeId,
        tenants: &[TenantId],
        client: &Client<'_>,
        lifetime: Lifetime,
        now: SystemTime,
    ) -> Result<Self, TrustError> {
        let claims = fitted(root, claims(mesh, tenants, client, lifetime, now));
        let token = root.mint(&claims)?;
        if token.len() > MAX_TOKEN_BYTES {
            return Err(TrustError::TokenTooLong { client: client.id.to_string(), length: token.len() });
        }
        Ok(Self { token, renew_at: lifetime.renewal(from_seconds(claims.nbf)) })
    }

    /// Reads a token that was minted earlier. None if another root signed it, or if [`Self::mint`] would by now
    /// mint other claims.
    #[must_use]
    pub fn parse(
        root: &TokenRoot,
        mesh: &SpiffeId,
        tenants: &[TenantId],
        client: &Client<'_>,
        lifetime: Lifetime,
        token: &str,
    ) -> Option<Self> {
        let read = root.verify(token).ok()?;
        let issued_at = from_seconds(read.nbf);
        let is_unchanged = read == fitted(root, claims(mesh, tenants, client, lifetime, issued_at));
        is_unchanged.then(|| Self { token: token.to_owned().into(), renew_at: lifetime.renewal(issued_at) })
    }
}

/// A token that has no room for the rights to targets does without them, so that its spec stays valid. Its followers then
/// follow their keys, and take no part in rollouts.
fn fitted(root: &TokenRoot, mut claims: Claims) -> Claims {
    let fits = |claims: &Claims| {
        claims.values.read.len() <= MAX_CLAIM_ENTRIES && root.mint(claims).is_ok_and(|it| it.len() <= MAX_TOKEN_BYTES)
    };
    let is_for_targets = |keys: &TopicFilter| keys.as_str().starts_with(TARGET_PREFIX);
    if claims.values.read.iter().any(is_for_targets) && !fits(&claims) {
        claims.values.read.retain(|keys| !is_for_targets(keys));
    }
    claims
}

fn claims(mesh: &SpiffeId, tenants: &[TenantId], client: &Client<'_>, lifetime: Lifetime, now: SystemTime) -> Claims {
    Claims {
        sub: client.id.to_string(),
        publish: client.permissions.publish.clone(),
        subscribe: client.permissions.subscribe.clone(),
        objects: ObjectAction::rights(&client.permissions.objects),
        values: client.permissions.values.rights(),
        exp: seconds(lifetime.expiry(now)),
        ..peer_claims(mesh, tenants, now)
    }
}
