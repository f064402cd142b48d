//! What a client tells its application: the values, and a state that says how far they can be trusted.
//!
//! The state answers two independent questions about a reader:
//!
//! - Is it current?
//! - Is it *complete*, so that a key without a value is really absent? Daemons keep values in memory, so even a current
//!   daemon may lack keys that the mesh has lost.

use crate::doubt::Doubt;
use crate::values::model::entry::Entry;
use crate::values::model::marks::Unfilled;
use crate::values::records::standing::{Standing, Unknown};

/// Whether a reader has all current values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// Why the reader may lack writes that were accepted more than 10 s ago. None if the reader is current.
    pub doubt: Option<Doubt>,
    /// Why the reader is not complete: a prefix waits for its source, the daemon has dropped values for lack of memory,
    /// or the content of a value is lost. None if the reader is complete.
    pub unknown: Option<Unknown>,
    /// A detail of `unknown`: why the prefix waits for its source, for example because it was never filled. None if
    /// `unknown` has another reason, or if the daemon has named no cause.
    pub unfilled: Option<Unfilled>,
    /// Since when the mesh has lost no write, in milliseconds since 1970. None until a daemon has said so.
    pub remembers_since_ms: Option<u64>,
}

impl State {
    /// The state of a reader whose client is disconnected, and has not loaded its keys. `doubt` is the client's own.
    pub(crate) fn unanswered(doubt: Doubt) -> Self {
        Self { doubt: Some(doubt), unknown: None, unfilled: None, remembers_since_ms: None }
    }

    /// Whether the reader is both current and complete.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.doubt.is_none() && self.unknown.is_none()
    }

    /// The message that says why the reader is not complete. None if the reader is complete.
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

/// One event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A key's value, or the tombstone that says that the key is deleted, has expired, or is lost for good.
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
    /// Whether any of the keys has a source. If so, a doubt is enough for the client to report a missing key as unknown
    /// instead of absent.
    pub has_source: bool,
}
