//! Finds the first value that will be absent although its writer has not asked for that.
//!
//! With amnesia, a value without a `ttl` ends after 30 days. Its users must hear of that in time, unless somebody writes
//! it again: a source refills its prefix, followers renew their reports, and the operator renews its targets.

use std::collections::BTreeMap;

use overlay_protocol::config::ValueLimits;
use overlay_protocol::grant::is_target;
use overlay_protocol::values::model::entry::{Entry, NEVER};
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

    /// `limits` must have the same sources as when the entry was added.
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
    let ends_by_default = entry.has_default_lifetime() && ends_ms != NEVER;
    if !ends_by_default || entry.is_mark() {
        return None;
    }
    let is_written_again = has_source(entry, limits) || is_report(entry) || is_target(entry.key_bytes());
    (!is_written_again).then_some(ends_ms - ends_ms % HOUR_MS)
}

#[cfg(test)]
mod tests {
    use overlay_protocol::config::Values;
    use overlay_protocol::values::model::entry::{Kind, Stamp, Version};

    use super::super::capacity::Usage;
    use super::super::table::{TableContext, ValueTable};
    use super::*;

    const LIFETIME_MS: u64 = Values::AMNESIA_MS;

    fn limits(source: &str) -> ValueLimits {
        let sources = vec![source.parse().unwrap()];
        ValueLimits { memory_bytes: 1 << 20, max_keys: 99, max_ttl_ms: LIFETIME_MS, tombstone_ms: 1, sources }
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
            ("sourced/a", 0, LIFETIME_MS, None),
            ("sourced/*", 0, LIFETIME_MS, None),
            (".overlay/targets/a", 0, LIFETIME_MS, None),
            (".overlay/reports/a/b/c", 0, LIFETIME_MS, None),
        ] {
            let mut table = ValueTable::new();
            table.insert(written(Kind::Bytes, key, 5, ttl_ms, max_ttl_ms), context(&limits, 5));
            assert_eq!(table.default_expiry_ms(), expected, "{key} {ttl_ms} {max_ttl_ms}");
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
