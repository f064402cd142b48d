//! Delivers the values of some keys, and then their changes.
//!
//! A watch has no queue that could overflow. It is a position in a mirror, and takes changes from there when
//! the application asks for them. Lists, and reads that add a key to the copy, use a watch for a moment too.

use std::collections::VecDeque;
use std::sync::Arc;

use overlay_protocol::client::values::{self, Mirror, ReadError, Reader};
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::time::Time;
use overlay_protocol::values::Kind;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::error::ValueError;
use super::mirror_spec::MirrorStatus;
use super::monitor::{CONFIRM_EVERY, Reporter, WatchMonitor};
use super::types::{Change, Value, ValueState};
use super::views::{MirrorHandle, OpenedReader};
use crate::error::Rejection;

/// How many bytes of changes a watch takes from its mirror at a time. It keeps them even if they are replaced meanwhile.
const BATCH_BYTES: usize = 64 << 10;

/// All values of some keys, and then their changes. It reconnects by itself, and then delivers what has changed meanwhile.
///
/// A watch that is read slowly skips versions. Nothing is queued for it.
pub struct Watch {
    handle: Arc<MirrorHandle>,
    status: watch::Receiver<MirrorStatus>,
    mirror_changed: Arc<Notify>,
    reader: Reader,
    /// The rest of the last batch, which [`Self::next`] has not returned yet.
    batch: VecDeque<values::Change>,
    /// The memory limit of all mirrors, for the error that names it.
    max_bytes: u64,
    /// The kind of the entry that [`Self::next`] has last returned.
    last_kind: Option<Kind>,
    /// None until the application asks for a monitor.
    reporter: Option<Reporter>,
}

impl Watch {
    pub(super) fn new(opened: OpenedReader, max_bytes: u64) -> Self {
        let OpenedReader { handle, reader, changed } = opened;
        let status = handle.signals.status.subscribe();
        Self {
            handle,
            status,
            mirror_changed: changed,
            reader,
            batch: VecDeque::new(),
            max_bytes,
            last_kind: None,
            reporter: None,
        }
    }

    /// Waits for the next change. Cancel safe.
    ///
    /// # Errors
    /// The watch has ended for a reason that no other daemon can mend, such as an expired token.
    pub async fn next(&mut self) -> Result<Change, ValueError> {
        loop {
            if let Some(change) = self.batch.pop_front() {
                self.last_kind = if let values::Change::Entry(entry) = &change { Some(entry.kind()) } else { None };
                if let (values::Change::State(_), Some(reporter)) = (&change, &mut self.reporter) {
                    reporter.handle_caught_up();
                }
                return Ok(public_change(change));
            }
            let batch =
                if self.reporter.is_some() { self.next_reported_batch().await } else { self.next_batch().await };
            self.batch = batch.inspect_err(|_| self.reporter = None)?.into();
        }
    }

    /// Returns a handle that says whether the application's copy of these values is current. A change counts as handled
    /// when [`Self::next`] is called again.
    pub fn monitor(&mut self) -> WatchMonitor {
        self.reporter.get_or_insert_with(Reporter::new).monitor.clone()
    }

    /// Like [`Self::next_batch`], and keeps the monitors up to date meanwhile.
    async fn next_reported_batch(&mut self) -> Result<Vec<values::Change>, ValueError> {
        loop {
            let Some(reporter) = &mut self.reporter else { return self.next_batch().await };
            reporter.handle_caught_up();
            // The state is read first, so that the changes include all that it vouches for.
            let now = reporter.now();
            let state = self.with_mirror(|mirror, reader, time| {
                mirror.handle_timeout(time);
                mirror.state(reader)
            })?;
            let changes = self.take_changes(BATCH_BYTES)?;
            let bytes: u64 = changes.iter().map(entry_bytes).sum();
            if let Some(reporter) = &mut self.reporter {
                reporter.handle_batch(state.as_ref(), bytes < BATCH_BYTES as u64, now);
                if changes.is_empty() {
                    reporter.handle_caught_up();
                }
            }
            if !changes.is_empty() {
                return Ok(changes);
            }
            timeout(CONFIRM_EVERY, self.changed()).await.unwrap_or(Ok(()))?;
        }
    }

