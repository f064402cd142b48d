//! Publishes events about objects, for `kubectl describe` and `kubectl events`.
//!
//! Events are best effort. One is dropped silently if it exceeds a rate limit, or if `publish_once` finds that it is a
//! repetition. Both checks use an in-memory list of the events of the last ten minutes.
//!
//! A *budget* is a set of events that share the limit for one object: either the object's normal events, or its
//! warnings with one reason. A hash identifies the budget.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use overlay_api::build::labels;
use overlay_api::k8s::client_error::describe;
use tokio::time::Instant;

use crate::k8s::foreign_text::clean;
use crate::k8s::scope::is_deleted;
use crate::log_target;
use crate::problem::truncate;
use crate::telemetry::metrics::{Metrics, WriteKind};

/// The period to which the limits below apply.
const WINDOW: Duration = Duration::from_secs(600);
/// Events of all objects within [`WINDOW`]. More are dropped: anyone who can create pods causes events.
const MAX_EVENTS: usize = 5_000;
/// Events of one object within [`WINDOW`]. More are dropped: a daemon may become ready and unready all the time.
const MAX_EVENTS_OF_OBJECT: usize = 25;
/// Longest note in bytes. The API server accepts 1 KiB.
const MAX_NOTE: usize = 1_000;

/// The content of an event.
pub(crate) struct Notice<'a> {
    /// `Warning` if a person should look at it, otherwise `Normal`.
    pub type_: EventType,
    /// What the operator did or tried to do.
    pub action: &'a str,
    /// Why, as one word in UpperCamelCase.
    pub reason: &'a str,
    pub note: &'a str,
}

/// Publishes events. Drops those above [`MAX_EVENTS`] and [`MAX_EVENTS_OF_OBJECT`].
///
/// Warnings and normal events have separate limits, and the limit for an object's warnings applies to each reason
/// separately. So neither successful rollouts nor a daemon that keeps turning unready can use up the limit that the
/// warning about a rollback needs.
pub(crate) struct Events {
    client: Client,
    reporter: Reporter,
    metrics: Arc<Metrics>,
    normal: Mutex<Recent>,
    warnings: Mutex<Recent>,
}

impl Events {
    /// Publishes through `client`, in the name of the operator's pod.
    #[must_use]
    pub(crate) fn new(client: Client, pod: String, metrics: Arc<Metrics>) -> Self {
        let reporter = Reporter { controller: labels::OPERATOR.to_owned(), instance: Some(pod) };
        Self { client, reporter, metrics, normal: Mutex::default(), warnings: Mutex::default() }
    }

    /// Publishes an event about `object`, unless one with the same reason and note was published within [`WINDOW`].
    /// Use this for a lasting condition, which every reconciliation finds again. A failure is only logged.
    pub(crate) async fn publish_once(&self, object: &ObjectReference, notice: Notice<'_>) {
        let dedup_key = blake3::hash(format!("{}/{}", notice.reason, notice.note).as_bytes());
        self.publish_within_limits(object, notice, Some(dedup_key)).await;
    }

    /// Publishes an event about `object`, for something that has just changed. A failure is only logged.
    pub(crate) async fn publish(&self, object: &ObjectReference, notice: Notice<'_>) {
        self.publish_within_limits(object, notice, None).await;
    }

