//! A source that keeps running. It syncs when the input changes, after a data loss, and before its values expire.

use std::convert::Infallible;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use overlay_client::{Change, ObjectName, REPORT_PREFIX, TopicFilter, Unknown, Value, ValueError, ValueState};
use tokio::time::Instant;

use super::error::SyncError;
use super::input::Input;
use super::publish::Source;
use crate::changes::{Changes, Event, is_permanent_rejection};
use crate::content::content_name;
use crate::log::LastWarning;
use crate::retry::{backoff, wait_until};

const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// If the keys are still unknown this long after a sync, they have become unknown again.
const UNKNOWN_RETRY: Duration = Duration::from_secs(10);
/// A source that owns its key lets other content stand for this long. The watch may only be behind.
const RESTORE_DELAY: Duration = Duration::from_secs(5);
/// Values with a tiny lifetime are not renewed more often than this.
const SHORTEST_RENEWAL: Duration = Duration::from_millis(250);

/// When the next sync is due, if the input stays as it is.
#[derive(Debug, Default)]
struct Schedule {
    due: Option<Instant>,
    /// When the values need a new lifetime, even if the input can't be synced.
    renewal: Option<Instant>,
    /// When to sync again, for as long as the keys are unknown.
    unknown_due: Option<Instant>,
    remembers_since: Option<SystemTime>,
    drift: Drift,
    /// The lifetime that the user has chosen. A value's own also covers the time of its upload.
    ttl: Option<Duration>,
}

/// Notices that the key of a source which owns it has other content than was written.
#[derive(Debug, Default)]
struct Drift {
    written: Option<ObjectName>,
    watched: Option<ObjectName>,
    restore_at: Option<Instant>,
}

impl Drift {
    fn handle_written(&mut self, content: Option<ObjectName>, now: Instant) {
        self.written = content;
        self.restore_at = None;
        self.handle_watched(self.watched, now);
    }

    fn handle_watched(&mut self, content: Option<ObjectName>, now: Instant) {
        self.watched = content;
        let has_drifted = self.written.is_some() && self.written != self.watched;
        self.restore_at = has_drifted.then(|| self.restore_at.unwrap_or(now + RESTORE_DELAY));
    }
}

impl Schedule {
    fn next(&self) -> Option<Instant> {
        [self.due, self.unknown_due, self.drift.restore_at].into_iter().flatten().min()
    }

    fn sync_by(&mut self, time: Instant) {
        self.due = Some(self.due.map_or(time, |due| due.min(time)));
    }

    fn handle_attempt(&mut self, now: Instant) {
        self.due = None;
        self.unknown_due = self.unknown_due.map(|_| now + UNKNOWN_RETRY);
    }

    /// The watch is not read while a sync waits for a writer, so it may show this write too late for a short lifetime.
    fn handle_write(&mut self, now: Instant) {
        self.renewal = self.ttl.and_then(|ttl| now.checked_add(SHORTEST_RENEWAL.max(ttl / 2)));
    }

    /// Renews a value at half its lifetime. Both ends of that are times of the mesh, so this machine's clock may be wrong.
    fn handle_value(&mut self, value: &Value, now: Instant) {
        self.drift.handle_watched(Some(content_name(value)), now);
        let written = SystemTime::UNIX_EPOCH + Duration::from_millis(value.version().unix_ms());
        let lifetime = value.expires().and_then(|expires| expires.duration_since(written).ok());
        let lifetime = lifetime.into_iter().chain(self.ttl).min();
        if let Some(time) = lifetime.and_then(|lifetime| now.checked_add(SHORTEST_RENEWAL.max(lifetime / 2))) {
            self.renewal = Some(self.renewal.map_or(time, |renewal| renewal.min(time)));
            self.sync_by(time);
        }
    }

    fn handle_state(&mut self, state: &ValueState, keys: &TopicFilter, now: Instant) {
        if state.remembers_since() > self.remembers_since {
            self.remembers_since = state.remembers_since();
            self.sync_by(now);
        }
        let needs_source = match state.unknown() {
            Some(Unknown::Unfilled(prefix)) => keys.covers(prefix),
            Some(Unknown::LostContent(_)) => true,
            _ => false,
        };
        self.unknown_due = needs_source.then(|| self.unknown_due.unwrap_or(now));
    }
}

