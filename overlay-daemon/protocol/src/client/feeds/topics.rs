//! Sets of topics and prefixes of any size.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::control::{MAX_CONTROL_BYTES, MAX_TOPICS};
use crate::identity::{Topic, TopicFilter};

/// So many filters of this length fit into a START, even if JSON escapes each byte.
const SHORT_BYTES: usize = MAX_CONTROL_BYTES / MAX_TOPICS / 2 - 8;

/// Topics and prefixes, of which none covers another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topics {
    exact: BTreeSet<TopicFilter>,
    /// By their text before the `*`.
    prefixes: BTreeMap<String, TopicFilter>,
}

impl FromIterator<TopicFilter> for Topics {
    fn from_iter<I: IntoIterator<Item = TopicFilter>>(filters: I) -> Self {
        let mut filters: Vec<TopicFilter> = filters.into_iter().collect();
        // A filter comes before those that it covers.
        filters.sort_by_key(|filter| filter.prefix().map_or(usize::MAX, str::len));
        let mut topics = Self::default();
        for filter in filters {
            if topics.has_prefix_of(stem(&filter)) {
                continue;
            }
            if let Some(prefix) = filter.prefix() {
                topics.prefixes.insert(prefix.to_owned(), filter);
            } else {
                topics.exact.insert(filter);
            }
        }
        topics
    }
}

impl Topics {
    /// Its topics and prefixes.
    pub fn iter(&self) -> impl Iterator<Item = &TopicFilter> {
        self.exact.iter().chain(self.prefixes.values())
    }

    /// The number of its topics and prefixes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.exact.len() + self.prefixes.len()
    }

    /// Whether it has none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The topic, if there is only one.
    pub(super) fn only(&self) -> Option<Topic> {
        if self.len() == 1 { self.exact.first()?.topic() } else { None }
    }

    pub(super) fn contains(&self, topic: &Topic) -> bool {
        self.exact.contains(topic.as_str()) || self.has_prefix_of(topic.as_str())
    }

    /// A filter of `other` that asks for more than these do.
    #[must_use]
    pub fn first_uncovered<'a>(&self, other: &'a Self) -> Option<&'a TopicFilter> {
        other.iter().find(|filter| !self.exact.contains(*filter) && !self.has_prefix_of(stem(filter)))
    }

    pub(super) fn covers(&self, other: &Self) -> bool {
        self.first_uncovered(other).is_none()
    }

    /// Whether one subscription to the mesh can name them all.
    #[must_use]
    pub fn fit_a_subscription(&self) -> bool {
        self.len() <= MAX_TOPICS
            && self.iter().map(|filter| filter.as_str().len()).sum::<usize>() <= MAX_TOPICS * SHORT_BYTES
    }

    /// Replaces the filters within each one of `allowed` by their longest common prefix.
    pub(super) fn widen(&self, allowed: &Self) -> Self {
        let widen = |limit: &TopicFilter| {
            let within: Vec<&TopicFilter> = self.iter().filter(|filter| limit.covers(filter)).collect();
            let common = within.iter().map(|filter| stem(filter)).reduce(common_prefix)?;
            if common.len() >= SHORT_BYTES {
                return Some(limit.clone());
            }
            let filter = if let [only] = within[..] { Some(only.clone()) } else { format!("{common}*").parse().ok() };
            Some(filter.unwrap_or_else(|| limit.clone()))
        };
        allowed.iter().filter_map(widen).collect()
    }

    /// No prefix covers another, so only the last one before `text` can be one of it.
    fn has_prefix_of(&self, text: &str) -> bool {
        let last = self.prefixes.range::<str, _>((Bound::Unbounded, Bound::Included(text))).next_back();
        last.is_some_and(|(prefix, _)| text.starts_with(prefix))
    }
}

/// A filter without its `*`.
fn stem(filter: &TopicFilter) -> &str {
    filter.prefix().unwrap_or(filter.as_str())
}

fn common_prefix<'a>(a: &'a str, b: &'a str) -> &'a str {
    let length: usize = a.chars().zip(b.chars()).take_while(|(a, b)| a == b).map(|(c, _)| c.len_utf8()).sum();
    &a[..length]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(text: &str) -> Topics {
        text.split(' ').map(|filter| filter.parse().unwrap()).collect()
    }

    #[test]
    fn a_prefix_covers_what_begins_with_it() {
        let set = topics("a.b* a.c a* a!* news");
        assert_eq!(set, topics("a* news"));
        for (other, want) in [("a", true), ("a.z*", true), ("news", true), ("news*", false), ("b", false), ("*", false)]
        {
            assert_eq!(set.covers(&topics(other)), want, "{other}");
        }
    }

    #[test]
    fn widening_stays_within_the_token() {
        for (wanted, allowed, want) in
            [("user.1 user.2*", "*", "user.*"), ("é è", "*", "*"), ("a.1 a.12 b.1 c", "a.* b.* c d", "a.1* b.1 c")]
        {
            assert_eq!(topics(wanted).widen(&topics(allowed)), topics(want));
        }
    }
}
