//! Verifies each piece of an object against its name. BLAKE3 is a hash tree, so the hashes on the path from the root to
//! a piece prove it. Proofs have the encoding of Bao, and `bao-tree` checks the path. The piece itself is
//! hashed here, and compared with the end of that path.

use std::io::{self, Read};
use std::ops::Range;

use bao_tree::io::outboard::PostOrderMemOutboard;
use bao_tree::io::sync::{DecodeResponseIter, Outboard, OutboardMut, ReadAt, encode_ranges_validated};
use bao_tree::io::{BaoContentItem, Parent};
use bao_tree::iter::BaoChunk;
use bao_tree::{BaoTree, BlockSize, ChunkNum, ChunkRanges, TreeNode};
use blake3::hazmat::{ChainingValue, HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root};
use bytes::{Bytes, BytesMut};

use super::MAX_OBJECT_BYTES;
use super::name::ObjectName;
use crate::frame::CHUNK_BYTES;

/// Bytes of each piece but the last (I-3).
pub const PIECE_BYTES: u64 = CHUNK_BYTES as u64;
/// The same as a power of two of BLAKE3's chunks, which have 1 KiB.
const PIECE: BlockSize = BlockSize::from_chunk_log(6);
/// Bytes of the two hashes below a node.
const PAIR_BYTES: usize = 2 * blake3::OUT_LEN;

/// An object's name and size: all that it takes to verify its pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Its name.
    pub name: ObjectName,
    /// Its bytes.
    pub size: u64,
}

impl Layout {
    /// The number of its pieces.
    #[must_use]
    pub fn pieces(self) -> u32 {
        u32::try_from(self.size.div_ceil(PIECE_BYTES)).unwrap_or(u32::MAX)
    }

    /// The offsets of a piece's bytes.
    #[must_use]
    pub fn piece(self, index: u32) -> Range<u64> {
        let start = u64::from(index) * PIECE_BYTES;
        start.min(self.size)..(start + PIECE_BYTES).min(self.size)
    }

    /// Whether these are the bytes of a piece, by its proof.
    #[must_use]
    pub fn verify(self, index: u32, proof: &[u8], bytes: &[u8]) -> bool {
        self.verified_parents(index, proof, bytes).is_some()
    }

    /// The pairs of hashes from the root down to a piece, if its proof holds. `bao-tree` is not given the piece,
    /// because it would copy it.
    fn verified_parents(self, index: u32, proof: &[u8], bytes: &[u8]) -> Option<Vec<Parent>> {
        let piece = self.piece(index);
        if piece.is_empty() || piece.end - piece.start != bytes.len() as u64 {
            return None;
        }
        let chunks = chunks(&piece);
        let depth = path(self.tree(), &chunks).count();
        if proof.len() != depth * PAIR_BYTES {
            return None;
        }
        let mut parents = Vec::with_capacity(depth);
        for item in self.decode(proof, &chunks).take(depth) {
            let BaoContentItem::Parent(parent) = item.ok()? else { return None };
            parents.push(parent);
        }
        let matches = match parents.last() {
            None => self.name == ObjectName::of(bytes),
            Some(Parent { node, pair: (left, right) }) => {
                let expected = if piece.start < node.mid().to_bytes() { left } else { right };
                *expected == hash_piece(piece.start, bytes)
            }
        };
        matches.then_some(parents)
    }

    /// Whether the object has this size. Only its last bytes prove that.
    #[must_use]
    pub fn verify_size(self, proof: &[u8]) -> bool {
        match self.size {
            0 => proof.is_empty() && self.name == ObjectName::of(&[]),
            size => size <= MAX_OBJECT_BYTES && self.verify_range(&(size - 1..size), proof),
        }
    }

    /// Whether `encoded` is exactly Bao's encoding of these offsets.
    fn verify_range(self, range: &Range<u64>, mut encoded: &[u8]) -> bool {
        let is_valid = self.decode(&mut encoded, &chunks(range)).all(|item| item.is_ok());
        is_valid && encoded.is_empty()
    }

