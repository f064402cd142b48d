//! Recognises reports, limits their size, and says who may read them.
//!
//! The operator reads the reports to count the pods that have a version.
//!
//! Every such pod may write reports, and they must not crowd out other values. So there are three limits:
//!
//! - A report is small, which `check_size` enforces.
//! - A token that allows only reports may write one key in each request.
//! - Reports have a memory limit of their own. `storage/capacity.rs` calls `is_report` to count them separately.
//!
//! A report has the hash of a key's content, and that hash is enough to download the content. So only those who may read
//! the key get its reports. Otherwise reports are ordinary values under `.overlay/reports/`.

use serde::Deserialize;

use super::entry::{Entry, Kind};
use crate::grant::REPORT_PREFIX;
use crate::identity::TopicFilter;
use crate::rejection::Rejection;
use crate::status::Status;

/// The most bytes of a report's content.
const MAX_REPORT_BYTES: usize = 2_048;

const TOO_LARGE: Rejection = Rejection::new(
    Status::BadRequest,
    "keys under .overlay/reports/ are for the reports of followers, which have at most 2 KiB: choose another key",
);
/// The answer to a write of several keys, if the client's token allows only reports.
pub const ONE_AT_A_TIME: Rejection =
    Rejection::new(Status::Forbidden, "the token only allows reporting, with one key in a request");

/// Whether an entry is a report, or the tombstone that a deleted report leaves.
///
/// A mark is neither, even under the reports' prefix.
pub fn is_report(entry: &Entry) -> bool {
    entry.key_bytes().starts_with(REPORT_PREFIX.as_bytes()) && !entry.is_mark()
}

/// Whether a key or prefix includes the key of some report.
pub fn may_match(filter: &TopicFilter) -> bool {
    let is_wider = filter.prefix().is_some_and(|prefix| REPORT_PREFIX.starts_with(prefix));
    is_wider || filter.as_str().starts_with(REPORT_PREFIX)
}

/// The key that a report is about. None for a tombstone, and for any other value.
pub fn subject(entry: &Entry) -> Option<TopicFilter> {
    /// What every format of a report has.
    #[derive(Deserialize)]
    struct Head {
        key: TopicFilter,
    }
    if !is_report(entry) {
        return None;
    }
    let head: Head = serde_json::from_slice(entry.content()).ok()?;
    Some(head.key)
}

/// Whether an entry is a report about a key that a token with these `readable` keys may not read.
pub fn is_hidden(entry: &Entry, readable: &[TopicFilter]) -> bool {
    subject(entry).is_some_and(|key| !readable.iter().any(|granted| granted.covers(&key)))
}

/// How many keys the clients of a daemon have set or deleted, for the daemon's statistics.
#[derive(Clone, Copy, Debug, Default)]
pub struct WrittenKeys {
    /// The keys of every kind.
    pub all: u64,
    /// Those of them that are reports.
    pub reports: u64,
}

impl WrittenKeys {
    /// Counts a written entry.
    pub fn count(&mut self, entry: &Entry) {
        self.all += 1;
        self.reports += u64::from(is_report(entry));
    }

    /// Adds the counts of another write.
    pub fn add(&mut self, other: Self) {
        self.all += other.all;
        self.reports += other.reports;
    }
}

/// Refuses a report that is too large. Other keys pass.
///
/// An entry of `Kind::Object` only names a blob in the object store, so its own length says nothing about the value's
/// size. Such a report is always refused.
pub fn check_size(draft: &Entry) -> Result<(), Rejection> {
    let is_large = draft.kind() == Kind::Object || draft.content().len() > MAX_REPORT_BYTES;
    if is_report(draft) && is_large { Err(TOO_LARGE) } else { Ok(()) }
}
