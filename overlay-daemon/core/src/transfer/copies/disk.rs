//! Objects on a disk. Each has a number and two files: its bytes, and a manifest that is written once they are whole.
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

use crate::identity::TenantId;
use crate::object::{Description, Lease, Tree};

const MAGIC: &[u8] = b"overlay object\n";
const FORMAT: u16 = 1;

/// The files of objects, by number. Calls may block.
#[allow(clippy::missing_errors_doc)]
pub trait Disk: std::fmt::Debug + Send {
    /// Creates an object's file if there is none, and claims the space for these offsets.
    fn allocate(&mut self, file: u64, offsets: Range<u64>) -> io::Result<()>;
    /// Writes a piece.
    fn write(&mut self, file: u64, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Reads a piece. Any error but [`io::ErrorKind::WouldBlock`] costs the copy.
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

/// What a manifest says.
pub(super) struct Manifest {
    pub(super) tenant: TenantId,
    pub(super) is_kept: bool,
    pub(super) description: Description,
    pub(super) tree: Tree,
}

impl Manifest {
    pub(super) fn encode(tenant: TenantId, is_kept: bool, description: &Description, tree: &Tree) -> Vec<u8> {
        let format = FORMAT.to_be_bytes();
        let tenant = tenant.0.to_be_bytes();
        let mut out = [MAGIC, &format, &tenant, &[is_kept.into()], &description.encode(), tree.hashes()].concat();
        out.extend(description.encode_lease());
        out.extend_from_slice(blake3::hash(&out).as_bytes());
        out
    }

    /// None if it is damaged.
    pub(super) fn decode(bytes: &[u8]) -> Option<Result<Self, LaterFormat>> {
        let (content, _) = bytes.split_last_chunk::<32>().filter(|(content, sum)| blake3::hash(content) == **sum)?;
        let mut from = Bytes::copy_from_slice(content.strip_prefix(MAGIC)?);
        let format = from.try_get_u16().ok()?;
        if format != FORMAT {
            return Some(Err(LaterFormat(format)));
        }
        let tenant = TenantId(from.try_get_u128().ok()?);
        let is_kept = from.try_get_u8().ok()? == 1;
        let mut description = Description::decode(&mut from)?;
        let tree = Tree::with_hashes(description.layout, from.to_vec());
        from.advance(tree.hashes().len().min(from.len()));
        description.lease = Lease::decode(&mut from);
        Some(Ok(Self { tenant, is_kept, description, tree }))
    }
}
