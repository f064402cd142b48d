//! Takes the bytes of a `put`. Nobody can read them until they are whole and match the name that the client computed.

use bytes::Bytes;

use super::copies::LocalCopy;
use super::events::Warning;

use super::store::Body;
use super::{Engine, Key, Refusal};
use crate::control::Put;
use crate::identity::TenantId;
use crate::object::{DEFAULT_TTL_MS, Description, TTL_MS, TreeBuilder, is_content_type};
use crate::status::{Rejection, Status};

/// An object that a client is sending.
#[derive(Debug)]
pub(super) struct Upload {
    put: Put,
    builder: TreeBuilder,
    /// None if there is no room, but it may be an object that is here already: then its bytes are only hashed.
    pub(super) body: Option<Body>,
}

fn bad(message: &'static str) -> Refusal {
    Rejection::new(Status::BadRequest, message).into()
}

impl Engine {
    pub(super) fn start_upload(&mut self, tenant: TenantId, put: Put) -> Result<Upload, Refusal> {
        if put.ttl_ms.is_some_and(|ttl_ms| !TTL_MS.contains(&ttl_ms)) {
            return Err(bad("the ttl of an object is 1 second to 30 days"));
        }
        if !is_content_type(&put.content_type) {
            return Err(bad("a content type has at most 255 printable ASCII characters"));
        }
        let has_same_size =
            |(key, copy): (&Key, &LocalCopy)| key.0 == tenant && Some(copy.description.layout.size) == put.size;
        let body = match put.size.map(|size| self.allocate(size)).unwrap_or_else(|| self.allocate_open_ended()) {
            Err(_) if self.copies.iter().any(has_same_size) => None,
            body => Some(body?),
        };
        Ok(Upload { body, builder: TreeBuilder::default(), put })
    }

    /// Stores the next piece, and returns its index.
    pub(super) fn continue_upload(&mut self, upload: &mut Upload, bytes: &[u8]) -> Result<u32, Refusal> {
        // A copy, since a slice would keep the whole read buffer alive.
        let piece = Bytes::copy_from_slice(bytes);
        let index = upload.builder.push(piece.clone()).ok_or(bad("each piece but the last has 65,536 bytes"))?;
        let size = upload.builder.size();
        if upload.put.size.is_some_and(|announced| size > announced) {
            return Err(bad("the object is longer than announced"));
        }
        let Some(body) = &mut upload.body else { return Ok(index) };
        if size > body.size() && !self.grow(body, size) {
            return Err(self.no_room(size));
        }
        if let Err(error) = self.store.write(body, index, piece) {
            self.warnings.push(Warning::Disk(error.to_string()));
            return Err(
                Rejection::retry_after(Status::Unavailable, "the daemon cannot write to its disk", 5_000).into()
            );
        }
        Ok(index)
    }

    pub(super) fn abandon_upload(&mut self, upload: Upload) {
        upload.body.into_iter().for_each(|body| self.store.release(body));
    }

    /// Makes an upload a kept copy, and looks for its second keeper.
    pub(super) fn finish_upload(&mut self, key: Key, upload: Upload) -> Result<(), Refusal> {
        let is_whole = upload.put.size.is_none_or(|size| size == upload.builder.size());
        let Some((tree, size_proof)) =
            upload.builder.finish().filter(|(tree, _)| is_whole && tree.layout().name == key.1)
        else {
            self.abandon_upload(upload);
            return Err(bad("the object doesn't have the announced size and name"));
        };
        // Later than everything known of this name, whatever the clocks of other daemons said.
        let known_ms =
            self.copies.get(&key).map_or(0, |copy| copy.description.put_at_ms).max(self.removals.removed_at_ms(key));
        let description = Description {
            layout: tree.layout(),
            size_proof,
            put_at_ms: self.time.unix_ms.max(known_ms + 1),
            expires_at_ms: self.time.unix_ms + upload.put.ttl_ms.unwrap_or(DEFAULT_TTL_MS),
            content_type: upload.put.content_type,
        };
        let mut replaced = None;
        match (self.copies.get_mut(&key), upload.body) {
            (Some(copy), body) if body.is_some() || !self.fetches.contains_key(&key) => {
                copy.description.merge(&description);
                copy.tree = tree;
                replaced = body.map(|body| std::mem::replace(&mut copy.body, body));
            }
            (_, Some(body)) => drop(self.copies.insert(key, LocalCopy::new(description, tree, body, self.time.now))),
            (_, None) => return Err(self.no_room(description.layout.size)),
        }
        self.keep_after_put(key);
        self.finish_copy(key);
        // Not before: a crash must find one of the two on the disk.
        replaced.into_iter().for_each(|body| self.store.release(body));
        Ok(())
    }
}
