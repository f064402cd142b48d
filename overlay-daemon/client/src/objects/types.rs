//! What requests for objects take and return.

use std::io;
use std::time::{Duration, SystemTime};

use overlay_protocol::control::Put;
use overlay_protocol::object::{ObjectName, ObjectRecord, Offer};

use crate::error::{Rejection, SessionError};

/// What is known of an object besides its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ObjectInfo {
    /// Its name.
    pub name: ObjectName,
    /// Its bytes.
    pub size: u64,
    /// The media type of its last `put`. Unlike size and bytes, it isn't proven by the name.
    pub content_type: Option<String>,
    /// When its lifetime ends.
    pub expires: SystemTime,
    /// How far the nearest whole copy was from the daemon; 0 if that had one.
    pub hops: u8,
}

impl ObjectInfo {
    pub(super) fn of(name: ObjectName, answer: ObjectRecord) -> Result<Self, ObjectError> {
        match answer {
            ObjectRecord::Offer(Offer { description, distance, .. }) if description.layout.name == name => Ok(Self {
                name,
                size: description.layout.size,
                content_type: Some(description.content_type).filter(|text| !text.is_empty()),
                expires: SystemTime::UNIX_EPOCH + Duration::from_millis(description.expires_at_ms),
                hops: distance,
            }),
            _ => Err(SessionError::Protocol("the daemon doesn't describe the object").into()),
        }
    }
}

/// What a daemon has room for, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    /// The size of one further object.
    pub(super) largest: u64,
    /// The size of all further objects together.
    pub(super) total: u64,
}

/// What to say of an object when it is put.
#[derive(Clone, Debug, Default)]
pub struct PutOptions(pub(super) Put);

impl PutOptions {
    /// Its exact size. An object without room is then refused before it is sent.
    #[must_use]
    pub fn with_size(self, size: impl Into<Option<u64>>) -> Self {
        Self(Put { size: size.into(), ..self.0 })
    }

    /// How long it is kept: a second to 30 days. The default is an hour.
    #[must_use]
    pub fn with_ttl(self, ttl: Duration) -> Self {
        Self(Put { ttl_ms: Some(crate::timeouts::lifetime_ms(ttl)), ..self.0 })
    }

    /// Its media type: at most 255 printable ASCII characters.
    #[must_use]
    pub fn with_content_type(self, content_type: impl Into<String>) -> Self {
        Self(Put { content_type: content_type.into(), ..self.0 })
    }
}

/// Why a request for an object failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ObjectError {
    /// No daemon has it.
    #[error("no daemon has the object: it has expired, was removed, or was never put in this tenant")]
    NotFound,
    /// The daemon rejected the request: 401 or 403 for its token, 413 if the object can never fit, 429 if it doesn't now.
    #[error("{0}")]
    Rejected(Rejection),
    /// No daemon was available in time, or one failed during a `put`. Every request is safe to repeat.
    #[error("{0}")]
    Unavailable(String),
    /// The bytes to put cannot be read.
    #[error("cannot read it: {0}")]
    Source(io::Error),
    /// The capability token can't be read.
    #[error("{0}")]
    Token(String),
}

impl From<SessionError> for ObjectError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Rejected(Rejection { code: 404, .. }) => Self::NotFound,
            SessionError::Rejected(Rejection { code: 503, message, .. }) => Self::Unavailable(message),
            SessionError::Rejected(rejection) => Self::Rejected(rejection),
            error => Self::Unavailable(error.to_string()),
        }
    }
}
