//! Follows the values of some keys.

use std::collections::VecDeque;
use std::sync::Arc;

use overlay_core::control::MAX_TOPICS;
use overlay_core::identity::TopicFilter;
use overlay_core::time::Time;
use overlay_core::values::{self, Mirror, ReadError, Reader};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::Values;
use super::cache::{Audience, Feed, Health, Opened, Owner, ended};
use super::credential::Credential;
use super::receiver::Receiver;
use super::types::{Change, Value, ValueError, ValueState};
use crate::error::Rejection;

/// How many changes a reader takes at a time.
const MAX_BATCH: usize = 256;

/// All values of some keys, and then their changes. It reconnects by itself, and then delivers what has changed meanwhile.
///
/// A watch that is read slowly skips versions. Nothing is queued for it.
pub struct Watch {
    feed: Arc<Feed>,
    health: watch::Receiver<Health>,
    news: Arc<Notify>,
    reader: Reader,
    taken: VecDeque<values::Change>,
    max_bytes: u64,
}

/// The keys of a list or watch, in their order.
pub(super) fn checked_keys(mut keys: Vec<TopicFilter>) -> Result<Vec<TopicFilter>, ValueError> {
    keys.sort();
    keys.dedup();
    if keys.is_empty() || keys.len() > MAX_TOPICS {
        return Err(ValueError::Invalid(format!("name 1 to {MAX_TOPICS} keys or prefixes, not {}", keys.len())));
    }
    Ok(keys)
}

impl Values {
    /// Watches from 1 to 64 keys, or prefixes such as `flags/*`. If no daemon answers in time, the watch begins anyway, and
    /// soon says that it is not current.
    ///
    /// # Errors
    /// The token doesn't allow to read these keys.
    pub async fn watch(&self, keys: Vec<TopicFilter>) -> Result<Watch, ValueError> {
        let keys = checked_keys(keys)?;
        let mut audience = self.copy_audience();
        let is_copied = |credential: Arc<Credential>| {
            credential.allows(&keys, self.cache.time().unix_ms)
                && self.cache.takes_watch(&audience, &credential.hash, &keys)
        };
        if !self.copy_credential()?.is_some_and(is_copied) {
            audience.keys = Some(keys.clone());
        }
        let mut watch = self.open(audience, keys)?;
        timeout(self.timeout, watch.begin()).await.unwrap_or(Ok(()))?;
        Ok(watch)
    }

    /// Those who share the copy of this token.
    pub(super) fn copy_audience(&self) -> Audience {
        Audience { tenant: self.tenant, owner: Owner::of(&self.token), keys: None }
    }

    pub(super) fn open(&self, audience: Audience, keys: Vec<TopicFilter>) -> Result<Watch, ValueError> {
        let is_copy = audience.keys.is_none();
        let max_bytes = self.max_watched_bytes;
        let run = |link| {
            let connector = Arc::clone(&self.connector);
            Receiver { connector, cache: Arc::clone(&self.cache), token: self.token.clone(), link, is_copy, max_bytes }
                .run()
        };
        let Opened { feed, reader, news } = self.cache.open(audience.clone(), keys, run)?;
        if is_copy {
            self.copies.keep(audience, &feed);
        }
        Ok(Watch { health: feed.link.health.subscribe(), feed, news, reader, taken: VecDeque::new(), max_bytes })
    }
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
        if self.with_mirror(|mirror, reader, _| mirror.has_source(reader))? == Some(false) {
            let why = "these keys have no source, so they never become unknown: add their prefix to values.sources";
            return Err(ValueError::Invalid(why.to_owned()));
        }
        Ok(())
    }

    /// Waits for one or more changes, for the sidecar. Any version may change this.
    #[doc(hidden)]
    pub async fn next_batch(&mut self) -> Result<Vec<values::Change>, ValueError> {
        loop {
            let changes = self.read()?;
            if !changes.is_empty() {
                return Ok(changes);
            }
            self.changed().await?;
        }
    }

    /// Waits until a read of its keys may have another answer, for the sidecar. Any version may change this.
    #[doc(hidden)]
    pub async fn skip_changes(&mut self) -> Result<(), ValueError> {
        // Not every such change is one that a watch is told, such as that the mesh has forgotten a key.
        if self.read()?.is_empty() {
            self.changed().await?;
            self.read()?;
        }
        Ok(())
    }

    fn read(&mut self) -> Result<Vec<values::Change>, ValueError> {
        let read = self.feed.cache.with_mirror(self.feed.link.id, |mirror, _| mirror.read(&mut self.reader, MAX_BATCH));
        read.ok_or_else(ended)?.map_err(|error| self.explain(error))
    }

    pub(super) fn with_mirror<T>(&self, work: impl FnOnce(&mut Mirror, &Reader, Time) -> T) -> Result<T, ValueError> {
        let worked = self.feed.cache.with_mirror(self.feed.link.id, |mirror, time| match mirror.error(&self.reader) {
            Some(error) => Err(error),
            None => Ok(work(mirror, &self.reader, time)),
        });
        worked.ok_or_else(ended)?.map_err(|error| self.explain(error))
    }

    pub(super) fn health(&self) -> Health {
        self.health.borrow().clone()
    }

    /// Waits until a daemon has begun to send its keys.
    async fn begin(&mut self) -> Result<(), ValueError> {
        loop {
            if let Health::Ended(error) = self.health() {
                return Err(error);
            }
            if self.with_mirror(|mirror, reader, _| mirror.has_begun(reader))? {
                return Ok(());
            }
            self.changed().await?;
        }
    }

    /// Waits until the mirror or the feed may have news for it.
    pub(super) async fn changed(&mut self) -> Result<(), ValueError> {
        if let Health::Ended(error) = self.health() {
            return Err(error);
        }
        tokio::select! {
            biased;
            () = self.news.notified() => Ok(()),
            changed = self.health.changed() => changed.map_err(|_| ended()),
        }
    }

    fn explain(&self, error: ReadError) -> ValueError {
        match error {
            ReadError::TooSlow => ValueError::Unavailable(
                "the watch was not read for longer than deletions are remembered: watch again".to_owned(),
            ),
            ReadError::TooLarge => ValueError::Unknown(format!(
                "the watched values take more than {} MiB: watch fewer keys, or raise this process's memory limit",
                self.max_bytes >> 20
            )),
            ReadError::Forbidden => ValueError::Rejected(Rejection {
                code: 403,
                name: "forbidden".into(),
                message: "the new token does not allow to read these keys: add them to values.read of its holder"
                    .into(),
                retry_after: None,
            }),
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.feed.cache.close(self.feed.link.id, &self.reader);
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}
