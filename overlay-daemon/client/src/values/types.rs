//! What requests for values take and return.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use overlay_core::object::ObjectName;
use overlay_core::values::{self, Entry, NEVER, Unknown, Version, WriteError, WriteId};

use crate::doubt::Doubt;
use crate::error::{Rejection, SessionError};

fn time(unix_ms: u64) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms))
}

/// One version of a key's content. Clones share their memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value(pub(super) Entry);

impl Value {
    /// Its key.
    #[must_use]
    pub fn key(&self) -> &str {
        self.0.key()
    }

    /// Its version. A later write to the key has a higher one.
    #[must_use]
    pub fn version(&self) -> Version {
        self.0.version()
    }

    /// Its media type, if its writer gave one.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        Some(self.0.content_type()).filter(|text| !text.is_empty())
    }

    /// Its content. None if that is an [object](Self::object), as all content above 64 KiB is.
    #[must_use]
    pub fn bytes(&self) -> Option<Bytes> {
        self.0.object().is_none().then(|| self.0.shared_content())
    }

    /// The object that is its content. [`Values::content`](super::Values::content) reads either kind.
    #[must_use]
    pub fn object(&self) -> Option<ObjectName> {
        self.0.object().map(|(name, _)| name)
    }

    /// The number of bytes of its content.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.0.object().map_or(self.0.content().len() as u64, |(_, size)| size)
    }

    /// When its lifetime ends, if it does.
    #[must_use]
    pub fn expires(&self) -> Option<SystemTime> {
        Some(self.0.stamp().at_ms).filter(|at_ms| *at_ms != NEVER).and_then(time)
    }

    /// The entry, for the sidecar. Any version may change this.
    #[doc(hidden)]
    #[must_use]
    pub fn entry(&self) -> &Entry {
        &self.0
    }
}

/// How far an answer can be trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueState(pub(super) values::State);

impl ValueState {
    /// Whether it is both current and complete.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.0.is_synced()
    }

    /// Why it may lack writes that were accepted more than 10 s ago. None if it is current.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        self.0.doubt.map(Doubt)
    }

    /// Why it may lack keys that the mesh has forgotten. None if it is complete.
    #[must_use]
    pub fn unknown(&self) -> Option<&Unknown> {
        self.0.unknown.as_ref()
    }

    /// Since when the mesh has lost no write. None if no daemon has answered yet.
    #[must_use]
    pub fn remembers_since(&self) -> Option<SystemTime> {
        time(self.0.remembers_since_ms?)
    }

    /// The state, for the sidecar. Any version may change this.
    #[doc(hidden)]
    #[must_use]
    pub fn state(&self) -> &values::State {
        &self.0
    }
}

/// What a [`Watch`](super::Watch) delivers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// A key has this value now.
    Set(Value),
    /// A key was deleted, or has expired. A new watch gets this for recent deletions too.
    Removed(String),
    /// This is the state after all changes so far. The first one follows the values that there are.
    State(ValueState),
}

/// What to say of a value when it is set.
#[derive(Clone, Debug, Default)]
pub struct SetOptions {
    pub(super) content_type: String,
    pub(super) ttl_ms: Option<u64>,
    pub(super) id: Option<u64>,
    pub(super) size: Option<u64>,
}

impl SetOptions {
    /// Its media type, which has at most 255 printable ASCII characters.
    #[must_use]
    pub fn with_content_type(self, content_type: impl Into<String>) -> Self {
        Self { content_type: content_type.into(), ..self }
    }

    /// Its lifetime. The default is the longest that the mesh allows, which is 30 days with amnesia.
    #[must_use]
    pub fn with_ttl(self, ttl: Duration) -> Self {
        Self { ttl_ms: Some(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1)), ..self }
    }

    /// Writes with the same key and content count as one, so that a late repetition does not undo a later write. The
    /// client's own retries need none.
    #[must_use]
    pub fn with_idempotency_key(self, key: &str) -> Self {
        Self { id: blake3::hash(key.as_bytes()).as_bytes().first_chunk().copied().map(u64::from_be_bytes), ..self }
    }

    /// The exact size of what [`Values::set_from`](super::Values::set_from) reads. A value without room is then refused
    /// before it is sent.
    #[must_use]
    pub fn with_size(self, size: impl Into<Option<u64>>) -> Self {
        Self { size: size.into(), ..self }
    }

    pub(super) fn write_id(&self) -> WriteId {
        self.id.map_or_else(|| WriteId::Random(fastrand::u64(..)), WriteId::Idempotent)
    }
}

/// Why a request for values failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ValueError {
    /// The mesh can't tell whether the key has a value. This is not the same as absent.
    #[error("{0}")]
    Unknown(String),
    /// The daemon rejected the request: 401 or 403 for its token, 413 or 429 if there is no room.
    #[error("{0}")]
    Rejected(Rejection),
    /// No daemon could answer in time. A write has had no effect, except that a daemon of version 0.3 may have set some keys
    /// of a fill.
    #[error("{0}")]
    Unavailable(String),
    /// A write was not confirmed in time, and may still take effect.
    #[error("the write may or may not take effect: {0}")]
    Unconfirmed(String),
    /// The version of a replace no longer shows what has happened since. Take a new one, and read the original again.
    #[error("{0}")]
    Outdated(String),
    /// The request is not valid, or its content or token cannot be read.
    #[error("{0}")]
    Invalid(String),
}

impl From<SessionError> for ValueError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Rejected(Rejection { code: 503, message, .. }) => Self::Unavailable(message),
            SessionError::Rejected(Rejection { code: 409, message, .. }) => Self::Outdated(message),
            // This is what earlier versions answer.
            SessionError::Rejected(rejection) if rejection.message == "app_proto_id is not known" => {
                Self::Unavailable("values need version 0.3 in every daemon, and this one is older".to_owned())
            }
            SessionError::Rejected(rejection) => Self::Rejected(rejection),
            error => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<WriteError> for ValueError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::OlderDaemon => Self::Unavailable(error.to_string()),
            WriteError::TooOld | WriteError::Malformed => Self::Unconfirmed(error.to_string()),
        }
    }
}
