//! An object's name is the hash of its bytes, so it is known only at the end of a `put`. An upload holds the bytes
//! until then. Nobody can read them before they are whole and match the name that the client has computed.
//!
//! A full daemon must still accept an object that it has already, since that takes no more space. So an upload that
//! does not fit goes on without storing its bytes, for as long as its size could be that of an existing copy.

use bytes::Bytes;
use overlay_protocol::control::Put;
use overlay_protocol::identity::TenantId;
use overlay_protocol::object::{
    DEFAULT_TTL_MS, Description, LEASE_MS, Lease, Need, TTL_MS, TreeBuilder, is_content_type,
};
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::Status;

use crate::objects::copies::{Body, Copies, Uploaded};
use crate::objects::model::key::ObjectKey;
use crate::objects::state::State;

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
    /// None if the object does not fit. Its bytes are then only hashed.
    body: Option<Body>,
}

fn bad_request(message: &'static str) -> Refusal {
    Rejection::new(Status::BadRequest, message).into()
}

pub(super) fn check_ttl(ttl_ms: u64) -> Result<(), Refusal> {
    if !TTL_MS.contains(&ttl_ms) {
        return Err(bad_request("the ttl of an object is 1 second to 30 days"));
    }
    Ok(())
}

impl Upload {
    pub(super) fn new(state: &mut State, tenant: TenantId, put: Put, lifetime: Lifetime) -> Result<Self, Refusal> {
        if let Some(ttl_ms) = put.ttl_ms {
            if lifetime == Lifetime::Leased {
                return Err(bad_request("an upload for a value has no ttl_ms: it lives as long as the value"));
            }
            check_ttl(ttl_ms)?;
        }
        if !is_content_type(&put.content_type) {
            return Err(bad_request("a content type has at most 255 printable ASCII characters"));
        }
        let announced_size = put.size.unwrap_or(0);
        let mut upload = Self { tenant, put, lifetime, builder: TreeBuilder::default(), body: None };
        match state.copies.allocate(&mut state.cx, announced_size) {
            Ok(body) => upload.body = Some(body),
            Err(_) if upload.may_be_duplicate(&state.copies) => {}
            Err(refusal) => return Err(refusal),
        }
        Ok(upload)
    }

    pub(super) fn lifetime(&self) -> Lifetime {
        self.lifetime
    }

    /// Whether a copy that is here has a size that this object may have.
    fn may_be_duplicate(&self, copies: &Copies) -> bool {
        let possible_sizes = match self.put.size {
            Some(announced) => announced..=announced,
            None => self.builder.size()..=u64::MAX,
        };
        copies
            .iter()
            .any(|(key, copy)| key.tenant == self.tenant && possible_sizes.contains(&copy.description.layout.size))
    }

    /// Takes the next piece, and returns its index.
    pub(super) fn push(&mut self, state: &mut State, bytes: &[u8]) -> Result<u32, Refusal> {
        let State { cx, copies, .. } = state;
        // The bytes are copied, since a slice would keep the whole read buffer alive.
        let piece = Bytes::copy_from_slice(bytes);
        let Some(index) = self.builder.push(piece.clone()) else {
            return Err(bad_request("each piece but the last has 65,536 bytes"));
        };
        if self.put.size.is_some_and(|announced| self.builder.size() > announced) {
            return Err(bad_request("the object is longer than announced"));
        }

        if let Some(body) = &mut self.body {
            match copies.append(cx, body, index, piece) {
                Ok(()) => {}
                Err(_) if self.may_be_duplicate(copies) => self.release_body(copies),
                Err(refusal) => return Err(refusal),
            }
        } else if !self.may_be_duplicate(copies) {
            return Err(copies.refusal(cx, self.builder.size()));
        }
        Ok(index)
    }

    /// Frees the space that it takes.
    pub(super) fn release_body(&mut self, copies: &mut Copies) {
        if let Some(body) = self.body.take() {
            copies.release(body);
        }
    }

    /// Makes it a whole copy, if it is the object that the client has named.
    pub(super) fn finish(&mut self, state: &mut State, key: ObjectKey) -> Result<(), Refusal> {
        let State { cx, copies, .. } = state;
        let has_announced_size = self.put.size.is_none_or(|size| size == self.builder.size());
        let (tree, size_proof) = match self.builder.finish() {
            Some((tree, size_proof)) if has_announced_size && tree.layout().name == key.name => (tree, size_proof),
            _ => return Err(bad_request("the object doesn't have the announced size and name")),
        };

        let now_ms = cx.time.unix_ms;
        let previous = copies.get(key).map(|copy| &copy.description);
        // This put must be later than every known put and removal of the name, whatever other daemons' clocks said.
        let previous_put_ms = previous.map_or(0, |description| description.put_at_ms);
        let last_change_ms = previous_put_ms.max(cx.removals.removed_at_ms(key));
        let mut description = Description {
            layout: tree.layout(),
            size_proof,
            put_at_ms: now_ms.max(last_change_ms + 1),
            expires_at_ms: now_ms + self.ttl_ms(),
            lease: None,
            content_type: std::mem::take(&mut self.put.content_type),
        };
        if self.lifetime == Lifetime::Leased {
            let mut lease = previous.and_then(|description| description.lease).unwrap_or(Lease::unclaimed(0));
            lease.claim_again(now_ms, Need::Awaited);
            description.lease = Some(lease);
        }

        let was_whole = copies.whole(key).is_some();
        copies.add_uploaded(cx, key, Uploaded { description, tree, body: self.body.take() })?;
        // A new copy goes again if no second keeper is found. One that was whole or kept before stays: it may be the
        // last.
        if let Some(copy) = copies.get_mut(key)
            && cx.peer_streams.has_peers()
            && !was_whole
            && !copy.role.is_keeper()
        {
            copy.is_provisional = true;
        }
        Ok(())
    }

    fn ttl_ms(&self) -> u64 {
        match self.lifetime {
            Lifetime::Promised => self.put.ttl_ms.unwrap_or(DEFAULT_TTL_MS),
            Lifetime::Leased => LEASE_MS,
        }
    }
}
