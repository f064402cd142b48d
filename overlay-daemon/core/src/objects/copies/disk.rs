//! Objects on a disk must survive a restart, and a crash at any moment must not change one. Each object has a number
//! and two files: its bytes, and a manifest that is written once they are whole.
//!
//! Nothing depends on the order in which writes reach the disk. A manifest has a checksum, and each piece is verified
//! whenever it is read. So a crash may cost this copy of an object, but never changes it.
//!
//! | Field of a manifest | Bytes |
//! | --- | --- |
//! | `overlay object\n`, and the version of the format | 15, 2 |
//! | the tenant, and 1 if this daemon is a keeper | 16, 1 |
//! | the description, as in a Keep record | |
//! | the hashes of the tree, in post-order | 64 for each piece but one |
//! | the lease, if it has one. Versions before 0.4 ignore it, and keep the object for its whole lifetime | 17 |
//! | the BLAKE3 of everything before. Every version ends with it | 32 |

use std::io;
use std::ops::Range;

use bytes::{Buf, Bytes};
use overlay_protocol::identity::TenantId;
use overlay_protocol::object::{Description, Lease, Tree};

const MAGIC: &[u8] = b"overlay object\n";
const FORMAT: u16 = 1;

/// The files of objects, by number. Calls may block.
#[allow(clippy::missing_errors_doc)]
pub trait Disk: std::fmt::Debug + Send {
    /// Creates an object's file if there is none, and claims the space for these offsets.
    fn allocate(&mut self, file: u64, offsets: Range<u64>) -> io::Result<()>;
    /// Writes a piece.
    fn write(&mut self, file: u64, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Reads a piece. After any error but [`io::ErrorKind::WouldBlock`], the copy is dropped.
    fn read(&mut self, file: u64, offsets: Range<u64>) -> io::Result<Bytes>;
    /// Writes or replaces the manifest.
    fn save(&mut self, file: u64, manifest: &[u8]) -> io::Result<()>;
    /// Removes both files.
    fn remove(&mut self, file: u64);
}

/// A manifest was written by a later version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("has format {0}, and this daemon reads format {FORMAT}: run a later version, or empty the folder")]
pub struct LaterFormat(u16);

/// The part of a manifest that can change.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SavedState {
    pub(super) is_keeper: bool,
    pub(super) description: Description,
}

/// What a manifest says.
pub(super) struct Manifest {
    pub(super) tenant: TenantId,
    pub(super) state: SavedState,
    pub(super) tree: Tree,
}

impl Manifest {
    pub(super) fn encode(tenant: TenantId, state: &SavedState, tree: &Tree) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.extend(FORMAT.to_be_bytes());
        out.extend(tenant.0.to_be_bytes());
        out.push(state.is_keeper.into());
        out.extend_from_slice(&state.description.encode());
        out.extend_from_slice(tree.hashes());
        out.extend(state.description.encode_lease());
        let checksum = blake3::hash(&out);
        out.extend_from_slice(checksum.as_bytes());
        out
    }

    /// Decodes a manifest. Returns None if it is damaged, and an error if it is intact but has another format.
    pub(super) fn decode(bytes: &[u8]) -> Result<Option<Self>, LaterFormat> {
        let Some(mut content) = verified_content(bytes) else { return Ok(None) };
        match content.try_get_u16() {
            Ok(FORMAT) => Ok(Self::decode_fields(content)),
            Ok(format) => Err(LaterFormat(format)),
            Err(_) => Ok(None),
        }
    }

    fn decode_fields(mut from: Bytes) -> Option<Self> {
        let tenant = TenantId(from.try_get_u128().ok()?);
        let is_keeper = from.try_get_u8().ok()? == 1;
        let mut description = Description::decode(&mut from)?;
        // The length of the hashes is not stored, because it follows from the layout. So the tree is given all
        // remaining bytes, and keeps as many as it needs. The lease comes after those.
        let tree = Tree::with_hashes(description.layout, from.to_vec());
        let tree_bytes = tree.hashes().len();
        from.advance(tree_bytes.min(from.len()));
        description.lease = Lease::decode(&mut from);
        Some(Self { tenant, state: SavedState { is_keeper, description }, tree })
    }
}

/// What is between the magic and the checksum of a manifest, if both are right.
fn verified_content(manifest: &[u8]) -> Option<Bytes> {
    let (content, checksum) = manifest.split_last_chunk::<32>()?;
    if blake3::hash(content) != *checksum {
        return None;
    }
    content.strip_prefix(MAGIC).map(Bytes::copy_from_slice)
}