    fn decode<R: Read>(self, encoded: R, chunks: &ChunkRanges) -> DecodeResponseIter<'_, R> {
        DecodeResponseIter::new_with_buffer(self.name.0.into(), self.tree(), encoded, chunks, BytesMut::new())
    }

    fn tree(self) -> BaoTree {
        BaoTree::new(self.size, PIECE)
    }
}

fn chunks(bytes: &Range<u64>) -> ChunkRanges {
    ChunkRanges::from(ChunkNum::full_chunks(bytes.start)..ChunkNum::chunks(bytes.end))
}

/// The nodes from the root down to the piece with these chunks.
fn path(tree: BaoTree, chunks: &ChunkRanges) -> impl Iterator<Item = TreeNode> {
    let items = tree.ranges_pre_order_chunks_iter_ref(chunks, PIECE.chunk_log());
    items.filter_map(|item| match item {
        BaoChunk::Parent { node, .. } => Some(node),
        BaoChunk::Leaf { .. } => None,
    })
}

/// The hash of the piece at this offset, in an object that has several.
fn hash_piece(offset: u64, bytes: &[u8]) -> ChainingValue {
    blake3::Hasher::new().set_input_offset(offset).update(bytes).finalize_non_root()
}

/// The hashes above the pieces of an object, as far as they are known: 64 bytes for each piece.
#[derive(Debug)]
pub struct Tree {
    layout: Layout,
    hashes: PostOrderMemOutboard,
}

impl Tree {
    /// The tree of an object of which no piece has arrived.
    #[must_use]
    pub fn new(layout: Layout) -> Self {
        Self::with_hashes(layout, Vec::new())
    }

    /// A tree with the [`Self::hashes`] of another. They aren't verified.
    #[must_use]
    pub fn with_hashes(layout: Layout, mut data: Vec<u8>) -> Self {
        let tree = layout.tree();
        data.resize(usize::try_from(tree.outboard_size()).unwrap_or(0), 0);
        Self { layout, hashes: PostOrderMemOutboard { root: layout.name.0.into(), tree, data } }
    }

    /// Name and size.
    #[must_use]
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// The pairs of hashes, in post-order.
    #[must_use]
    pub fn hashes(&self) -> &[u8] {
        &self.hashes.data
    }

    /// As [`Layout::verify`], and keeps the proof.
    #[must_use]
    pub fn insert(&mut self, index: u32, proof: &[u8], bytes: &[u8]) -> bool {
        let Some(parents) = self.layout.verified_parents(index, proof, bytes) else { return false };
        parents.iter().try_for_each(|parent| self.hashes.save(parent.node, &parent.pair)).is_ok()
    }

    /// The proof of a piece that is here.
    #[must_use]
    pub fn proof(&self, index: u32) -> Bytes {
        let chunks = chunks(&self.layout.piece(index));
        let mut proof = Vec::new();
        for node in path(self.hashes.tree, &chunks) {
            if let Ok(Some((left, right))) = self.hashes.load(node) {
                proof.extend_from_slice(left.as_bytes());
                proof.extend_from_slice(right.as_bytes());
            }
        }
        proof.into()
    }

    /// What [`Layout::verify_size`] takes. None if this isn't the last piece.
    fn size_proof(&self, last_piece: &[u8]) -> Option<Bytes> {
        /// Answers the only read that encoding the last byte makes.
        struct LastPiece<'a>(&'a [u8]);
        impl ReadAt for LastPiece<'_> {
            fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
                self.0.read_at(offset % PIECE_BYTES, buffer)
            }
        }
        let mut proof = Vec::new();
        if let Some(last) = self.layout.size.checked_sub(1) {
            encode_ranges_validated(LastPiece(last_piece), &self.hashes, &chunks(&(last..last + 1)), &mut proof)
                .ok()?;
        }
        Some(proof.into())
    }
}

/// Builds the tree of an object whose name and size are known only at its end.
#[derive(Debug, Default)]
pub struct TreeBuilder {
    leaves: Vec<ChainingValue>,
    size: u64,
    last_piece: Bytes,
}

