//! A map from keys and prefixes. A client may watch thousands of them, so none is found by trying them all.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::identity::TopicFilter;

/// The text of a prefix without its `*`, or that of a key.
pub(super) fn stem(filter: &TopicFilter) -> &str {
    filter.prefix().unwrap_or(filter.as_str())
}

/// The values of those `stems` that `text` begins with, the longest first.
pub(super) fn beginnings<'a, V>(stems: &'a BTreeMap<Box<[u8]>, V>, text: &[u8]) -> impl Iterator<Item = &'a V> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        loop {
            let text = rest?;
            let (candidate, value) = stems.range::<[u8], _>((Bound::Unbounded, Bound::Included(text))).next_back()?;
            let common = candidate.iter().zip(text).take_while(|(one, other)| one == other).count();
            if common == candidate.len() {
                rest = common.checked_sub(1).map(|shorter| &text[..shorter]);
                return Some(value);
            }
            rest = Some(&text[..common]);
        }
    })
}

/// These filters in their order, without those that another one covers.
pub(super) fn distinct<'a>(filters: impl IntoIterator<Item = &'a TopicFilter>) -> Vec<TopicFilter> {
    let mut all = FilterMap::default();
    for filter in filters {
        all.insert(filter.clone(), ());
    }
    all.filters().filter(|filter| all.covering(filter).count() == 1).cloned().collect()
}

/// Its owner bounds it.
#[derive(Debug)]
pub(super) struct FilterMap<V> {
    by_filter: BTreeMap<TopicFilter, V>,
    /// The prefixes among them, by their stems.
    prefixes: BTreeMap<Box<[u8]>, TopicFilter>,
}

impl<V> Default for FilterMap<V> {
    fn default() -> Self {
        Self { by_filter: BTreeMap::new(), prefixes: BTreeMap::new() }
    }
}

impl<V> FilterMap<V> {
    pub(super) fn len(&self) -> usize {
        self.by_filter.len()
    }

    pub(super) fn has_prefixes(&self) -> bool {
        !self.prefixes.is_empty()
    }

    pub(super) fn get(&self, filter: &TopicFilter) -> Option<&V> {
        self.by_filter.get(filter)
    }

    pub(super) fn get_mut(&mut self, filter: &TopicFilter) -> Option<&mut V> {
        self.by_filter.get_mut(filter)
    }

    pub(super) fn insert(&mut self, filter: TopicFilter, value: V) -> Option<V> {
        if let Some(stem) = filter.prefix() {
            self.prefixes.insert(stem.as_bytes().into(), filter.clone());
        }
        self.by_filter.insert(filter, value)
    }

    pub(super) fn remove(&mut self, filter: &TopicFilter) -> Option<V> {
        if let Some(stem) = filter.prefix() {
            self.prefixes.remove(stem.as_bytes());
        }
        self.by_filter.remove(filter)
    }

    pub(super) fn filters(&self) -> impl Iterator<Item = &TopicFilter> {
        self.by_filter.keys()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&TopicFilter, &V)> {
        self.by_filter.iter()
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.by_filter.values_mut()
    }

    fn prefixes_of(&self, text: &str) -> impl Iterator<Item = (&TopicFilter, &V)> {
        beginnings(&self.prefixes, text.as_bytes()).filter_map(|prefix| self.by_filter.get_key_value(prefix))
    }

    /// The filters that ask for a key, the narrowest first.
    pub(super) fn matching(&self, key: &str) -> impl Iterator<Item = (&TopicFilter, &V)> {
        self.by_filter.get_key_value(key).into_iter().chain(self.prefixes_of(key))
    }

    /// Whether any filter asks for a key.
    pub(super) fn matches(&self, key: &str) -> bool {
        beginnings(&self.prefixes, key.as_bytes()).next().is_some() || self.by_filter.contains_key(key)
    }

    /// The filters that ask for all that `filter` does, the narrowest first.
    pub(super) fn covering(&self, filter: &TopicFilter) -> impl Iterator<Item = (&TopicFilter, &V)> {
        let same_key = self.by_filter.get_key_value(filter).filter(|_| filter.prefix().is_none());
        same_key.into_iter().chain(self.prefixes_of(stem(filter)))
    }

    /// The filters whose text begins with `stem`.
    pub(super) fn within(&self, stem: &str) -> impl Iterator<Item = &TopicFilter> {
        let from_stem = self.by_filter.range::<str, _>((Bound::Included(stem), Bound::Unbounded));
        from_stem.map(|(filter, _)| filter).take_while(move |filter| filter.as_str().starts_with(stem))
    }

    /// Whether any filter shares a key with `prefix`.
    pub(super) fn overlaps(&self, prefix: &TopicFilter) -> bool {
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
