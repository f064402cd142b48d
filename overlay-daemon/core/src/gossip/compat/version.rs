//! The versions that peers speak.

use crate::record::{COUNTS_SINCE, ENVELOPES_SINCE, LOG_PAGES_SINCE};

/// Subscriptions that resume by time ask for less than this. Where history must be asked for message by message, only so
/// much of a busy log is: more would hold up new messages for minutes.
pub(super) const RECENT_MS: u64 = 30_000;

/// What a peer speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerVersion {
    /// Its records are [translated](crate::record::version1). It is pushed every message, and confirms none.
    One,
    /// It announces ids, and is asked for each message.
    Two,
    /// Its log can also be read in pages.
    Three,
    /// It counts.
    Counting,
}

impl PeerVersion {
    /// From the version of the records that a peer names in HELLO.
    #[must_use]
    pub fn of(records: u16) -> Self {
        match records {
            COUNTS_SINCE.. => Self::Counting,
            LOG_PAGES_SINCE.. => Self::Three,
            ENVELOPES_SINCE.. => Self::Two,
            _ => Self::One,
        }
    }
}