impl TreeBuilder {
    /// Bytes so far.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Adds the next piece, and returns its index. None if it is empty or too long, or follows a short one.
    pub fn push(&mut self, piece: Bytes) -> Option<u32> {
        if !(1..=CHUNK_BYTES).contains(&piece.len()) || !self.size.is_multiple_of(PIECE_BYTES) {
            return None;
        }
        let index = u32::try_from(self.leaves.len()).ok()?;
        self.leaves.push(hash_piece(self.size, &piece));
        self.size += piece.len() as u64;
        self.last_piece = piece;
        Some(index)
    }

    /// The tree, and the proof of its size.
    #[must_use]
    pub fn finish(&self) -> Option<(Tree, Bytes)> {
        let mut leaves = self.leaves.iter();
        let mut stack = Vec::new();
        let mut hashes = Vec::new();
        let mut name = ObjectName::of(&self.last_piece);
        for item in BaoTree::new(self.size, PIECE).post_order_chunks_iter() {
            let BaoChunk::Parent { is_root, .. } = item else {
                stack.extend(leaves.next().copied());
                continue;
            };
            let right = stack.pop()?;
            let left = stack.pop()?;
            hashes.extend_from_slice([left, right].as_flattened());
            match is_root {
                true => name = ObjectName(merge_subtrees_root(&left, &right, Mode::Hash).into()),
                false => stack.push(merge_subtrees_non_root(&left, &right, Mode::Hash)),
            }
        }
        let tree = Tree::with_hashes(Layout { name, size: self.size }, hashes);
        let proof = tree.size_proof(&self.last_piece)?;
        Some((tree, proof))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        /// I-4: pieces verify in any order and can be passed on. No changed bit, other index or other size does.
        #[test]
        fn only_the_true_pieces_verify(
            pieces in 0..10_usize,
            rest in prop_oneof![Just(0), Just(1), Just(1_024), Just(1_025), 0..CHUNK_BYTES],
            flipped: prop::sample::Index,
        ) {
            let mut bytes = vec![0; pieces * CHUNK_BYTES + rest];
            blake3::Hasher::new().finalize_xof().fill(&mut bytes);
            let mut builder = TreeBuilder::default();
            for piece in bytes.chunks(CHUNK_BYTES) {
                builder.push(Bytes::copy_from_slice(piece)).unwrap();
            }
            let (tree, size_proof) = builder.finish().unwrap();
            let layout = tree.layout();
            prop_assert_eq!(layout, Layout { name: ObjectName::of(&bytes), size: bytes.len() as u64 });
            prop_assert!(layout.verify_size(&size_proof));
            for size in [layout.size + 1, layout.size.wrapping_sub(1), layout.size + PIECE_BYTES] {
                let other = Layout { size, ..layout };
                prop_assert!(!other.verify_size(&size_proof));
            }
            let mut copy = Tree::new(layout);
            for (index, piece) in (0..layout.pieces()).zip(bytes.chunks(CHUNK_BYTES)).rev() {
                let proof = tree.proof(index);
                let mut changed = piece.to_vec();
                *flipped.get_mut(&mut changed) ^= 1;
                prop_assert!(!copy.insert(index, &proof, &changed));
                prop_assert!(!copy.insert(index + 1, &proof, piece));
                prop_assert!(!copy.insert(index, &proof, &[piece, &[0]].concat()));
                prop_assert!(!copy.insert(index, &[&proof[..], &[0; PAIR_BYTES]].concat(), piece));
                if !proof.is_empty() {
                    let mut changed_proof = proof.to_vec();
                    *flipped.get_mut(&mut changed_proof) ^= 1;
                    prop_assert!(!copy.insert(index, &changed_proof, piece));
                    prop_assert!(!copy.insert(index, &proof[..proof.len() - PAIR_BYTES], piece));
                }
                prop_assert!(layout.verify_range(&layout.piece(index), &[&proof, piece].concat()), "the library agrees");
                prop_assert!(copy.insert(index, &proof, piece));
                prop_assert_eq!(copy.proof(index), proof);
            }
        }
    }
}
