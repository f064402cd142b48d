//! Recognises what a reader gets twice, or misses, when it moves to another feed. Times are milliseconds since 1970.

use lru::LruCache;
use overlay_core::identity::Topic;
use overlay_core::message::PublisherId;

use super::buffer::Item;

/// Pairs of publisher and topic that are remembered, besides one for each topic. The least recent is forgotten first.
const MAX_PUBLISHERS: usize = 512;

/// How an item follows those before it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Novelty {
    New,
    Repeated,
    /// It is new, and this gap before it wasn't reported.
    After(Item),
}

#[derive(Clone, Copy, Debug)]
struct Last {
    number: u64,
    at: u64,
    /// How many gaps were delivered before it.
    gaps: u64,
}

/// The last message of each publisher and topic.
#[derive(Debug)]
pub(super) struct Delivered {
    last: LruCache<(PublisherId, Topic), Last>,
    capacity: usize,
    gaps: u64,
    /// Every item that was delivered after this time is recognised.
    pub(super) known_since: u64,
}

impl Delivered {
    pub(super) fn new(topics: usize, now: u64) -> Self {
        // A cache with a capacity would allocate all of it at once.
        Self { last: LruCache::unbounded(), capacity: MAX_PUBLISHERS + topics, gaps: 0, known_since: now }
    }

    pub(super) fn insert(&mut self, item: &Item, now: u64) -> Novelty {
        let Item::Message { publisher, topic, number, .. } = item else {
            (self.known_since, self.gaps) = (now, self.gaps + 1);
            return Novelty::New;
        };
        let key = (*publisher, topic.clone());
        let latest = Last { number: *number, at: now, gaps: self.gaps };
        let before = match self.last.get_mut(&key) {
            Some(last) if *number <= last.number => return Novelty::Repeated,
            Some(last) => Some(std::mem::replace(last, latest)),
            None => self.last.put(key, latest),
        };
        if self.last.len() > self.capacity
            && let Some((_, forgotten)) = self.last.pop_lru()
        {
            self.known_since = self.known_since.max(forgotten.at);
        }
        match before.filter(|before| before.gaps == self.gaps).map_or(0, |before| number - before.number - 1) {
            0 => Novelty::New,
            missed => {
                Novelty::After(Item::Gap { missed: missed.try_into().unwrap_or(u32::MAX), topic: Some(topic.clone()) })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_comes_once_or_is_reported_once() {
        let topic: Topic = "news".parse().unwrap();
        let message =
            |number| Item::Message { publisher: PublisherId::default(), topic: topic.clone(), number, json: "".into() };
        let gap = |missed| Item::Gap { missed, topic: Some(topic.clone()) };
        let mut delivered = Delivered::new(1, 0);
        for (item, expected) in [
            (message(5), Novelty::New),
            (message(6), Novelty::New),
            (message(5), Novelty::Repeated),
            (message(9), Novelty::After(gap(2))),
            (gap(3), Novelty::New),
            (message(13), Novelty::New),
        ] {
            assert_eq!(delivered.insert(&item, 0), expected, "{item:?}");
        }
    }
}
