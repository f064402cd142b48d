//! Publishes what is in a cache's [`Outbox`], one message at a time, also after its callers have given up.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use overlay_protocol::identity::Topic;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::message::JSON;
use super::outbox::Outbox;
use crate::cache_registry::Invalidation;
use crate::client::Client;
use crate::error::{PublishError, Rejection};
use crate::publish::message::OutgoingMessage;
use crate::retry::backoff;

/// Tells the callers of a batch how it has ended.
type Waiter = watch::Sender<Option<Result<(), PublishError>>>;

pub(super) struct Sender {
    client: Client,
    topic: Topic,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    outbox: Outbox<Waiter>,
    has_task: bool,
    /// Why the last attempt has failed, if it has.
    failure: Option<PublishError>,
}

impl Sender {
    pub(super) fn new(client: Client, topic: Topic) -> Self {
        Self { client, topic, state: Mutex::default() }
    }

    pub(super) fn unsent_keys(&self) -> usize {
        self.lock().outbox.unsent_keys()
    }

    /// Waits until the mesh has accepted the invalidation, in messages that are published after this call.
    pub(super) async fn send(self: &Arc<Self>, invalidation: Invalidation) -> Result<(), PublishError> {
        let mut outcome = self.lock().outbox.add(invalidation).subscribe();
        let has_task = std::mem::replace(&mut self.lock().has_task, true);
        if !has_task {
            self.client.caches().spawn_sender(Task { sender: Arc::clone(self), is_done: false }.run());
        }
        match timeout(self.client.publish_timeout(), outcome.wait_for(Option::is_some)).await {
            Ok(Ok(outcome)) => outcome.clone().unwrap_or(Ok(())),
            Ok(Err(_)) => Err(PublishError::Closed),
            Err(_) => Err(PublishError::Unknown(format!("{}; the cache goes on trying", self.explain()))),
        }
    }

    fn explain(&self) -> String {
        let of_connection = self.client.attempts().last_failure().map(|attempt| attempt.reason);
        let of_message = self.lock().failure.as_ref().map(ToString::to_string);
        of_connection.or(of_message).unwrap_or_else(|| "the mesh has not accepted the keys yet".to_owned())
    }

    /// Returns whether to pause before the next message.
    fn handle_result(&self, result: Result<(), PublishError>) -> bool {
        let mut state = self.lock();
        state.failure = None;
        match result {
            Ok(()) => {
                if let Some(waiter) = state.outbox.handle_accepted() {
                    waiter.send_replace(Some(Ok(())));
                }
            }
            Err(PublishError::TooLarge(_)) => state.outbox.handle_too_large(),
            Err(error @ (PublishError::Rejected(Rejection { code: 400 | 403, .. }) | PublishError::Closed)) => {
                tracing::warn!("invalidating on {} has failed: {error}", self.topic);
                state.outbox.handle_refused().send_replace(Some(Err(error)));
            }
            Err(error) => state.failure = Some(error),
        }
        state.failure.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// It exists while the outbox has keys.
struct Task {
    sender: Arc<Sender>,
    is_done: bool,
}

impl Task {
    async fn run(mut self) {
        let mut backoff = backoff();
        while let Some(payload) = self.next_payload() {
            let message = OutgoingMessage::new(self.sender.topic.clone(), payload).with_header("content-type", JSON);
            // A caller's short timeout must not end attempts before they can succeed.
            let client = self.sender.client.with_publish_timeout(crate::timeouts::PUBLISH);
            let result = client.publish(message).await;
            if self.sender.handle_result(result.map(drop)) {
                sleep(backoff.next_delay()).await;
            }
        }
    }

    fn next_payload(&mut self) -> Option<Bytes> {
        let mut state = self.sender.lock();
        let payload = state.outbox.poll_message();
        self.is_done = payload.is_none();
        state.has_task = !self.is_done;
        payload
    }
}

impl Drop for Task {
    /// If the client is closed or the runtime ends, the callers stop waiting. The next call starts another task.
    fn drop(&mut self) {
        if !self.is_done {
            tracing::warn!("invalidations on {} were not sent, so other replicas may be stale", self.sender.topic);
            let mut state = self.sender.lock();
            state.has_task = false;
            drop(state.outbox.take_waiters());
        }
    }
}
