//! An index from topics to their subscribers.
//!
//! A filter is an exact topic, or a prefix followed by `*`. Testing every filter for every message would be too slow,
//! so the table tracks which prefix lengths are in use. For example, with the filters `new*` and `news.*`, the lengths
//! are 3 and 5. The topic `news.a` then takes three lookups, `news.a`, `new*` and `news.*`, however many subscriptions
//! there are.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::identity::{TenantId, Topic, TopicFilter};

use crate::daemon::model::events::SessionId;

/// Identifies a subscription by its session and its `corr_id`.
pub(in crate::daemon) type Subscriber = (SessionId, u64);

#[derive(Debug, Default)]
struct TenantTopics {
    /// The subscribers of each filter. They are a set, so that removing a session's many streams needs no linear
    /// search.
    subscribers: BTreeMap<TopicFilter, BTreeSet<Subscriber>>,
    /// For each prefix length in use, the number of filters with that length.
    prefix_lengths: BTreeMap<usize, usize>,
}

#[derive(Debug, Default)]
pub(in crate::daemon) struct TopicTable(BTreeMap<TenantId, TenantTopics>);

impl TopicTable {
    pub(in crate::daemon) fn add(&mut self, tenant: TenantId, topics: &[TopicFilter], subscriber: Subscriber) {
        let tenant = self.0.entry(tenant).or_default();
        for filter in topics {
            let subscribers = tenant.subscribers.entry(filter.clone()).or_default();
            // `prefix_lengths` counts filters, so only a filter's first subscriber counts. An exact topic has no
            // prefix.
            if subscribers.is_empty()
                && let Some(prefix) = filter.prefix()
            {
                *tenant.prefix_lengths.entry(prefix.len()).or_default() += 1;
            }
            subscribers.insert(subscriber);
        }
    }

    /// Removes a subscription. `topics` must be the filters with which it was added.
    pub(in crate::daemon) fn remove(&mut self, tenant: TenantId, topics: &[TopicFilter], subscriber: Subscriber) {
        let Some(of_tenant) = self.0.get_mut(&tenant) else { return };
        for filter in topics {
            let Some(subscribers) = of_tenant.subscribers.get_mut(filter) else { continue };
            subscribers.remove(&subscriber);
            if !subscribers.is_empty() {
                continue;
            }
            of_tenant.subscribers.remove(filter);
            if let Some(len) = filter.prefix().map(str::len)
                && let Some(count) = of_tenant.prefix_lengths.get_mut(&len)
            {
                *count -= 1;
                if *count == 0 {
                    of_tenant.prefix_lengths.remove(&len);
                }
            }
        }
        if of_tenant.subscribers.is_empty() {
            self.0.remove(&tenant);
        }
    }

    /// The subscribers of a topic. A subscriber appears once for each of its filters that matches.
    /// That is harmless, since a subscription's cursor ignores an entry that it was offered before.
    pub(super) fn subscribers(&self, tenant: TenantId, topic: &Topic) -> impl Iterator<Item = Subscriber> {
        let of_tenant = self.0.get(&tenant);
        let exact = of_tenant.and_then(|of_tenant| of_tenant.subscribers.get(topic.as_str()));
        let by_prefix = of_tenant.into_iter().flat_map(|of_tenant| {
            let lengths = of_tenant.prefix_lengths.range(..=topic.as_str().len()).map(|(len, _)| *len);
            let prefixes = lengths.filter_map(|len| topic.as_str().get(..len));
            prefixes.filter_map(|prefix| of_tenant.subscribers.get(format!("{prefix}*").as_str()))
        });
        exact.into_iter().chain(by_prefix).flatten().copied()
    }

    /// Every subscriber of a tenant, once for each of its filters. A notice of lost messages that names no topic goes
    /// to all of them.
    pub(in crate::daemon) fn all(&self, tenant: TenantId) -> impl Iterator<Item = Subscriber> {
        self.0.get(&tenant).into_iter().flat_map(|of_tenant| of_tenant.subscribers.values()).flatten().copied()
    }

    /// Removes all subscribers when the graceful shutdown begins, so that they are offered no new messages.
    pub(in crate::daemon) fn clear(&mut self) {
        self.0.clear();
    }

    #[cfg(test)]
    pub(in crate::daemon) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_finds_its_subscribers_and_nothing_is_left_of_them() {
        let filters: Vec<TopicFilter> =
            ["news", "news.*", "new*", "*", "other*", "é*"].iter().map(|filter| filter.parse().unwrap()).collect();
        let mut table = TopicTable::default();
        for (n, filter) in (0..).zip(&filters) {
            table.add(TenantId(0), std::slice::from_ref(filter), (SessionId(n), 1));
        }
        let found = |topic: &str| -> BTreeSet<u64> {
            table.subscribers(TenantId(0), &topic.parse().unwrap()).map(|(session, _)| session.0).collect()
        };
        assert_eq!(found("news"), [0, 2, 3].into());
        assert_eq!(found("news.a"), [1, 2, 3].into());
        // A prefix that would end inside a character.
        assert_eq!(found("aé"), [3].into());
        assert_eq!(found("éa"), [3, 5].into());
        assert_eq!(table.subscribers(TenantId(1), &"news".parse().unwrap()).count(), 0);
        for (n, filter) in (0..).zip(&filters) {
            table.remove(TenantId(0), std::slice::from_ref(filter), (SessionId(n), 1));
        }
        assert!(table.is_empty());
    }
}
