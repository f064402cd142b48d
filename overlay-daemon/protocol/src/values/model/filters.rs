//! Finds the filters that ask for a key. A client may watch thousands of them, so they are searched in a sorted map
//! instead of being tried one by one.
//!
//! The type is `TopicFilter`, which subscriptions use too. A filter *covers* another if it asks for all keys of the
//! other: `a/*` covers `a/b`, `a/b*` and itself.
//!
//! There are two searches. Wider filters have stems with which a text begins, and `longest_prefix` finds them. Narrower
//! filters begin with a given stem, so they are one range of the sorted map.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::identity::TopicFilter;

/// The *stem* of a filter: its text without the `*`.
pub(crate) fn stem(filter: &TopicFilter) -> &str {
    filter.prefix().unwrap_or(filter.as_str())
}

/// Whether two filters have a key in common. Prefixes are either nested or disjoint, so one then covers the other.
pub fn overlap(one: &TopicFilter, other: &TopicFilter) -> bool {
    one.covers(other) || other.covers(one)
}

/// The values of all stems that `text` begins with, the longest stem first.
///
/// For `a/bc`, these may be the values of `a/b`, `a/` and the empty stem. The stems are bytes, because the search cuts
/// them at any byte.
pub fn prefixes_of_text<'a, V>(stems: &'a BTreeMap<Box<[u8]>, V>, text: &[u8]) -> impl Iterator<Item = &'a V> {
    let longest = longest_prefix(stems, text);
    // Every further match is a shorter prefix of the previous one. The empty stem ends the search.
    let all = std::iter::successors(longest, |(stem, _)| {
        let (_last_byte, shorter) = stem.split_last()?;
        longest_prefix(stems, shorter)
    });
    all.map(|(_, value)| value)
}

/// The longest stem that `text` begins with, and its value.
///
/// The search tries the last stem that sorts before the text. For `a/bb` that may be `a/ba`, which is no prefix of it.
/// Any real prefix is then also one of their common part `a/b`, so the search goes on with that.
fn longest_prefix<'a, V>(stems: &'a BTreeMap<Box<[u8]>, V>, mut text: &[u8]) -> Option<(&'a [u8], &'a V)> {
    loop {
        let (preceding, value) = stems.range::<[u8], _>((Bound::Unbounded, Bound::Included(text))).next_back()?;
        let common = preceding.iter().zip(text).take_while(|(one, other)| one == other).count();
        if common == preceding.len() {
            return Some((preceding, value));
        }
        text = &text[..common];
    }
}

/// These filters, sorted, without those that another one covers.
pub(crate) fn distinct<'a>(filters: impl IntoIterator<Item = &'a TopicFilter>) -> Vec<TopicFilter> {
    let all = FilterMap::from_iter(filters);
    // The map has removed duplicates, and each filter covers itself.
    let is_covered_only_by_itself = |filter: &&TopicFilter| all.covering(filter).count() == 1;
    all.filters().filter(is_covered_only_by_itself).cloned().collect()
}

/// A map whose keys are filters. It has no size limit of its own, so its owner must enforce one.
#[derive(Debug)]
pub struct FilterMap<V> {
    by_filter: BTreeMap<TopicFilter, V>,
    /// An index of the prefixes among them, by their stems. `longest_prefix` needs the order without the `*`.
    prefixes: BTreeMap<Box<[u8]>, TopicFilter>,
}

impl<V> Default for FilterMap<V> {
    fn default() -> Self {
        Self { by_filter: BTreeMap::new(), prefixes: BTreeMap::new() }
    }
}

impl<'a> FromIterator<&'a TopicFilter> for FilterMap<()> {
    fn from_iter<T: IntoIterator<Item = &'a TopicFilter>>(filters: T) -> Self {
        let mut map = Self::default();
        for filter in filters {
            map.insert(filter.clone(), ());
        }
        map
    }
}

impl<V> FilterMap<V> {
    /// The number of filters.
    pub fn len(&self) -> usize {
        self.by_filter.len()
    }

    /// Whether it has no filter.
    pub fn is_empty(&self) -> bool {
        self.by_filter.is_empty()
    }

    /// Whether any filter ends with `*`. If none does, a caller can look up each key instead of scanning the store.
    pub(crate) fn has_prefixes(&self) -> bool {
        !self.prefixes.is_empty()
    }