    /// Whether the last change of [`Self::next`] was the end of a lifetime, and no deletion. Any version may change this.
    #[doc(hidden)]
    #[must_use]
    pub fn was_expiry(&self) -> bool {
        self.last_kind == Some(Kind::Expired)
    }

    /// Whether the last change of [`Self::next`] has removed a key because the mesh has lost it. Any version may change this.
    #[doc(hidden)]
    #[must_use]
    pub fn was_loss(&self) -> bool {
        self.last_kind == Some(Kind::Forgotten)
    }

    /// What it watches. Any version may change this.
    #[doc(hidden)]
    #[must_use]
    pub fn keys(&self) -> &[TopicFilter] {
        self.reader.keys()
    }

    /// The memory that it takes besides its keys and the mirror. Any version may change this.
    #[doc(hidden)]
    #[must_use]
    pub fn own_bytes(&self) -> usize {
        self.reader.footprint()
    }

    /// Checks that the watched keys have a source. A source calls this before it waits for its keys to become unknown.
    /// Any version may change this.
    ///
    /// # Errors
    /// The keys have no source, so they will never become unknown.
    #[doc(hidden)]
    pub fn require_source(&self) -> Result<(), ValueError> {
        let has_source = self.with_mirror(|mirror, reader, _| mirror.has_source(reader))?;
        if has_source == Some(false) {
            let why = "these keys have no source, so they never become unknown: add their prefix to values.sources";
            return Err(ValueError::Invalid(why.to_owned()));
        }
        Ok(())
    }

