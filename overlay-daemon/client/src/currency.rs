//! Whether a copy in this process is current, in a form that needs no task to turn false.
//!
//! A task that is starved, or a process that was frozen, learns of a doubt late. So the task only moves a deadline, and
//! each reader compares that with its own clock.

use std::time::Duration;

use overlay_protocol::counts::Cause;
use overlay_protocol::time::Millis;
use tokio::sync::Notify;
use tokio::time::timeout;

/// What was last known about a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Currency {
    /// It is current until this time.
    Until(Millis),
    /// It is not current, for this reason.
    Lost(&'static str),
}

impl Currency {
    pub(crate) const DISCONNECTED: Self = Self::Lost(Cause::Disconnected.label());

    /// Why the copy is not current. None if it is.
    pub(crate) fn reason(self, now: Millis) -> Option<&'static str> {
        match self {
            Self::Until(deadline) if now < deadline => None,
            Self::Until(_) => Some(Cause::Behind.label()),
            Self::Lost(reason) => Some(reason),
        }
    }
}

/// A cache or watch has not become current in time, or is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not current: {detail}")]
#[non_exhaustive]
pub struct NotCurrent {
    /// The reason as a word, such as `partition`.
    pub reason: &'static str,
    /// The reason for a person.
    pub detail: String,
}

impl NotCurrent {
    pub(crate) fn new(reason: &'static str) -> Self {
        let cause = Cause::ALL.into_iter().find(|cause| cause.label() == reason);
        Self { reason, detail: cause.map_or(reason, Cause::detail).to_owned() }
    }
}

/// Waits for at most `limit` until `is_done` returns true. It is asked again after each notification.
pub(crate) async fn wait_for(changed: &Notify, limit: Duration, is_done: impl Fn() -> bool) {
    let waiting = async {
        loop {
            let notified = changed.notified();
            if is_done() {
                return;
            }
            notified.await;
        }
    };
    let _ = timeout(limit, waiting).await;
}
