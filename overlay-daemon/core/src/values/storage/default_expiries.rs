//! Values that end although nobody has asked for that.
//!
//! With amnesia, a value without a `ttl` ends after 30 days. Its content must go (I-8), but "absent" would be a wrong
//! answer, so the key becomes unknown for another 30 days. Its users must hear of that in time.
//!
//! Neither applies if somebody writes the value again: a source refills its prefix, followers renew their reports, and
//! the operator renews its targets.

use std::collections::BTreeMap;

use overlay_protocol::config::ValueLimits;
use overlay_protocol::grant::is_target;
use overlay_protocol::values::model::entry::{Entry, Stamp, Version};
use overlay_protocol::values::model::marks::has_source;
use overlay_protocol::values::model::reports::is_report;

const HOUR_MS: u64 = 3_600_000;

/// Counts such values by the hour in which they end. So 30 days take 721 counts, however many values there are.
#[derive(Debug, Default)]
pub(crate) struct DefaultExpiries {
    counts: BTreeMap<u64, u64>,
}

impl DefaultExpiries {
    pub(crate) fn add(&mut self, entry: &Entry, limits: &ValueLimits) {
        if let Some(hour_ms) = last_hour_ms(entry, limits) {
            *self.counts.entry(hour_ms).or_default() += 1;
        }
    }

    /// `limits` must be the same as when the entry was added.
    pub(crate) fn remove(&mut self, entry: &Entry, limits: &ValueLimits) {
        let Some(hour_ms) = last_hour_ms(entry, limits) else { return };
        match self.counts.get_mut(&hour_ms) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.counts.remove(&hour_ms)),
        }
    }

    /// The Unix time at which the first of those hours begins.
    pub(crate) fn first_ms(&self) -> Option<u64> {
        self.counts.keys().next().copied()
    }
}

/// The beginning of the hour in which the entry ends. None unless it is a value that counts.
fn last_hour_ms(entry: &Entry, limits: &ValueLimits) -> Option<u64> {
    let ends_ms = entry.stamp().at_ms;
    unknown_until_ms(entry, limits).map(|_| ends_ms - ends_ms % HOUR_MS)
}

/// Until when the key is unknown once this value has ended. None unless it is a value that only amnesia ends.
pub(super) fn unknown_until_ms(entry: &Entry, limits: &ValueLimits) -> Option<u64> {
    let imposed_ttl_ms = limits.imposed_ttl_ms?;
    if !entry.may_have_imposed_lifetime(imposed_ttl_ms) || entry.is_mark() {
        return None;
    }
    let is_written_again = has_source(entry, limits) || is_report(entry) || is_target(entry.key_bytes());
    (!is_written_again).then(|| entry.stamp().at_ms.saturating_add(imposed_ttl_ms))
}

/// The tombstone that makes the key unknown. None unless the entry is a value that only amnesia ends.
///
/// Its tag is raised, so that it wins over the plain tombstone which a daemon of 0.12, or one with other settings, makes
/// of the same value.
pub(super) fn lost_tombstone(entry: &Entry, limits: &ValueLimits) -> Option<Entry> {
    let until_ms = unknown_until_ms(entry, limits)?;
    let Stamp { version, at_ms } = entry.stamp();
    let version = Version { tag: version.tag.saturating_add(1), ..version };
    Some(entry.stamped(Stamp { version, at_ms }).lost(at_ms, until_ms))
}

#[cfg(test)]
mod tests {
    use overlay_protocol::config::Values;
    use overlay_protocol::values::model::entry::{Kind, NEVER};

    use super::super::capacity::Usage;
    use super::super::table::{Merged, TableContext, ValueTable};
    use super::*;

    const LIFETIME_MS: u64 = Values::AMNESIA_MS;

    fn limits(source: &str) -> ValueLimits {
        let sources = vec![source.parse().unwrap()];
        ValueLimits {
            memory_bytes: 1 << 20,
            max_keys: 99,
            max_ttl_ms: LIFETIME_MS,
            imposed_ttl_ms: Some(LIFETIME_MS),
            tombstone_ms: 1,
            sources,
        }
    }