    /// Waits for one or more changes. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    pub async fn next_batch(&mut self) -> Result<Vec<values::Change>, ValueError> {
        self.next_batch_of(BATCH_BYTES).await
    }

    /// Like [`Self::next_batch`], for a batch that ends with the entry that reaches `max_bytes`.
    #[doc(hidden)]
    pub async fn next_batch_of(&mut self, max_bytes: usize) -> Result<Vec<values::Change>, ValueError> {
        loop {
            let changes = self.take_changes(max_bytes)?;
            if !changes.is_empty() {
                return Ok(changes);
            }
            self.changed().await?;
        }
    }

    /// Waits until a read of the watched keys may have another answer. This is for the sidecar, and any version may
    /// change it.
    #[doc(hidden)]
    pub async fn skip_changes(&mut self) -> Result<(), ValueError> {
        let skipped = self.take_changes(BATCH_BYTES)?;
        if skipped.is_empty() {
            // Any wakeup counts. An answer can differ without a change for the watch, as when the mesh loses a key that has a source.
            self.changed().await?;
            self.take_changes(BATCH_BYTES)?;
        }
        Ok(())
    }

    /// Waits until a daemon has begun to send the watched keys.
    pub(super) async fn wait_until_begun(&mut self) -> Result<(), ValueError> {
        loop {
            self.check_not_ended()?;
            if self.has_begun()? {
                return Ok(());
            }
            self.changed().await?;
        }
    }

    /// Waits until the mirror can answer for the watched keys, or until its task has failed to reach a daemon.
    pub(super) async fn wait_until_loaded(&mut self) -> Result<(), ValueError> {
        loop {
            if matches!(self.status(), MirrorStatus::Retrying(_)) {
                return Ok(());
            }
            let state = self.with_mirror(|mirror, reader, _| mirror.state(reader))?;
            if state.is_some() {
                return Ok(());
            }
            self.changed().await?;
        }
    }

    /// Returns what `list` makes of the watched keys, once the daemon has sent them. Fails at once if no daemon is
    /// sending them.
    pub(super) async fn into_list<T>(
        mut self,
        list: impl Fn(&mut Mirror, &[TopicFilter], Time) -> Option<T>,
    ) -> Result<T, ValueError> {
        let no_answer = || ValueError::Unavailable("no daemon has answered".to_owned());
        loop {
            match self.status() {
                MirrorStatus::Connecting => return Err(no_answer()),
                MirrorStatus::Retrying(error) => return Err(error),
                MirrorStatus::Streaming | MirrorStatus::Ended(_) => {}
            }
            if !self.has_begun()? {
                return Err(no_answer());
            }
            let list = self.with_mirror(|mirror, reader, time| list(mirror, reader.keys(), time))?;
            if let Some(list) = list {
                return Ok(list);
            }
            self.changed().await?;
        }
    }

    /// Runs `work` on the mirror. Fails if the mirror has ended this watch.
    pub(super) fn with_mirror<T>(&self, work: impl FnOnce(&mut Mirror, &Reader, Time) -> T) -> Result<T, ValueError> {
        let result = self.handle.views.with_mirror(self.handle.id, |mirror, time| match mirror.error(&self.reader) {
            Some(error) => Err(error),
            None => Ok(work(mirror, &self.reader, time)),
        });
        let result = result.ok_or_else(ValueError::watch_ended)?;
        result.map_err(|error| self.explain(error))
    }

    fn take_changes(&mut self, max_bytes: usize) -> Result<Vec<values::Change>, ValueError> {
        let result = self.handle.views.with_mirror(self.handle.id, |mirror, time| {
            // The mirror's timer doesn't count the time for which the machine has slept.
            mirror.handle_timeout(time);
            mirror.read(&mut self.reader, max_bytes)
        });
        let result = result.ok_or_else(ValueError::watch_ended)?;
        result.map_err(|error| self.explain(error))
    }

    fn has_begun(&self) -> Result<bool, ValueError> {
        self.with_mirror(|mirror, reader, _| mirror.has_begun(reader))
    }

    /// Waits until the mirror or its status may have changed.
    async fn changed(&mut self) -> Result<(), ValueError> {
        self.check_not_ended()?;
        tokio::select! {
            biased;
            () = self.mirror_changed.notified() => Ok(()),
            changed = self.status.changed() => changed.map_err(|_| ValueError::watch_ended()),
        }
    }

    fn status(&self) -> MirrorStatus {
        self.status.borrow().clone()
    }

    fn check_not_ended(&self) -> Result<(), ValueError> {
        match self.status() {
            MirrorStatus::Ended(error) => Err(error),
            _ => Ok(()),
        }
    }

    fn explain(&self, error: ReadError) -> ValueError {
        match error {
            ReadError::TooSlow => ValueError::Unavailable(
                "the watch was not read for longer than deletions are remembered: watch again".to_owned(),
            ),
            ReadError::TooLarge => ValueError::Unknown(format!(
                "the watched values take more than {} MiB, or more than is free: watch fewer keys, or \
                 raise this process's memory limit",
                self.max_bytes >> 20
            )),
            ReadError::Forbidden(keys) => ValueError::Rejected(Rejection {
                code: 403,
                name: "forbidden".into(),
                message: format!(
                    "the new token does not allow reading these keys: add them to values.read of its holder. Key: {keys}"
                ),
                retry_after: None,
            }),
        }
    }
}

fn entry_bytes(change: &values::Change) -> u64 {
    if let values::Change::Entry(entry) = change { entry.memory() } else { 0 }
}

fn public_change(change: values::Change) -> Change {
    match change {
        values::Change::State(state) => Change::State(ValueState(state)),
        values::Change::Entry(entry) if entry.is_tombstone() => Change::Removed(entry.key().into()),
        values::Change::Entry(entry) => Change::Set(Value(entry)),
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.handle.views.close_reader(self.handle.id, &self.reader);
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}
