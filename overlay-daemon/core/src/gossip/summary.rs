//! What is remembered of messages that are gone: the newest one of each topic. Whoever has come past that one has missed
//! nothing on this topic, so a busy topic causes no gap on a quiet one.

use std::collections::BTreeMap;

use crate::identity::{Topic, TopicFilter};
use crate::record::Trace;
use crate::time::Millis;

/// Bytes of a summary in a record, at most.
const MAX_BYTES: usize = 56_000;
/// What is left of a full summary: enough for 500 topics of 64 bytes.
const TRIMMED_BYTES: usize = 500 * (17 + 64);

/// A message's number, and when it was published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) number: u64,
    pub(super) at: Millis,
}

impl Mark {
    fn raise(&mut self, other: Self) {
        *self = Self { number: self.number.max(other.number), at: self.at.max(other.at) };
    }
}

/// When it is full, the oldest topics are forgotten, and count as messages that may have had any topic.
#[derive(Debug, Default)]
pub(super) struct Summary {
    any: Mark,
    topics: BTreeMap<Topic, Mark>,
    bytes: usize,
}

impl Summary {
    /// Adds a message. Without a topic, it may have had any.
    pub(super) fn add(&mut self, topic: Option<&Topic>, mark: Mark) {
        let Some(topic) = topic else { return self.any.raise(mark) };
        if let Some(known) = self.topics.get_mut(topic) {
            return known.raise(mark);
        }
        self.topics.insert(topic.clone(), mark);
        self.bytes += Trace::bytes(Some(topic));
        if self.bytes > MAX_BYTES {
            self.trim(TRIMMED_BYTES);
        }
    }

    /// Forgets the oldest topics, until the others take at most `bytes` in a record.
    pub(super) fn trim(&mut self, bytes: usize) {
        let mut topics: Vec<(Topic, Mark)> = std::mem::take(&mut self.topics).into_iter().collect();
        topics.sort_by_key(|(_, mark)| std::cmp::Reverse(mark.number));
        while self.bytes > bytes
            && let Some((topic, mark)) = topics.pop()
        {
            self.bytes -= Trace::bytes(Some(&topic));
            self.any.raise(mark);
        }
        self.topics = topics.into_iter().collect();
    }

    /// Every topic with its newest message.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Option<&Topic>, Mark)> {
        let any = (self.any.number > 0).then_some((None, self.any));
        any.into_iter().chain(self.topics.iter().map(|(topic, mark)| (Some(topic), *mark)))
    }

    /// An estimate of the memory that it takes.
    pub(super) fn memory(&self) -> u64 {
        (self.bytes + 64 * self.topics.len()) as u64
    }
}

/// Whether a subscription asks for a topic. None may be any topic.
pub(super) fn is_wanted(filters: &[TopicFilter], topic: Option<&Topic>) -> bool {
    topic.map(TopicFilter::from).is_none_or(|topic| filters.iter().any(|filter| filter.covers(&topic)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_summary_keeps_its_newest_topics() {
        let mut summary = Summary::default();
        let fit = (MAX_BYTES / (17 + 63)) as u64;
        let mut add = |number: u64| {
            summary.add(Some(&format!("{number:063}").parse().unwrap()), Mark { number, at: Millis(0) });
            summary.iter().map(|(topic, mark)| (topic.is_some(), mark.number)).collect::<Vec<_>>()
        };
        let full = (1..=fit).map(&mut add).last().unwrap();
        assert_eq!(full, (1..=fit).map(|number| (true, number)).collect::<Vec<_>>());
        let trimmed = add(fit + 1);
        assert_eq!((trimmed.len(), trimmed[0]), (1 + 506, (false, fit + 1 - 506)));
        summary.trim(2 * (17 + 63));
        assert_eq!(summary.topics.len(), 2);
    }
}
