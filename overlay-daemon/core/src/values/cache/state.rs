//! What a client tells its application: the values, and a state that says how far they can be trusted.

use crate::subscriber::Doubt;
use crate::values::model::entry::Entry;
use crate::values::records::standing::{Standing, Unknown};
use crate::values::storage::marks::Unfilled;

/// Whether a reader has all current values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// Why it may lack writes that were accepted more than 10 s ago.
    pub doubt: Option<Doubt>,
    /// Why it may lack keys that the mesh does not know.
    pub unknown: Option<Unknown>,
    /// Why a prefix waits for its source, if the daemon has said so.
    pub unfilled: Option<Unfilled>,
    /// Since when the mesh has lost no write, in milliseconds since 1970. None until a daemon has said so.
    pub remembers_since_ms: Option<u64>,
}

impl State {
    /// The state of values that no daemon has sent.
    pub(crate) fn unanswered(doubt: Doubt) -> Self {
        Self { doubt: Some(doubt), unknown: None, unfilled: None, remembers_since_ms: None }
    }

    /// Whether the reader is both current and complete.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.doubt.is_none() && self.unknown.is_none()
    }

    /// What is unknown and why, for people.
    #[must_use]
    pub fn explain_unknown(&self) -> Option<String> {
        let unknown = self.unknown.as_ref()?;
        match self.unfilled {
            Some(cause) => Some(format!("{unknown}: {}", cause.detail())),
            None => Some(unknown.to_string()),
        }
    }
}

impl From<&Standing> for State {
    fn from(standing: &Standing) -> Self {
        let remembers_since_ms = Some(standing.horizon.remembers_since_ms());
        Self {
            doubt: standing.doubt,
            unknown: standing.unknown(),
            unfilled: standing.unfilled_cause(),
            remembers_since_ms,
        }
    }
}

/// What a reader gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A value or a tombstone.
    Entry(Entry),
    /// The state after all changes so far.
    State(State),
}

/// The answer to a read or a list.
#[derive(Debug)]
pub struct Answer {
    /// The values, in the order of their keys.
    pub values: Vec<Entry>,
    /// How far they can be trusted.
    pub state: State,
    /// Whether any of the keys has a source.
    pub has_source: bool,
}
