//! Why a request for values fails, and which failures another attempt may overcome.

use std::time::Duration;

use overlay_protocol::client::values::StaleSession;
use overlay_protocol::values::WriteError;

use crate::error::{Rejection, SessionError};
use crate::objects::ObjectError;

/// A daemon that asks for a longer wait than this lacks room, and not just quota. The request is not retried then.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(1);

pub(super) const MALFORMED: SessionError = SessionError::Protocol("the daemon sent values that cannot be read");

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
    /// No daemon could answer in time. A write has had no effect.
    #[error("{0}")]
    Unavailable(String),
    /// A write was not confirmed in time, and may still take effect.
    #[error("the write may or may not take effect: {0}")]
    Unconfirmed(String),
    /// The mesh may have lost a write since the version for a replace was taken. Take a new version, and read the
    /// source data again.
    #[error("{0}")]
    Outdated(String),
    /// The request is not valid, or its content or token cannot be read.
    #[error("{0}")]
    Invalid(String),
}

impl ValueError {
    /// The shortest wait before another attempt. None if another attempt would fail too.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Unavailable(_) | Self::Unconfirmed(_) => Some(Duration::ZERO),
            Self::Rejected(rejection) => rejection.retry_after.filter(|wait| *wait <= MAX_RETRY_AFTER),
            Self::Unknown(_) | Self::Outdated(_) | Self::Invalid(_) => None,
        }
    }

    /// Whether a daemon has rejected the request with this status code.
    pub(super) fn has_code(&self, code: u16) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.code == code)
    }

    pub(super) fn watch_ended() -> Self {
        Self::Unavailable("the watch has ended".to_owned())
    }

    pub(super) fn stale_session(error: StaleSession) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<SessionError> for ValueError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Rejected(Rejection { code: 503, message, .. }) => Self::Unavailable(message),
            SessionError::Rejected(Rejection { code: 409, message, .. }) => Self::Outdated(message),
            SessionError::Rejected(rejection) => Self::Rejected(rejection),
            error => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<WriteError> for ValueError {
    fn from(error: WriteError) -> Self {
        Self::Unconfirmed(error.to_string())
    }
}

impl From<ObjectError> for ValueError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::Rejected(rejection) => Self::Rejected(rejection),
            ObjectError::Unavailable(reason) => Self::Unavailable(reason),
            ObjectError::NotFound => Self::Unavailable(
                "no daemon within reach has the value's content, or the value has just changed: repeat the request"
                    .to_owned(),
            ),
            error => Self::Invalid(error.to_string()),
        }
    }
}
