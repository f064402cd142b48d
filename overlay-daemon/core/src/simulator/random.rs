//! A failure must be repeatable, so every random choice of a simulation comes from one seed.
//!
//! The scenario draws its mesh and its faults from the generator itself. Every other purpose, such as latencies or
//! backoffs, draws from a [`Random::stream`] of its own. So a daemon that dials once more changes no fault of any seed.

use std::collections::BTreeMap;
use std::ops::Range;

use overlay_protocol::backoff::Jitter;

pub(super) struct Random {
    seed: u64,
    generator: Jitter,
    streams: BTreeMap<&'static str, Random>,
}

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, generator: Jitter::new(seed), streams: BTreeMap::new() }
    }

    /// The generator for one purpose. Its numbers depend only on the seed and on this name, so a new name adds a stream
    /// and changes no other.
    pub(super) fn stream(&mut self, purpose: &'static str) -> &mut Self {
        self.streams.entry(purpose).or_insert_with(|| Self::new(derive_seed(self.seed, purpose)))
    }

    /// The generator itself, for the product's code.
    pub(super) fn jitter(&mut self) -> &mut Jitter {
        &mut self.generator
    }

    pub(super) fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.generator.below(range.end - range.start)
    }

    pub(super) fn index(&mut self, len: usize) -> usize {
        self.generator.below(len as u64) as usize
    }

    pub(super) fn one_in(&mut self, cases: u64) -> bool {
        self.generator.below(cases) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.index(from.len())]
    }

    pub(super) fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            let other = self.index(last + 1);
            items.swap(last, other);
        }
    }
}

fn derive_seed(seed: u64, purpose: &str) -> u64 {
    let key = blake3::derive_key(purpose, &seed.to_le_bytes());
    u64::from_le_bytes(*key.first_chunk().unwrap())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draw(random: &mut Random) -> u64 {
        random.within(0..u64::MAX)
    }

    #[test]
    fn a_draw_changes_only_its_own_stream() {
        let mut quiet = Random::new(1);
        let mut busy = Random::new(1);
        draw(busy.stream("backoffs"));
        assert_eq!(draw(&mut busy), draw(&mut quiet));
        draw(&mut busy);
        assert_eq!(draw(busy.stream("latencies")), draw(quiet.stream("latencies")));
        assert_ne!(draw(busy.stream("backoffs")), draw(quiet.stream("backoffs")));
    }

    #[test]
    fn a_stream_depends_on_the_seed_and_on_its_name() {
        let first_draw = |seed, purpose| draw(Random::new(seed).stream(purpose));
        assert_ne!(first_draw(1, "backoffs"), first_draw(2, "backoffs"));
        assert_ne!(first_draw(1, "backoffs"), first_draw(1, "latencies"));
    }
}
