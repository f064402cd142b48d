//! The types that requests for values take and return. They wrap the types of `overlay-protocol`, which may change in
//! any version.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use overlay_protocol::client::values::{self, WriteId};
use overlay_protocol::object::ObjectName;
use overlay_protocol::values::{Entry, NEVER, Unknown, Version};

use crate::doubt::Doubt;

fn system_time(unix_ms: u64) -> Option<SystemTime> {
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
        let content_type = self.0.content_type();
        (!content_type.is_empty()).then_some(content_type)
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
        match self.0.object() {
            Some((_, size)) => size,
            None => self.0.content().len() as u64,
        }
    }

    /// When it expires. None if it has no lifetime.
    #[must_use]
    pub fn expires(&self) -> Option<SystemTime> {
        let expires_ms = self.0.stamp().at_ms;
        if expires_ms == NEVER { None } else { system_time(expires_ms) }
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

    /// Why it may lack keys that the mesh has lost. None if it is complete.
    #[must_use]
    pub fn unknown(&self) -> Option<&Unknown> {
        self.0.unknown.as_ref()
    }

    /// Since when the mesh has lost no write. None if no daemon has answered yet.
    #[must_use]
    pub fn remembers_since(&self) -> Option<SystemTime> {
        system_time(self.0.remembers_since_ms?)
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
    /// A key was deleted, has expired, or has no source and was lost by the mesh. A new watch may get this for
    /// earlier removals too.
    Removed(String),
    /// The state after all changes so far. A new watch first delivers the existing values, and then its first state.
    State(ValueState),
}

/// The options of a write.
#[derive(Clone, Debug, Default)]
pub struct SetOptions {
    pub(super) content_type: String,
    pub(super) ttl_ms: Option<u64>,
    pub(super) idempotency_id: Option<u64>,
    pub(super) size: Option<u64>,
}

impl SetOptions {
    /// Sets the value's media type, which has at most 255 printable ASCII characters. Without one, the content `true` or
    /// `false` gets `application/json`, so that readers in other languages get a boolean.
    #[must_use]
    pub fn with_content_type(self, content_type: impl Into<String>) -> Self {
        Self { content_type: content_type.into(), ..self }
    }

    /// Sets the value's lifetime. The default is the longest that the mesh allows, which is 30 days with amnesia.
    #[must_use]
    pub fn with_ttl(self, ttl: Duration) -> Self {
        let ttl_ms = crate::timeouts::lifetime_ms(ttl);
        Self { ttl_ms: Some(ttl_ms.max(1)), ..self }
    }

    /// Sets an idempotency key. Writes with the same idempotency key and content count as one, so that a late repetition
    /// does not undo a later write. The client's own retries are safe without it.
    #[must_use]
    pub fn with_idempotency_key(self, key: &str) -> Self {
        let hash = blake3::hash(key.as_bytes());
        let idempotency_id = hash.as_bytes().first_chunk().copied().map(u64::from_be_bytes);
        Self { idempotency_id, ..self }
    }

    /// Announces the exact size of what [`Values::set_from`](super::Values::set_from) reads. If the mesh has no room for
    /// the value, it is then refused before it is sent.
    #[must_use]
    pub fn with_size(self, size: impl Into<Option<u64>>) -> Self {
        Self { size: size.into(), ..self }
    }

    pub(super) fn write_id(&self) -> WriteId {
        match self.idempotency_id {
            Some(id) => WriteId::Idempotent(id),
            None => WriteId::Random(fastrand::u64(..)),
        }
    }
}
