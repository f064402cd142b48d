//! Reports: the values in which the followers of files say what they have applied.
//!
//! They are ordinary values under one prefix. Every pod may write some, so they are small and have room of their own. The
//! daemon never reads their content.

use super::entry::{Entry, Kind};
use crate::grant::REPORT_PREFIX;
use crate::status::{Rejection, Status};

/// The most bytes of a report's content.
const MAX_REPORT_BYTES: usize = 2_048;

const TOO_LARGE: Rejection = Rejection::new(
    Status::BadRequest,
    "keys under .overlay/reports/ are for the reports of followers, which have at most 2 KiB: choose another key",
);
pub(super) const ONE_AT_A_TIME: Rejection =
    Rejection::new(Status::Forbidden, "the token only allows to report, with one key in a request");

/// Whether an entry is a report, or the tombstone of one.
pub(super) fn is_report(entry: &Entry) -> bool {
    entry.key_bytes().starts_with(REPORT_PREFIX.as_bytes()) && !entry.is_mark()
}

/// Refuses a report that is large or an object.
pub(super) fn check_size(draft: &Entry) -> Result<(), Rejection> {
    let is_large = draft.kind() == Kind::Object || draft.content().len() > MAX_REPORT_BYTES;
    if is_report(draft) && is_large { Err(TOO_LARGE) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::super::capacity::{Growth, Usage};
    use super::super::entry::{NEVER, Stamp, Version};
    use super::super::table::{Merged, Rules, Table};
    use super::*;
    use crate::config::ValueLimits;

    fn entry(key: &str, bytes: usize) -> Entry {
        let stamp = Stamp { version: Version { clock: Version::clock_at(1), tag: 1 }, at_ms: NEVER };
        Entry::new(Kind::Bytes, key, "", &vec![0; bytes], None).unwrap().stamped(stamp)
    }

    #[test]
    fn a_flood_of_reports_from_peers_is_bounded_and_leaves_all_room_to_other_values() {
        let limits =
            ValueLimits { memory_bytes: 40_000, max_keys: 2, max_ttl_ms: NEVER, tombstone_ms: 1, sources: Vec::new() };
        let rules = Rules { limits: &limits, others: Usage::default(), now_ms: 2 };
        let mut table = Table::new();
        for number in 0..100 {
            assert_eq!(table.merge(entry(&format!("{REPORT_PREFIX}{number}"), 1_000), rules), Merged::Done);
        }
        assert!((18_000..=20_000).contains(&table.usage().report_bytes), "{:?}", table.usage());
        assert_eq!(table.counts().without_source, 0);

        let lack = |entry: Entry| {
            let mut growth = Growth::default();
            growth.count(&entry, None);
            growth.lack(table.usage(), &limits)
        };
        assert!(lack(entry("flags/a", 39_000)).is_zero());
        assert!(lack(entry(&format!("{REPORT_PREFIX}new"), 1)).report_bytes > 0);
    }
}
