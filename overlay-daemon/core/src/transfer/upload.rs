//! Takes the bytes of a `put`. Nobody can read them until they are whole and match the name that the client computed.

use bytes::Bytes;

use super::copies::{Body, Copies};
use super::events::Key;
use super::parts::Parts;
use crate::control::Put;
use crate::identity::TenantId;
use crate::object::{DEFAULT_TTL_MS, Description, LEASE_MS, Lease, Need, TTL_MS, TreeBuilder, is_content_type};
use crate::status::{Refusal, Rejection, Status};

/// Where the lifetime of an upload comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    /// It is the one that the client names.
    Promised,
    /// It is a lease for a value.
    Leased,
}

/// An object that a client is sending.
#[derive(Debug)]
pub(super) struct Upload {
    tenant: TenantId,
    put: Put,
    lifetime: Lifetime,
    builder: TreeBuilder,
    /// None if the object does not fit, but may be one that is here already. Its bytes are then only hashed.
    body: Option<Body>,
}

fn bad(message: &'static str) -> Refusal {
    Rejection::new(Status::BadRequest, message).into()
}

pub(super) fn check_ttl(ttl_ms: u64) -> Result<u64, Refusal> {
    Some(ttl_ms).filter(|it| TTL_MS.contains(it)).ok_or_else(|| bad("the ttl of an object is 1 second to 30 days"))
}

impl Upload {
    pub(super) fn new(parts: &mut Parts, tenant: TenantId, put: Put, lifetime: Lifetime) -> Result<Self, Refusal> {
        let Parts { cx, copies, .. } = parts;
        if lifetime == Lifetime::Leased && put.ttl_ms.is_some() {
            return Err(bad("an upload for a value has no ttl_ms: it lives as long as the value"));
        }
        put.ttl_ms.map(check_ttl).transpose()?;
        if !is_content_type(&put.content_type) {
            return Err(bad("a content type has at most 255 printable ASCII characters"));
        }
        let mut upload = Self { tenant, put, lifetime, builder: TreeBuilder::default(), body: None };
        match copies.allocate(cx, upload.put.size.unwrap_or(0)) {
            Ok(body) => upload.body = Some(body),
            Err(refusal) if !upload.may_be_known(copies) => return Err(refusal),
            Err(_) => {}
        }
        Ok(upload)
    }

    pub(super) fn lifetime(&self) -> Lifetime {
        self.lifetime
    }

    /// Whether a copy that is here has a size that this object may have.
    fn may_be_known(&self, copies: &Copies) -> bool {
        let sizes = self.put.size.map_or(self.builder.size()..=u64::MAX, |size| size..=size);
        copies.iter().any(|(key, copy)| key.0 == self.tenant && sizes.contains(&copy.description.layout.size))
    }

    /// Stores the next piece, and returns its index.
    pub(super) fn push(&mut self, Parts { cx, copies, .. }: &mut Parts, bytes: &[u8]) -> Result<u32, Refusal> {
        // A copy, since a slice would keep the whole read buffer alive.
        let piece = Bytes::copy_from_slice(bytes);
        let index = self.builder.push(piece.clone()).ok_or(bad("each piece but the last has 65,536 bytes"))?;
        if self.put.size.is_some_and(|announced| self.builder.size() > announced) {
            return Err(bad("the object is longer than announced"));
        }
        match self.body.as_mut().map(|body| copies.append(cx, body, (index, piece))) {
            Some(Ok(())) => {}
            Some(Err(refusal)) if !self.may_be_known(copies) => return Err(refusal),
            Some(Err(_)) => self.abandon(copies),
            None if !self.may_be_known(copies) => return Err(copies.refusal(cx, self.builder.size())),
            None => {}
        }
        Ok(index)
    }

    /// Frees the capacity that it takes.
    pub(super) fn abandon(&mut self, copies: &mut Copies) {
        self.body.take().into_iter().for_each(|body| copies.release(body));
    }

    /// Makes it a whole copy.
    pub(super) fn finish(&mut self, Parts { cx, copies, .. }: &mut Parts, key: Key) -> Result<(), Refusal> {
        let is_whole = self.put.size.is_none_or(|size| size == self.builder.size());
        let finished = self.builder.finish().filter(|(tree, _)| is_whole && tree.layout().name == key.1);
        let (tree, size_proof) = finished.ok_or(bad("the object doesn't have the announced size and name"))?;
        // This put is later than everything known of this name, whatever the clocks of other daemons said.
        let known_ms = copies.get(key).map_or(0, |copy| copy.description.put_at_ms).max(cx.removals.removed_at_ms(key));
        let (ttl_ms, lease) = match self.lifetime {
            Lifetime::Promised => (self.put.ttl_ms.unwrap_or(DEFAULT_TTL_MS), None),
            Lifetime::Leased => {
                let known = copies.get(key).and_then(|copy| copy.description.lease);
                let mut lease = known.unwrap_or(Lease::unclaimed(0));
                lease.claim_again(cx.time.unix_ms, Need::Awaited);
                (LEASE_MS, Some(lease))
            }
        };
        let description = Description {
            layout: tree.layout(),
            size_proof,
            put_at_ms: cx.time.unix_ms.max(known_ms + 1),
            expires_at_ms: cx.time.unix_ms + ttl_ms,
            lease,
            content_type: std::mem::take(&mut self.put.content_type),
        };
        copies.add_whole(cx, key, (description, tree), self.body.take())
    }
}
