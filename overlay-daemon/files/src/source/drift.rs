//! Notices that somebody else has set or deleted keys of a source. Performs no I/O.
//!
//! A source reads its watch only between its syncs, and the watch may be behind. So a value counts as another's only if
//! it differs from what the last sync wrote, and has a later version.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use overlay_client::{ObjectName, Version};
use tokio::time::Instant;

/// How long a change stands before it counts. A deletion has no version, and may be that of the source's own previous
/// sync. The delay also limits how fast two owners can overwrite each other.
const DELAY: Duration = Duration::from_secs(5);
/// So many keys are named in a message. The others are counted.
const MAX_NAMED_KEYS: usize = 5;

/// A hash of a value's content and content type. Both decide what a reader gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint(blake3::Hash);

impl Fingerprint {
    pub(super) fn new(content: ObjectName, content_type: &str) -> Self {
        Self(blake3::Hasher::new().update(&content.0).update(content_type.as_bytes()).finalize())
    }
}

/// The values of one sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Written {
    pub(super) version: Version,
    pub(super) values: BTreeMap<String, Fingerprint>,
}

/// Keys that somebody else has changed. They are no more than the keys of the mesh and of the input.
#[derive(Debug, Default)]
pub(super) struct ChangedKeys(BTreeSet<String>);

impl fmt::Display for ChangedKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named: Vec<&str> = self.0.iter().take(MAX_NAMED_KEYS).map(String::as_str).collect();
        write!(f, "somebody else has changed {}", named.join(", "))?;
        match self.0.len() - named.len() {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// Compares what the watch shows with the last sync.
#[derive(Debug, Default)]
pub(super) struct Drift {
    /// None before the first sync, and after a failed one, which may have taken effect.
    written: Option<Written>,
    changed: ChangedKeys,
    due: Option<Instant>,
}

impl Drift {
    /// When the changes of others have stood for long enough.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Returns the changes that the sync has undone.
    pub(super) fn handle_sync(&mut self, written: Written) -> Option<ChangedKeys> {
        self.written = Some(written);
        self.take_changes()
    }

    pub(super) fn handle_failed_sync(&mut self) {
        self.written = None;
        self.due = None;
    }

    pub(super) fn handle_set(&mut self, key: &str, version: Version, value: Fingerprint, now: Instant) {
        let Some(written) = &self.written else { return };
        if version > written.version && written.values.get(key) != Some(&value) {
            self.add(key, now);
        } else {
            self.remove(key);
        }
    }

    pub(super) fn handle_removed(&mut self, key: &str, now: Instant) {
        let Some(written) = &self.written else { return };
        if written.values.contains_key(key) {
            self.add(key, now);
        } else {
            self.remove(key);
        }
    }

    /// Returns the changes so far, and forgets them.
    pub(super) fn take_changes(&mut self) -> Option<ChangedKeys> {
        self.due = None;
        let changed = std::mem::take(&mut self.changed);
        (!changed.0.is_empty()).then_some(changed)
    }

    fn add(&mut self, key: &str, now: Instant) {
        self.changed.0.insert(key.to_owned());
        self.due.get_or_insert(now + DELAY);
    }

    fn remove(&mut self, key: &str) {
        self.changed.0.remove(key);
        if self.changed.0.is_empty() {
            self.due = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key with its clock, content and type, or a deleted one.
    type Change = (&'static str, Option<(u8, &'static str, &'static str)>);

    fn version(clock: u8) -> Version {
        format!("{clock:016x}{:016x}", 1).parse().unwrap()
    }

    fn value(content: &str, content_type: &str) -> Fingerprint {
        Fingerprint::new(ObjectName::of(content.as_bytes()), content_type)
    }

    fn written() -> Written {
        Written { version: version(5), values: [("a".to_owned(), value("false", "json"))].into() }
    }

    #[test]
    fn only_the_lasting_changes_of_others_count() {
        let cases: [(&[Change], Option<&str>, &str); 9] = [
            (&[("a", Some((6, "true", "json")))], Some("a"), "other content"),
            (&[("a", Some((6, "false", "bytes")))], Some("a"), "another type"),
            (&[("b", Some((6, "1", "")))], Some("b"), "a further key"),
            (&[("a", None)], Some("a"), "a deletion"),
            (&[("a", Some((6, "false", "json")))], None, "the same value"),
            (&[("a", Some((4, "old", ""))), ("b", Some((4, "old", "")))], None, "the watch is behind"),
            (&[("a", None), ("a", Some((5, "false", "json")))], None, "the previous sync has deleted it"),
            (&[("b", None)], None, "this sync has deleted it"),
            (&[("b", Some((6, "1", ""))), ("b", None)], None, "its writer has deleted it again"),
        ];
        let now = Instant::now();
        for (changes, expected, case) in cases {
            let mut drift = Drift::default();
            drift.handle_sync(written());
            for (key, change) in changes {
                match *change {
                    Some((clock, content, kind)) => drift.handle_set(key, version(clock), value(content, kind), now),
                    None => drift.handle_removed(key, now),
                }
            }
            assert_eq!(drift.due(), expected.map(|_| now + DELAY), "{case}");
            let undone = drift.handle_sync(written()).map(|keys| keys.to_string());
            assert_eq!(undone, expected.map(|key| format!("somebody else has changed {key}")), "{case}");
            assert_eq!(drift.due(), None, "{case}");
        }
    }

    #[test]
    fn a_busy_writer_postpones_nothing_and_a_failed_sync_forgets_nothing() {
        let now = Instant::now();
        let mut drift = Drift::default();
        drift.handle_sync(written());
        for second in 0..7 {
            drift.handle_set(&format!("k{second}"), version(6), value("1", ""), now + Duration::from_secs(second));
        }
        assert_eq!(drift.due(), Some(now + DELAY));

        drift.handle_failed_sync();
        drift.handle_set("of the failed sync", version(7), value("1", ""), now);
        assert_eq!(drift.due(), None, "the retry has its own backoff");
        let undone = drift.handle_sync(written()).unwrap().to_string();
        assert_eq!(undone, "somebody else has changed k0, k1, k2, k3, k4 and 2 more");
    }
}
