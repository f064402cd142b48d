//! The tokens that an OverlayNode's daemons share: one for sessions with peers, one for clients on the Unix socket.
//!
//! Daemons read only the [version](VersionedClaims) of tokens that was current when they were released, and those
//! before it. During an upgrade, pods of several releases share a Secret. So the token for peers exists in each version,
//! and those that every pod reads stay in the version that they have.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use overlay_protocol::grant::{
    Claims, LOCAL_SUBJECT, ObjectRights, TOKEN_VERSION, ValueRights, Version1Action, Version1Claims, VersionedClaims,
};
use overlay_protocol::identity::{SpiffeId, TenantId, TopicFilter};
use zeroize::Zeroizing;

use super::error::TrustError;
use super::lifetime::{TOKEN_LIFETIME, renew_at};
use super::token::TokenRoot;

/// The tokens of an OverlayNode's daemons. No `Debug`: whoever has them can use them.
#[derive(Clone)]
pub struct TokenPair {
    /// Daemons present it to their peers: in version 1 and 2.
    pub peer_versions: [Zeroizing<String>; 2],
    /// Clients present it on a daemon's Unix socket.
    pub local: Zeroizing<String>,
    /// The version of `local` and of [`Self::peer`].
    pub version: u16,
    /// Whether `local` allows objects and values. Daemons of version 0.1 reject a token that does.
    pub allows_objects_and_values: bool,
    /// When new tokens are due.
    pub renew_at: SystemTime,
}

impl TokenPair {
    /// Mints all tokens, valid from `now` for [`TOKEN_LIFETIME`].
    ///
    /// # Errors
    /// The library rejects the key.
    pub fn mint(
        root: &TokenRoot,
        id: &SpiffeId,
        tenants: &[TenantId],
        (version, allows_objects_and_values): (u16, bool),
        now: SystemTime,
    ) -> Result<Self, TrustError> {
        let peer = peer_claims(id, tenants, now);
        let local = local_claims(id, tenants, allows_objects_and_values, now);
        let renew_at = renewal(&peer);
        let local = if version == 1 { root.mint(&version1(&local))? } else { root.mint(&local)? };
        Ok(Self {
            peer_versions: [root.mint(&version1(&peer))?, root.mint(&peer)?],
            local,
            version,
            allows_objects_and_values,
            renew_at,
        })
    }

    /// Reads tokens that were minted earlier. None if another root signed one of them, or if [`Self::mint`] would by
    /// now mint other claims.
    #[must_use]
    pub fn parse(
        root: &TokenRoot,
        peer_versions: [&str; 2],
        local: &str,
        id: &SpiffeId,
        tenants: &[TenantId],
    ) -> Option<Self> {
        let local_read = root.verify_version(local).ok()?;
        let mut renew_at = renewal(&local_read.claims);
        for (token, version) in peer_versions.into_iter().zip(1..) {
            let read = root.verify_version(token).ok()?;
            if read.version != version || read.claims != peer_claims(id, tenants, from_seconds(read.claims.nbf)) {
                return None;
            }
            renew_at = renew_at.min(renewal(&read.claims));
        }
        let allows_objects_and_values = local_read.claims.objects.get;
        let minted_at = from_seconds(local_read.claims.nbf);
        (local_read.claims == local_claims(id, tenants, allows_objects_and_values, minted_at)).then(|| Self {
            peer_versions: peer_versions.map(|token| token.to_owned().into()),
            local: local.to_owned().into(),
            version: local_read.version,
            allows_objects_and_values,
            renew_at,
        })
    }

    /// The token for peers, in the version that every pod reads.
    #[must_use]
    pub fn peer(&self) -> &str {
        let [version1, current] = &self.peer_versions;
        if self.version == 1 { version1 } else { current }
    }
}

/// The version of a stored token, whoever signed it. The current one if it isn't a token.
#[must_use]
pub fn token_version(token: &str) -> u16 {
    let claims = jsonwebtoken::dangerous::insecure_decode_claims::<VersionedClaims>(token.trim());
    claims.map_or(TOKEN_VERSION, |claims| claims.version)
}

/// Whether a stored token allows getting objects, whoever signed it.
#[must_use]
pub fn allows_objects(token: &str) -> bool {
    let claims = jsonwebtoken::dangerous::insecure_decode_claims::<VersionedClaims>(token.trim());
    claims.is_ok_and(|read| read.claims.objects.get)
}

/// The claims of a daemon's token in version 1. All topics that it lists are for all its actions.
fn version1(claims: &Claims) -> Version1Claims {
    let Claims { aud, sub, tenants, publish, subscribe, objects, values, admin, nbf, exp } = claims.clone();
    let actions = [
        (!publish.is_empty(), Version1Action::Publish),
        (!subscribe.is_empty(), Version1Action::Subscribe),
        (objects.get, Version1Action::Get),
        (objects.put, Version1Action::Put),
        (admin, Version1Action::Admin),
    ];
    let actions = actions.into_iter().filter_map(|(allowed, action)| allowed.then_some(action)).collect();
    Version1Claims { aud, sub, tenants, topics: publish, actions, values, nbf, exp }
}

/// When a token with these claims has to be replaced.
fn renewal(claims: &Claims) -> SystemTime {
    renew_at(from_seconds(claims.nbf), from_seconds(claims.exp))
}

pub(super) fn seconds(at: SystemTime) -> u64 {
    at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

pub(super) fn from_seconds(seconds: u64) -> SystemTime {
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds)).unwrap_or(UNIX_EPOCH)
}

/// What a daemon may do at its peers: gossip every topic of its tenants.
pub(super) fn peer_claims(id: &SpiffeId, tenants: &[TenantId], now: SystemTime) -> Claims {
    Claims {
        aud: id.clone(),
        sub: id.to_string(),
        tenants: tenants.to_vec(),
        publish: vec![TopicFilter::all()],
        subscribe: Vec::new(),
        objects: ObjectRights::default(),
        values: ValueRights::default(),
        admin: false,
        nbf: seconds(now),
        exp: seconds(now + TOKEN_LIFETIME),
    }
}

/// What a client on a daemon's Unix socket may do: publish and subscribe to every topic, and read the daemon's state. With
/// `allows_objects_and_values`, it may also use every object and value.
pub(super) fn local_claims(
    id: &SpiffeId,
    tenants: &[TenantId],
    allows_objects_and_values: bool,
    now: SystemTime,
) -> Claims {
    let (objects, values) =
        if allows_objects_and_values { (ObjectRights::ALL, ValueRights::all()) } else { Default::default() };
    Claims {
        sub: LOCAL_SUBJECT.to_owned(),
        subscribe: vec![TopicFilter::all()],
        objects,
        values,
        admin: true,
        ..peer_claims(id, tenants, now)
    }
}