    fn context(limits: &ValueLimits, now_ms: u64) -> TableContext<'_> {
        TableContext { limits, others: Usage::default(), now_ms }
    }

    /// A `ttl_ms` of 0 is none.
    fn written(kind: Kind, key: &str, at_ms: u64, ttl_ms: u64, max_ttl_ms: u64) -> Entry {
        let stamp = Stamp { version: Version::default(), at_ms: ttl_ms };
        let draft = Entry::new(kind, key, "", &[], None).unwrap().stamped(stamp);
        draft.written(Version { clock: Version::clock_at(at_ms), tag: 1 }, at_ms, max_ttl_ms)
    }

    #[test]
    fn only_a_value_that_nobody_ends_or_renews_counts() {
        let limits = limits("sourced/*");
        for (key, ttl_ms, max_ttl_ms, expected) in [
            ("revoked/a", 0, LIFETIME_MS, Some(LIFETIME_MS)),
            ("revoked/a", LIFETIME_MS, LIFETIME_MS, None),
            ("revoked/a", 0, NEVER, None),
            ("revoked/a", 0, HOUR_MS, None),
            ("sourced/a", 0, LIFETIME_MS, None),
            ("sourced/*", 0, LIFETIME_MS, None),
            (".overlay/targets/a", 0, LIFETIME_MS, None),
            (".overlay/reports/a/b/c", 0, LIFETIME_MS, None),
        ] {
            let mut table = ValueTable::new();
            table.insert(written(Kind::Bytes, key, 5, ttl_ms, max_ttl_ms), context(&limits, 5));
            assert_eq!(table.default_expiry_ms(), expected, "{key} {ttl_ms} {max_ttl_ms}");
            table.expire(context(&limits, LIFETIME_MS + 5));
            assert_eq!(table.lost().len(), expected.iter().len(), "{key} {ttl_ms} {max_ttl_ms}");
        }
    }

    #[test]
    fn the_key_is_unknown_however_the_end_arrives_and_takes_room_that_no_purge_frees() {
        let limits = limits("other/*");
        let value = written(Kind::Bytes, "a", 5, 0, LIFETIME_MS);
        let ends_ms = value.stamp().at_ms;
        let plain = value.ended(Kind::Expired, ends_ms);
        for (arrivals, now_ms) in [([&value, &plain], ends_ms - 1), ([&plain, &value], ends_ms)] {
            let mut table = ValueTable::new();
            assert_eq!(table.merge(arrivals[0].clone(), context(&limits, now_ms)), Merged::Done);
            assert_eq!(table.merge(arrivals[1].clone(), context(&limits, now_ms)), Merged::CreatedTombstone);
            assert_eq!(table.store().get(b"a").unwrap().lost_until_ms(), Some(ends_ms + LIFETIME_MS));
            assert_eq!(table.tombstone_usage(), Usage::default());
        }
    }

    #[test]
    fn a_large_value_whose_object_is_lost_is_unknown_beyond_an_end_that_nobody_has_chosen() {
        let limits = limits("other/*");
        for (ttl_ms, until_ms) in [(None, 2 * LIFETIME_MS), (Some(LIFETIME_MS), LIFETIME_MS)] {
            let draft = Entry::new(Kind::Object, "a", "", &[0; 40], ttl_ms).unwrap();
            let large = draft.written(Version::default(), 0, LIFETIME_MS);
            let mut table = ValueTable::new();
            table.insert(large.clone(), context(&limits, 0));
            table.forget_content(&large, context(&limits, 1));
            assert_eq!(table.store().get(b"a").unwrap().lost_until_ms(), Some(until_ms));
        }
    }

    #[test]
    fn the_first_end_follows_writes_deletions_sources_and_expiry() {
        let without = limits("other/*");
        let mut table = ValueTable::new();
        let mut write = |kind, key, at_ms| {
            table.insert(written(kind, key, at_ms, 0, LIFETIME_MS), context(&without, at_ms));
            table.default_expiry_ms().map(|ends_ms| (ends_ms - LIFETIME_MS) / HOUR_MS)
        };
        write(Kind::Bytes, "a/1", 1);
        write(Kind::Bytes, "a/2", 2);
        assert_eq!(write(Kind::Bytes, "a/1", HOUR_MS), Some(0), "a/2 still ends in the first hour");
        assert_eq!(write(Kind::Deleted, "a/2", 2 * HOUR_MS), Some(1));

        table.handle_limits(&limits("a/*"));
        assert_eq!(table.default_expiry_ms(), None);
        table.handle_limits(&without);
        assert_eq!(table.default_expiry_ms(), Some(LIFETIME_MS + HOUR_MS));
        table.expire(context(&without, LIFETIME_MS + HOUR_MS));
        assert_eq!(table.default_expiry_ms(), None);
    }
}