impl Source {
    /// Keeps the keys equal to the input until the future is dropped. The token must also allow reading them.
    ///
    /// What somebody else writes or deletes stays until the next sync, so that two sources never fight. But see
    /// [`Input::OWNS_ITS_KEY`].
    ///
    /// # Errors
    /// The mesh refuses the token or the request before any sync has worked. Every other failure is logged and retried.
    pub async fn keep_synced<I: Input>(&self, input: &mut I) -> Result<Infallible, SyncError> {
        let mut changes = Changes::new(self.values.clone(), vec![self.keys.clone()]);
        // The values of an earlier run may be about to expire.
        let mut schedule = Schedule { ttl: self.ttl, renewal: Some(Instant::now()), ..Schedule::default() };
        let mut backoff = backoff(LONGEST_PAUSE);
        let mut warning = LastWarning::default();
        let mut file_warnings = Vec::new();
        let mut has_synced = false;
        loop {
            self.wait_until_due(input, &mut changes, &mut schedule).await?;
            let synced = self.sync(input).await;
            let content = synced.as_ref().map(|synced| synced.content);
            input.handle_result(content);
            let owned_content = if I::OWNS_ITS_KEY { content.ok().flatten() } else { None };
            schedule.drift.handle_written(owned_content, Instant::now());
            schedule.handle_attempt(Instant::now());
            match synced {
                Ok(synced) => {
                    has_synced = true;
                    schedule.handle_write(Instant::now());
                    backoff.reset();
                    warning.clear();
                    for new in synced.warnings.iter().filter(|text| !file_warnings.contains(*text)) {
                        self.log.warn(new.clone());
                    }
                    self.log.info(synced.to_string());
                    file_warnings = synced.warnings;
                }
                Err(SyncError::Value(error)) if !has_synced && is_permanent_rejection(&error) => {
                    return Err(error.into());
                }
                Err(error) => {
                    warning.raise(&self.log, format!("{} is not synced, and is tried again: {error}", self.keys));
                    schedule.sync_by(Instant::now() + backoff.next_delay());
                    if error.is_withheld() {
                        self.renew_if_due(&mut schedule).await;
                    }
                }
            }
        }
    }

    async fn renew_if_due(&self, schedule: &mut Schedule) {
        let Some(renewal) = schedule.renewal else { return };
        if renewal > Instant::now() {
            schedule.sync_by(renewal);
            return;
        }
        match self.renew().await {
            Ok(()) => schedule.handle_write(Instant::now()),
            Err(ValueError::Unknown(_)) => {} // There is no whole version to keep.
            Err(error) => self.log.warn(format!("the last version of {} is not renewed: {error}", self.keys)),
        }
    }

    async fn wait_until_due(
        &self,
        input: &mut impl Input,
        changes: &mut Changes,
        schedule: &mut Schedule,
    ) -> Result<(), SyncError> {
        // The first sync comes after the first state. So the mesh can't lose it unnoticed.
        let may_sync = schedule.remembers_since.is_some();
        let mut changed = pin!(input.changed());
        let mut warning = LastWarning::default();
        loop {
            let event = tokio::select! {
                () = &mut changed, if may_sync => return Ok(()),
                () = wait_until(schedule.next()), if schedule.remembers_since.is_some() => return Ok(()),
                event = changes.next() => event?,
            };
            match event {
                Event::Change(Change::Set(value)) if !value.key().starts_with(REPORT_PREFIX) => {
                    schedule.handle_value(&value, Instant::now());
                }
                Event::Change(Change::State(state)) => {
                    schedule.handle_state(&state, &self.keys, Instant::now());
                    self.log.doubt(state.doubt().map(|doubt| doubt.to_string()));
                    if let Some(doubt) = state.doubt() {
                        warning.raise(&self.log, format!("{} may be missing in the mesh: {doubt}", self.keys));
                    }
                }
                Event::Change(Change::Removed(_)) | Event::Expired(_) => {
                    schedule.drift.handle_watched(None, Instant::now())
                }
                Event::Change(_) => {}
                Event::Interrupted(error) => {
                    self.log.doubt(Some(error.to_string()));
                    warning.raise(&self.log, format!("cannot watch {}: {error}", self.keys));
                }
            }
        }
    }
}
