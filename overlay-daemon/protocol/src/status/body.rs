//! The JSON object that explains a rejection.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::code::Status;
use super::old_messages::recognize;
use super::reason::{ErrorReason, Setting};

/// The payload of a rejection, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorBody {
    /// [`Status::name`].
    pub code: String,
    /// What is wrong, for people.
    pub message: String,
    /// Whether the same request may succeed later.
    pub retryable: bool,
    /// The stream's id, for tracing.
    pub corr_id: String,
    /// Milliseconds to wait before a retry, with 429 and 503.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// Only a daemon of 0.12 sends none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<ErrorReason>,
    /// This is a string, because a later version may have more settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    setting: Option<String>,
}

impl ErrorBody {
    pub(crate) fn new(status: Status, message: String, corr_id: u64, retry_after_ms: u64) -> Self {
        let retryable = status.retryable();
        Self {
            code: status.name().to_owned(),
            message,
            retryable,
            corr_id: corr_id.to_string(),
            retry_after_ms: retryable.then_some(retry_after_ms),
            reason: None,
            setting: None,
        }
    }

    pub(crate) fn with_reason(self, reason: ErrorReason, setting: Option<Setting>) -> Self {
        Self { reason: Some(reason), setting: setting.map(|setting| setting.key().to_owned()), ..self }
    }

    pub(crate) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).map(Bytes::from).unwrap_or_default()
    }

    /// Why the request was rejected, for programs.
    #[must_use]
    pub fn reason(&self) -> ErrorReason {
        self.reason.unwrap_or_else(|| recognize(&self.message).0)
    }

    /// The [key](Setting::key) of the limit that the request has reached, if there is one.
    #[must_use]
    pub fn setting(&self) -> Option<&str> {
        match self.reason {
            Some(_) => self.setting.as_deref(),
            None => recognize(&self.message).1.map(Setting::key),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(message: &str, mut members: Value) -> ErrorBody {
        members["code"] = "unavailable".into();
        members["message"] = message.into();
        members["retryable"] = true.into();
        members["corr_id"] = "3".into();
        serde_json::from_value(members).unwrap()
    }

    #[test]
    fn only_a_body_without_a_reason_is_judged_by_its_message() {
        const SHEDDING: &str = "the daemon sheds writes: its queues, memory or file descriptors have reached \
                                readiness.shed_at_percent (spec.readiness.shedAtPercent)";
        const BUSY: &str = "other large writes take the daemon's memory for now";
        const NO_ROOM: &str = "the mesh has no room for the value within its limit of 8 MiB: raise values.memory";
        let later_cap = json!({"reason": "cap_reached", "setting": "later.cap"});
        for (message, members, reason, setting) in [
            (SHEDDING, json!({}), ErrorReason::CapReached, Some("readiness.shed_at_percent")),
            (BUSY, json!({}), ErrorReason::CapReached, Some("values.memory_bytes")),
            (NO_ROOM, json!({}), ErrorReason::Other, None),
            ("a key is outside the prefix: the daemon is stopping", json!({}), ErrorReason::Other, None),
            (SHEDDING, json!({"reason": "stopping"}), ErrorReason::Stopping, None),
            (SHEDDING, json!({"reason": "of_a_later_version"}), ErrorReason::Other, None),
            (SHEDDING, later_cap, ErrorReason::CapReached, Some("later.cap")),
        ] {
            let body = read(message, members);
            assert_eq!((body.reason(), body.setting()), (reason, setting), "{body:?}");
        }
    }
}
