//! Follows the values of some keys.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use overlay_core::control::MAX_TOPICS;
use overlay_core::identity::TopicFilter;
use overlay_core::values::{self, Reader};
use tokio::sync::watch;
use tokio::time::timeout;

use super::Values;
use super::cache::{Feed, Health};
use super::receiver::Receiver;
use super::types::{Change, Value, ValueError, ValueState};
use crate::elapsed::ElapsedClock;

/// How many changes a reader takes at a time.
const MAX_BATCH: usize = 256;

/// All values of some keys, and then their changes. It reconnects by itself, and then delivers what has changed meanwhile.
///
/// A watch that is read slowly skips versions. Nothing is queued for it.
pub struct Watch {
    feed: Arc<Feed>,
    health: watch::Receiver<Health>,
    reader: Reader,
    taken: VecDeque<values::Change>,
}

impl Values {
    /// Watches from 1 to 64 keys, or prefixes such as `flags/*`. If no daemon answers in time, the watch begins anyway, and
    /// soon says that it is not current.
    ///
    /// # Errors
    /// The token doesn't allow to read these keys.
    pub async fn watch(&self, mut keys: Vec<TopicFilter>) -> Result<Watch, ValueError> {
        keys.sort();
        keys.dedup();
        if keys.is_empty() || keys.len() > MAX_TOPICS {
            return Err(ValueError::Invalid(format!("name 1 to {MAX_TOPICS} keys or prefixes, not {}", keys.len())));
        }
        let mut clock = ElapsedClock::new(self.connector.clock);
        let feed = self.cache.feed((self.tenant, &self.token, keys.clone()), clock.time().now, |id, health| {
            Receiver { values: self.clone(), keys, id, health, clock: Mutex::new(clock) }.run()
        })?;
        let mut health = feed.health.subscribe();
        let _ = timeout(self.timeout, health.wait_for(|health| !matches!(health, Health::Connecting(_)))).await;
        if let Health::Ended(error) = &*health.borrow() {
            return Err(error.clone());
        }
        let reader = feed.with_mirror(|mirror| mirror.reader()).ok_or_else(ended)?;
        Ok(Watch { feed, health, reader, taken: VecDeque::new() })
    }

    /// All values of some keys or prefixes, in the order of their keys.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn list(&self, keys: Vec<TopicFilter>) -> Result<(Vec<Value>, ValueState), ValueError> {
        let mut watch = self.watch(keys).await?;
        loop {
            if let Health::Connecting(error) = &*watch.health.borrow_and_update() {
                return Err(error
                    .clone()
                    .unwrap_or_else(|| ValueError::Unavailable("no daemon has answered".to_owned())));
            }
            let (listed, has_source) = watch.feed.with_mirror(|it| (it.list(), it.has_source())).ok_or_else(ended)?;
            if let Some((entries, state)) = listed {
                return match (state.explain_unknown(), state.doubt) {
                    (Some(unknown), _) => Err(ValueError::Unknown(unknown)),
                    (None, Some(doubt)) if has_source == Some(true) => {
                        Err(ValueError::Unknown(super::out_of_sight(doubt.cause)))
                    }
                    (None, _) => Ok((entries.into_iter().map(Value).collect(), ValueState(state))),
                };
            }
            watch.changed().await?;
        }
    }
}

fn ended() -> ValueError {
    ValueError::Unavailable("the watch has ended".to_owned())
}

impl Watch {
    /// Waits for the next change. Cancel safe.
    ///
    /// # Errors
    /// The watch has ended for a reason that no other daemon can mend, such as an expired token.
    pub async fn next(&mut self) -> Result<Change, ValueError> {
        loop {
            match self.taken.pop_front() {
                Some(values::Change::State(state)) => return Ok(Change::State(ValueState(state))),
                Some(values::Change::Entry(entry)) if entry.is_tombstone() => {
                    return Ok(Change::Removed(entry.key().into()));
                }
                Some(values::Change::Entry(entry)) => return Ok(Change::Set(Value(entry))),
                None => self.taken = self.next_batch().await?.into(),
            }
        }
    }

    /// For a source that is about to wait until its keys are unknown. Any version may change this.
    ///
    /// # Errors
    /// That would never happen.
    #[doc(hidden)]
    pub fn require_source(&self) -> Result<(), ValueError> {
        if self.feed.with_mirror(|mirror| mirror.has_source()).flatten() == Some(false) {
            let why = "these keys have no source, so they never become unknown: add their prefix to values.sources";
            return Err(ValueError::Invalid(why.to_owned()));
        }
        Ok(())
    }

    /// Waits for one or more changes, for the sidecar. Any version may change this.
    #[doc(hidden)]
    pub async fn next_batch(&mut self) -> Result<Vec<values::Change>, ValueError> {
        loop {
            self.health.mark_unchanged();
            let read = self.feed.with_mirror(|mirror| mirror.read(&mut self.reader, MAX_BATCH)).ok_or_else(ended)?;
            let slow = "the watch was not read for longer than deletions are remembered: watch again";
            let changes = read.map_err(|_| ValueError::Unavailable(slow.to_owned()))?;
            if !changes.is_empty() {
                return Ok(changes);
            }
            self.changed().await?;
        }
    }

    async fn changed(&mut self) -> Result<(), ValueError> {
        if let Health::Ended(error) = &*self.health.borrow() {
            return Err(error.clone());
        }
        self.health.changed().await.map_err(|_| ended())
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}
