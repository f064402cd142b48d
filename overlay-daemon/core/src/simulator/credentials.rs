//! A `Daemon` expects that its shell has checked certificates and tokens. The simulator has no cryptography, so it
//! derives the results from a host's address: its name, its identity, and a token that allows everything.

use bytes::Bytes;
use overlay_protocol::grant::{Claims, Grant, LOCAL_SUBJECT, ObjectRights, Principal, SignedBy, TokenKey, ValueRights};
use overlay_protocol::identity::{SpiffeId, TenantId, TopicFilter};
use overlay_protocol::rejection::Rejection;

use super::clock::Clock;
use super::network::{Host, MAX_DAEMONS};

pub(super) fn is_daemon(host: Host) -> bool {
    host < MAX_DAEMONS
}

pub(super) fn daemon_name(host: Host) -> String {
    format!("mesh-{host}")
}

pub(super) fn identity(host: Host) -> SpiffeId {
    format!("spiffe://example.org/ns/a/overlaynode/mesh/pod/{}", daemon_name(host)).parse().unwrap()
}

pub(super) fn principal(host: Host) -> Principal {
    if is_daemon(host) { Principal::Certificate(identity(host)) } else { Principal::Local }
}

/// The content of a daemon's token file. A daemon only passes it on, and notices when it changes.
pub(super) fn peer_token(issued_at: u64) -> Bytes {
    format!("issued at {issued_at}").into()
}

/// A client's token that expires at this time of the simulation, or up to a second earlier.
pub(super) fn expiring_token(expires_at: u64) -> Bytes {
    Bytes::copy_from_slice(&expires_at.to_be_bytes())
}

/// Verifies a token at a daemon with this clock. Unless it is an [`expiring_token`], it is valid whatever a clock says.
pub(super) fn grant(holder: Host, token: &[u8], clock: Clock, now: u64) -> Result<Grant, Rejection> {
    let expires_at = token.try_into().ok().map(u64::from_be_bytes);
    let expires_unix_ms = expires_at.map_or(u64::MAX, |at| clock.at(at).unix_ms);
    let mesh = identity(0).without_pod();
    let claims = Claims {
        aud: mesh.clone(),
        sub: if is_daemon(holder) { mesh.to_string() } else { LOCAL_SUBJECT.into() },
        tenants: vec![TenantId(0), TenantId(1)],
        publish: vec![TopicFilter::all()],
        subscribe: vec![TopicFilter::all()],
        objects: ObjectRights::default(),
        values: ValueRights::all(),
        admin: false,
        nbf: 0,
        exp: expires_unix_ms / 1000,
    };
    let signed_by = SignedBy { key: TokenKey([7; 32]), generation: 1 };
    Grant::new(claims, signed_by, &mesh, &principal(holder), clock.at(now).unix_ms)
}
