//! A set of positions in a store, with one bit for each.

use std::collections::BTreeMap;

use crate::footprint::in_table;

const WORD_BITS: u64 = 64;

/// The entries that a mesh loses have mostly arrived together, so their positions share words.
#[derive(Clone, Debug, Default)]
pub(super) struct Positions {
    /// No word is 0.
    words: BTreeMap<u64, u64>,
}

fn bit(position: u64) -> u64 {
    1 << (position % WORD_BITS)
}

fn positions_in(index: u64, word: u64) -> impl Iterator<Item = u64> {
    let first = index * WORD_BITS;
    let lowest = first + u64::from(word.trailing_zeros());
    let end = first + WORD_BITS - u64::from(word.leading_zeros());
    (lowest..end).filter(move |position| word & bit(*position) != 0)
}

impl Positions {
    pub(super) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    pub(super) fn footprint(&self) -> u64 {
        self.words.len() as u64 * in_table::<(u64, u64)>()
    }

    fn word(&self, index: u64) -> u64 {
        self.words.get(&index).copied().unwrap_or(0)
    }

    pub(super) fn contains(&self, position: u64) -> bool {
        self.word(position / WORD_BITS) & bit(position) != 0
    }

    pub(super) fn insert(&mut self, position: u64) {
        *self.words.entry(position / WORD_BITS).or_default() |= bit(position);
    }

    /// Returns whether the set had the position.
    pub(super) fn remove(&mut self, position: u64) -> bool {
        let index = position / WORD_BITS;
        let Some(word) = self.words.get_mut(&index) else { return false };
        let was_set = *word & bit(position) != 0;
        *word &= !bit(position);
        if *word == 0 {
            self.words.remove(&index);
        }
        was_set
    }

    /// All positions, the lowest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        self.words.iter().flat_map(|(index, word)| positions_in(*index, *word))
    }

    /// The positions that `other` lacks, the lowest first.
    pub(super) fn difference(&self, other: &Self) -> impl Iterator<Item = u64> {
        self.words.iter().flat_map(|(index, word)| positions_in(*index, word & !other.word(*index)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(positions: &[u64]) -> Positions {
        let mut set = Positions::default();
        for position in positions {
            set.insert(*position);
        }
        set
    }

    #[test]
    fn positions_at_the_ends_of_words_are_kept_apart() {
        let all = [0, 1, 63, 64, 127, 128, 1 << 40];
        let mut positions = set(&all);
        assert!(positions.iter().eq(all));
        assert!(positions.difference(&set(&[1, 2, 64, 127])).eq([0, 63, 128, 1 << 40]));
        assert!(!positions.contains(62) && !positions.remove(62));
        for position in all {
            assert!(positions.contains(position) && positions.remove(position));
        }
        assert!(positions.is_empty());
    }
}
