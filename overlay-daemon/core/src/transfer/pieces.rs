//! A set of an object's pieces.

use std::ops::Range;

/// One bit for each piece.
#[derive(Clone, Debug)]
pub(super) struct PieceSet {
    words: Vec<u64>,
    pieces: u32,
    first_missing: u32,
}

impl PieceSet {
    /// None of so many pieces.
    pub(super) fn new(pieces: u32) -> Self {
        Self { words: vec![0; pieces.div_ceil(u64::BITS) as usize], pieces, first_missing: 0 }
    }

    pub(super) fn contains(&self, index: u32) -> bool {
        self.word(index / u64::BITS) >> (index % u64::BITS) & 1 == 1
    }

    /// Adds pieces, as far as they exist.
    pub(super) fn insert(&mut self, range: Range<u32>) {
        for index in range.start.max(self.first_missing)..range.end.min(self.pieces) {
            self.words[(index / u64::BITS) as usize] |= 1 << (index % u64::BITS);
        }
        while self.contains(self.first_missing) {
            self.first_missing += 1;
        }
    }

    /// The number of pieces if none is missing.
    pub(super) fn first_missing(&self) -> u32 {
        self.first_missing
    }

    pub(super) fn is_full(&self) -> bool {
        self.first_missing == self.pieces
    }

    /// The bits of 64 pieces.
    pub(super) fn word(&self, number: u32) -> u64 {
        self.words.get(number as usize).copied().unwrap_or(0)
    }

    pub(super) fn ranges(&self) -> Vec<Range<u32>> {
        ranges((0..self.pieces).filter(|index| self.contains(*index)))
    }
}

/// The pieces within `range` whose bits are set in the words that `word` returns, in ascending order.
pub(super) fn select(range: Range<u32>, word: impl Fn(u32) -> u64) -> impl Iterator<Item = u32> {
    let numbers = range.start / u64::BITS..range.end.div_ceil(u64::BITS);
    let of_word = move |number| {
        let rests = std::iter::successors(Some(word(number)), |bits| Some(bits & bits.wrapping_sub(1)));
        rests.take_while(|bits| *bits != 0).map(move |bits| number * u64::BITS + bits.trailing_zeros())
    };
    numbers.flat_map(of_word).filter(move |index| range.contains(index))
}

/// Joins ascending indexes.
pub(super) fn ranges(indexes: impl IntoIterator<Item = u32>) -> Vec<Range<u32>> {
    let mut ranges: Vec<Range<u32>> = Vec::new();
    for index in indexes {
        match ranges.last_mut() {
            Some(last) if last.end == index => last.end += 1,
            _ => ranges.push(index..index + 1),
        }
    }
    ranges
}
