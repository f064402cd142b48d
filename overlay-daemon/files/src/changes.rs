//! A watch that is opened again whenever it ends.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use overlay_client::{Change, TopicFilter, ValueError, Values, Watch};
use overlay_transport::system::backoff::Backoff;
use tokio::time::sleep;

use crate::retry::backoff;
use crate::timing::LONGEST_WATCH_PAUSE;

#[derive(Debug)]
pub(crate) enum Event {
    Change(Change),
    /// The lifetime of this key's value has ended. A deletion is a [`Change::Removed`].
    Expired(String),
    /// The watch has ended. The next one begins with all values again.
    Interrupted(ValueError),
}

/// The changes of some keys, for as long as it exists.
pub(crate) struct Changes {
    results: BoxStream<'static, Result<Event, ValueError>>,
    was_accepted: bool,
}

struct Watcher {
    values: Values,
    keys: Vec<TopicFilter>,
    watch: Option<Watch>,
    pause: Duration,
    backoff: Backoff,
}

impl Watcher {
    async fn next(&mut self) -> Result<Event, ValueError> {
        let mut watch = match self.watch.take() {
            Some(watch) => watch,
            None => {
                if !self.pause.is_zero() {
                    sleep(self.pause).await;
                }
                self.pause = self.backoff.next_delay();
                self.values.watch(self.keys.clone()).await?
            }
        };
        let mut change = watch.next().await?;
        // Files outlast a loss of the mesh's data, which their users learn of by the next state.
        while watch.was_loss() {
            change = watch.next().await?;
        }
        let event = match change {
            Change::Removed(key) if watch.was_expiry() => Event::Expired(key),
            change => Event::Change(change),
        };
        self.watch = Some(watch);
        Ok(event)
    }
}

impl Changes {
    pub(crate) fn new(values: Values, keys: Vec<TopicFilter>) -> Self {
        let backoff = backoff(LONGEST_WATCH_PAUSE);
        let watcher = Watcher { values, keys, watch: None, pause: Duration::ZERO, backoff };
        let results = stream::unfold(watcher, |mut watcher| async move { Some((watcher.next().await, watcher)) });
        Self { results: results.boxed(), was_accepted: false }
    }

    /// Treats a refusal of the very first watch like a later one.
    pub(crate) fn retry_refusals(&mut self) {
        self.was_accepted = true;
    }

    /// Waits for the next event. Cancel safe.
    ///
    /// # Errors
    /// The very first watch is refused, which shows a mistake in the setup. A later refusal may pass, for example with the
    /// next token.
    pub(crate) async fn next(&mut self) -> Result<Event, ValueError> {
        let ended = || Err(ValueError::Unavailable("the watch has ended".to_owned()));
        match self.results.next().await.unwrap_or_else(ended) {
            Ok(event) => {
                self.was_accepted |=
                    matches!(&event, Event::Change(Change::State(state)) if state.remembers_since().is_some());
                Ok(event)
            }
            Err(error) if !self.was_accepted && is_permanent_rejection(&error) => Err(error),
            Err(error) => Ok(Event::Interrupted(error)),
        }
    }
}

/// Whether the request or its token is wrong, so that a retry won't help.
pub(crate) fn is_permanent_rejection(error: &ValueError) -> bool {
    matches!(error, ValueError::Rejected(rejection) if matches!(rejection.code, 400 | 401 | 403))
}
