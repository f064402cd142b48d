//! The tokens that an OverlayNode's daemons share: one for sessions with peers, one for clients on the Unix socket.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use overlay_protocol::grant::{Claims, LOCAL_SUBJECT, ObjectRights, TOKEN_VERSION, ValueRights};
use overlay_protocol::identity::{SpiffeId, TenantId, TopicFilter};
use zeroize::Zeroizing;

use super::error::TrustError;
use super::lifetime::{TOKEN_LIFETIME, renew_at};
use super::token::TokenRoot;

/// The tokens of an OverlayNode's daemons. No `Debug`: whoever has them can use them.
#[derive(Clone)]
pub struct TokenPair {
    /// Daemons present it to their peers.
    pub peer: Zeroizing<String>,
    /// Clients present it on a daemon's Unix socket.
    pub local: Zeroizing<String>,
    /// When new tokens are due.
    pub renew_at: SystemTime,
}

impl TokenPair {
    /// Mints both tokens, valid from `now` for [`TOKEN_LIFETIME`].
    ///
    /// # Errors
    /// The library rejects the key.
    pub fn mint(root: &TokenRoot, id: &SpiffeId, tenants: &[TenantId], now: SystemTime) -> Result<Self, TrustError> {
        let peer = peer_claims(id, tenants, now);
        let local = local_claims(id, tenants, now);
        Ok(Self { peer: root.mint(&peer)?, local: root.mint(&local)?, renew_at: renewal(&peer) })
    }

    /// Reads tokens that were minted earlier. None if another root signed one of them, or if [`Self::mint`] would by
    /// now mint other claims, or another version of them.
    #[must_use]
    pub fn parse(root: &TokenRoot, peer: &str, local: &str, id: &SpiffeId, tenants: &[TenantId]) -> Option<Self> {
        let renewal_of = |token, expected: fn(&SpiffeId, &[TenantId], SystemTime) -> Claims| {
            let read = root.verify_version(token).ok()?;
            let minted_at = from_seconds(read.claims.nbf);
            let is_unchanged = read.version == TOKEN_VERSION && read.claims == expected(id, tenants, minted_at);
            is_unchanged.then(|| renewal(&read.claims))
        };
        let renew_at = renewal_of(peer, peer_claims)?.min(renewal_of(local, local_claims)?);
        Some(Self { peer: peer.to_owned().into(), local: local.to_owned().into(), renew_at })
    }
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

/// What a client on a daemon's Unix socket may do: use every topic, object and value, and read the daemon's state.
pub(super) fn local_claims(id: &SpiffeId, tenants: &[TenantId], now: SystemTime) -> Claims {
    Claims {
        sub: LOCAL_SUBJECT.to_owned(),
        subscribe: vec![TopicFilter::all()],
        objects: ObjectRights::ALL,
        values: ValueRights::all(),
        admin: true,
        ..peer_claims(id, tenants, now)
    }
}
