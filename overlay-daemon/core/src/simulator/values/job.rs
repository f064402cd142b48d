//! What an application asks of its client, and what it is told. Only these reach the checker.

use std::collections::BTreeMap;

use crate::simulator::network::Host;
use crate::values::{Entry, Kind, State};

/// What a job says about the keys that it does not list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// It says nothing about them.
    Keys,
    /// The prefix has a source, of which these are all keys.
    Complete(&'static str),
    /// The source takes a version, reads these keys at once, and replaces the prefix with them so much later.
    Replace {
        prefix: &'static str,
        read_ms: u64,
    },
    Delete(&'static str),
    /// It is no write, and gets the key of its one draft.
    Get,
}

/// One call of the library.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) drafts: Vec<Entry>,
    pub(super) scope: Scope,
    pub(super) idempotency_key: Option<u64>,
    /// The application calls again after a failure.
    pub(super) is_repeated: bool,
}

impl Job {
    pub(super) fn write(drafts: Vec<Entry>) -> Self {
        Self { drafts, scope: Scope::Keys, idempotency_key: None, is_repeated: false }
    }

    pub(super) fn fill(drafts: Vec<Entry>, prefix: &'static str) -> Self {
        Self { scope: Scope::Complete(prefix), ..Self::write(drafts) }
    }

    pub(super) fn replace(drafts: Vec<Entry>, prefix: &'static str, read_ms: u64) -> Self {
        Self { scope: Scope::Replace { prefix, read_ms }, ..Self::write(drafts) }
    }

    pub(super) fn delete_prefix(prefix: &'static str) -> Self {
        Self { scope: Scope::Delete(prefix), ..Self::write(Vec::new()) }
    }

    pub(super) fn get(key: &str) -> Self {
        Self { scope: Scope::Get, ..Self::write(vec![Entry::new(Kind::Bytes, key, "", &[], None).unwrap()]) }
    }

    pub(super) fn with_idempotency_key(self, key: u64) -> Self {
        Self { idempotency_key: Some(key), ..self }
    }

    pub(super) fn until_accepted(self) -> Self {
        Self { is_repeated: true, ..self }
    }
}

/// How a call has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Accepted,
    /// It has had no effect, for this reason.
    Refused(String),
    /// It may still take effect: HTTP's 504.
    Unconfirmed,
}

/// Something that an application has done or was told, in true time.
#[derive(Debug)]
pub(super) struct Observation {
    pub(super) at: u64,
    pub(super) client: Host,
    pub(super) event: Event,
}

#[derive(Debug)]
pub(super) enum Event {
    Began(Job),
    /// A source has the version for its replace, and has read these keys.
    Read(Vec<Entry>),
    Ended(Outcome),
    /// A read that began at `began` has this answer.
    Got {
        key: String,
        content: Option<Vec<u8>>,
        state: State,
        began: u64,
    },
    /// Its watch has delivered these contents or removals, and perhaps a state after them.
    Delivered {
        contents: BTreeMap<String, Option<Vec<u8>>>,
        state: Option<State>,
    },
}