    /// Whether exactly this filter is in the map. As with `get`, a filter that only covers it does not count.
    pub fn contains(&self, filter: &TopicFilter) -> bool {
        self.by_filter.contains_key(filter)
    }

    pub(crate) fn get(&self, filter: &TopicFilter) -> Option<&V> {
        self.by_filter.get(filter)
    }

    /// The value of exactly this filter.
    pub fn get_mut(&mut self, filter: &TopicFilter) -> Option<&mut V> {
        self.by_filter.get_mut(filter)
    }

    /// Sets the value of a filter, and returns the previous one.
    pub fn insert(&mut self, filter: TopicFilter, value: V) -> Option<V> {
        if let Some(stem) = filter.prefix() {
            self.prefixes.insert(stem.as_bytes().into(), filter.clone());
        }
        self.by_filter.insert(filter, value)
    }

    /// Removes a filter, and returns its value.
    pub fn remove(&mut self, filter: &TopicFilter) -> Option<V> {
        if let Some(stem) = filter.prefix() {
            self.prefixes.remove(stem.as_bytes());
        }
        self.by_filter.remove(filter)
    }

    /// All filters in the map.
    pub fn filters(&self) -> impl Iterator<Item = &TopicFilter> {
        self.by_filter.keys()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&TopicFilter, &V)> {
        self.by_filter.iter()
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.by_filter.values_mut()
    }

    /// The prefix filters whose stem `text` begins with, the narrowest first.
    fn prefixes_of(&self, text: &str) -> impl Iterator<Item = (&TopicFilter, &V)> {
        prefixes_of_text(&self.prefixes, text.as_bytes()).filter_map(|prefix| self.by_filter.get_key_value(prefix))
    }

    /// The filters that ask for a key, the narrowest first.
    pub fn matching(&self, key: &str) -> impl Iterator<Item = (&TopicFilter, &V)> {
        self.by_filter.get_key_value(key).into_iter().chain(self.prefixes_of(key))
    }

    pub(crate) fn matches(&self, key: &str) -> bool {
        longest_prefix(&self.prefixes, key.as_bytes()).is_some() || self.by_filter.contains_key(key)
    }

    /// The filters that ask for every key of `filter`, the narrowest first.
    pub(crate) fn covering(&self, filter: &TopicFilter) -> impl Iterator<Item = (&TopicFilter, &V)> {
        // A prefix is found among the prefixes of its own stem, so looking it up here would yield it twice.
        let same_key = if filter.prefix().is_none() { self.by_filter.get_key_value(filter) } else { None };
        same_key.into_iter().chain(self.prefixes_of(stem(filter)))
    }

    /// The filters whose text begins with `stem`. For `a/`, these are the ones that `a/*` covers.
    pub(crate) fn within(&self, stem: &str) -> impl Iterator<Item = &TopicFilter> {
        let from_stem = self.by_filter.range::<str, _>((Bound::Included(stem), Bound::Unbounded));
        from_stem.map(|(filter, _)| filter).take_while(move |filter| filter.as_str().starts_with(stem))
    }

    /// Whether any filter shares a key with `prefix`, because it is wider or narrower.
    ///
    /// `prefix` must end with `*`. For the single key `a`, the filter `ab` would count too.
    pub fn overlaps(&self, prefix: &TopicFilter) -> bool {
        self.covering(prefix).next().is_some() || self.within(stem(prefix)).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn filter() -> impl Strategy<Value = TopicFilter> {
        "[!ab]{1,3}|[!ab]{0,3}\\*".prop_map(|text| text.parse().unwrap())
    }

    proptest! {
        #[test]
        fn it_finds_what_trying_each_filter_finds(filters in prop::collection::btree_set(filter(), 0..8), asked in filter()) {
            let mut map = FilterMap::default();
            for filter in &filters {
                map.insert(filter.clone(), ());
            }
            let mut found: Vec<_> = map.covering(&asked).map(|(filter, ())| filter).collect();
            found.sort();
            prop_assert_eq!(&found, &Vec::from_iter(filters.iter().filter(|filter| filter.covers(&asked))));
            if asked.prefix().is_some() {
                let overlaps = filters.iter().any(|filter| filter.covers(&asked) || asked.covers(filter));
                prop_assert_eq!(map.overlaps(&asked), overlaps);
            } else {
                prop_assert_eq!(map.matches(asked.as_str()), !found.is_empty());
            }
        }
    }
}
