//! What an application asks of its client, and what it is told. The checker sees nothing else.

use std::collections::BTreeMap;

use overlay_protocol::client::values::State;
use overlay_protocol::identity::Topic;
use overlay_protocol::values::{Entry, Kind};

use crate::simulator::network::Host;

/// The prefix with a source in every simulated mesh.
pub(in crate::simulator) const REVOKED: &str = "revoked/*";
/// The single key with a source, in the meshes that declare it.
pub(in crate::simulator) const CONFIG_KEY: &str = "conf/app";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::simulator) enum JobKind {
    /// Writes the drafts.
    Write,
    /// Writes the drafts, and marks the prefix as complete.
    Fill(&'static str),
    /// Takes a version, reads the input at once, and replaces the prefix with that `read_ms` later.
    Replace {
        prefix: &'static str,
        read_ms: u64,
    },
    DeletePrefix(&'static str),
    /// Reads the key of the only draft.
    Get,
}

/// One call of the library.
#[derive(Clone, Debug)]
pub(in crate::simulator) struct Job {
    pub(in crate::simulator) drafts: Vec<Entry>,
    pub(in crate::simulator) kind: JobKind,
    pub(in crate::simulator) idempotency_key: Option<u64>,
    /// The application calls again after a failure.
    pub(in crate::simulator) is_repeated: bool,
}

impl Job {
    pub(in crate::simulator) fn write(drafts: Vec<Entry>) -> Self {
        Self { drafts, kind: JobKind::Write, idempotency_key: None, is_repeated: false }
    }

    pub(in crate::simulator) fn fill(drafts: Vec<Entry>, prefix: &'static str) -> Self {
        Self { kind: JobKind::Fill(prefix), ..Self::write(drafts) }
    }

    pub(in crate::simulator) fn replace(drafts: Vec<Entry>, prefix: &'static str) -> Self {
        Self::slow_replace(drafts, prefix, 0)
    }

    /// A replace whose source takes `read_ms` to read its input.
    pub(in crate::simulator) fn slow_replace(drafts: Vec<Entry>, prefix: &'static str, read_ms: u64) -> Self {
        Self { kind: JobKind::Replace { prefix, read_ms }, ..Self::write(drafts) }
    }

    pub(in crate::simulator) fn delete_prefix(prefix: &'static str) -> Self {
        Self { kind: JobKind::DeletePrefix(prefix), ..Self::write(Vec::new()) }
    }

    pub(in crate::simulator) fn get(key: &str) -> Self {
        Self { kind: JobKind::Get, ..Self::write(vec![Entry::new(Kind::Bytes, key, "", &[], None).unwrap()]) }
    }

    /// The key of a [`JobKind::Get`].
    pub(in crate::simulator) fn key(&self) -> Topic {
        self.drafts[0].key().parse().unwrap()
    }

    pub(in crate::simulator) fn with_idempotency_key(self, key: u64) -> Self {
        Self { idempotency_key: Some(key), ..self }
    }

    pub(in crate::simulator) fn until_accepted(self) -> Self {
        Self { is_repeated: true, ..self }
    }
}

/// How a call has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::simulator) enum Outcome {
    Accepted,
    /// It has had no effect, for this reason.
    Refused(String),
    /// It may still take effect: HTTP's 504.
    Unconfirmed,
}

/// Something that an application has done or was told, in true time.
#[derive(Debug)]
pub(in crate::simulator) struct Observation {
    pub(in crate::simulator) at: u64,
    pub(in crate::simulator) client: Host,
    pub(in crate::simulator) event: Event,
}

#[derive(Debug)]
pub(in crate::simulator) enum Event {
    Began(Job),
    /// A source has the version for its replace, and has read these keys.
    SourceRead(Vec<Entry>),
    Ended(Outcome),
    /// A read has this answer.
    Got {
        key: String,
        content: Option<Vec<u8>>,
        state: State,
        asked_at: u64,
    },
    /// The watch has delivered these contents, and perhaps a state after them. A content of None is a removal.
    Delivered {
        contents: BTreeMap<String, Option<Vec<u8>>>,
        state: Option<State>,
    },
}