    /// Publishes the event unless its budget or the overall limit is used up, or its budget has an event with the same
    /// `dedup_key`. Without that key, the event may be repeated.
    async fn publish_within_limits(
        &self,
        object: &ObjectReference,
        notice: Notice<'_>,
        dedup_key: Option<blake3::Hash>,
    ) {
        let uid = object.uid.as_deref().unwrap_or_default();
        let (recent, budget) = match notice.type_ {
            EventType::Normal => (&self.normal, blake3::hash(uid.as_bytes())),
            EventType::Warning => (&self.warnings, blake3::hash(format!("{uid}/{}", notice.reason).as_bytes())),
        };
        // The event is recorded before the request, so that the checks of concurrent callers count it.
        let is_allowed =
            recent.lock().unwrap_or_else(PoisonError::into_inner).try_record(budget, dedup_key, Instant::now());
        if !is_allowed {
            return;
        }
        let Notice { type_, action, reason, note } = notice;
        let event = Event {
            type_,
            reason: reason.to_owned(),
            note: Some(truncate(clean(note), MAX_NOTE)),
            action: action.to_owned(),
            secondary: None,
        };
        self.metrics.count_write(WriteKind::Event);
        // A new recorder each time. A `Recorder` merges similar events into a series, and ignores their notes when it
        // compares them. A shared one would therefore repeat the old note.
        let recorder = Recorder::new(self.client.clone(), self.reporter.clone());
        if let Err(error) = recorder.publish(&event, object).await {
            // A deleted namespace accepts no events, which is not worth a warning.
            if !is_deleted(&self.client, object.namespace.as_deref().unwrap_or_default()).await {
                tracing::warn!(
                    target: log_target::EVENTS,
                    name = object.name,
                    reason,
                    "cannot publish an event: {}",
                    describe(&error)
                );
            }
            recent.lock().unwrap_or_else(PoisonError::into_inner).allow_again(budget, dedup_key);
        }
    }
}

/// The events of the last [`WINDOW`], oldest first.
#[derive(Default)]
struct Recent(VecDeque<RecentEvent>);

struct RecentEvent {
    at: Instant,
    /// Events with the same hash share [`MAX_EVENTS_OF_OBJECT`]. It covers the object's UID, and a warning's reason.
    budget: blake3::Hash,
    /// The hash of reason and note. None if the event may be repeated.
    dedup_key: Option<blake3::Hash>,
}

impl Recent {
    /// Records an event. Returns false instead if it is a repetition or exceeds a limit.
    fn try_record(&mut self, budget: blake3::Hash, dedup_key: Option<blake3::Hash>, now: Instant) -> bool {
        while self.0.front().is_some_and(|event| now.duration_since(event.at) >= WINDOW) {
            self.0.pop_front();
        }
        let in_budget = || self.0.iter().filter(|event| event.budget == budget);
        let is_repeated = dedup_key.is_some() && in_budget().any(|event| event.dedup_key == dedup_key);
        let is_allowed = !is_repeated && self.0.len() < MAX_EVENTS && in_budget().count() < MAX_EVENTS_OF_OBJECT;
        if is_allowed {
            self.0.push_back(RecentEvent { at: now, budget, dedup_key });
        }
        is_allowed
    }

    /// Forgets the `dedup_key` of an event that could not be published, so that the next attempt is no repetition. The
    /// failed event still counts against the limits.
    fn allow_again(&mut self, budget: blake3::Hash, dedup_key: Option<blake3::Hash>) {
        let failed = self.0.iter_mut().filter(|event| event.budget == budget && event.dedup_key == dedup_key);
        for event in failed {
            event.dedup_key = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_deduplicated_and_bounded() {
        let mut recent = Recent::default();
        let now = Instant::now();
        let hash = |number: usize| blake3::hash(&number.to_le_bytes());
        assert!(recent.try_record(hash(0), Some(hash(0)), now));
        assert!(!recent.try_record(hash(0), Some(hash(0)), now), "repeated");
        recent.allow_again(hash(0), Some(hash(0)));
        assert!(recent.try_record(hash(0), Some(hash(0)), now), "the first attempt failed");
        assert!((2..MAX_EVENTS_OF_OBJECT).all(|_| recent.try_record(hash(0), None, now)));
        assert!(!recent.try_record(hash(0), None, now), "too many about this object");
        assert!((MAX_EVENTS_OF_OBJECT..MAX_EVENTS).all(|object| recent.try_record(hash(object), Some(hash(0)), now)));
        assert!(!recent.try_record(hash(MAX_EVENTS), None, now), "too many");
        assert!(recent.try_record(hash(0), Some(hash(0)), now + WINDOW), "later");
        assert_eq!(recent.0.len(), 1);
    }
}
