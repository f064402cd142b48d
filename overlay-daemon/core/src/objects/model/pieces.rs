//! An object may have millions of pieces, and a daemon tracks for each peer which of them that has. So a set of pieces
//! is a bitfield, as in BitTorrent, and sets are compared 64 pieces at a time.

use std::ops::Range;

/// A set of an object's pieces.
#[derive(Clone, Debug)]
pub(in crate::objects) struct PieceSet {
    /// Bit `b` of word `w` stands for piece `64 * w + b`.
    words: Vec<u64>,
    /// How many pieces the object has.
    pieces: u32,
    first_missing: u32,
}

impl PieceSet {
    /// The empty set, for an object with this many pieces.
    pub(in crate::objects) fn new(pieces: u32) -> Self {
        Self { words: vec![0; pieces.div_ceil(u64::BITS) as usize], pieces, first_missing: 0 }
    }

    pub(in crate::objects) fn contains(&self, index: u32) -> bool {
        let bit = 1 << (index % u64::BITS);
        self.word(index / u64::BITS) & bit != 0
    }

    /// Adds pieces. It ignores those beyond the end of the object.
    pub(in crate::objects) fn insert(&mut self, range: Range<u32>) {
        let start = range.start.max(self.first_missing);
        let end = range.end.min(self.pieces);
        for index in start..end {
            self.words[(index / u64::BITS) as usize] |= 1 << (index % u64::BITS);
        }
        while self.contains(self.first_missing) {
            self.first_missing += 1;
        }
    }

    /// The lowest index that is not in the set. For a full set, that is the number of pieces.
    pub(in crate::objects) fn first_missing(&self) -> u32 {
        self.first_missing
    }

    pub(in crate::objects) fn is_full(&self) -> bool {
        self.first_missing == self.pieces
    }

    /// The bits of the 64 pieces from `64 * number` on.
    pub(in crate::objects) fn word(&self, number: u32) -> u64 {
        self.words.get(number as usize).copied().unwrap_or(0)
    }

    pub(in crate::objects) fn ranges(&self) -> Vec<Range<u32>> {
        to_ranges((0..self.pieces).filter(|index| self.contains(*index)))
    }
}

/// The pieces of a computed set that are within `range`, in ascending order. `word` computes what [`PieceSet::word`]
/// would return for that set.
pub(in crate::objects) fn select(range: Range<u32>, word: impl Fn(u32) -> u64) -> impl Iterator<Item = u32> {
    let word_numbers = range.start / u64::BITS..range.end.div_ceil(u64::BITS);
    let pieces_of = move |number| set_bits(word(number)).map(move |bit| number * u64::BITS + bit);
    word_numbers.flat_map(pieces_of).filter(move |index| range.contains(index))
}

/// The positions of the bits that are set in a word, from the lowest on.
fn set_bits(mut word: u64) -> impl Iterator<Item = u32> {
    std::iter::from_fn(move || {
        if word == 0 {
            return None;
        }
        let lowest = word.trailing_zeros();
        word &= !(1 << lowest);
        Some(lowest)
    })
}

/// Joins consecutive indexes into ranges: 1, 2, 3 and 7 become `1..4` and `7..8`.
pub(crate) fn to_ranges(indexes: impl IntoIterator<Item = u32>) -> Vec<Range<u32>> {
    let mut ranges: Vec<Range<u32>> = Vec::new();
    for index in indexes {
        match ranges.last_mut() {
            Some(last) if last.end == index => last.end += 1,
            _ => ranges.push(index..index + 1),
        }
    }
    ranges
}
