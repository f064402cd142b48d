//! A source that keeps running. It syncs when the input changes, after a data loss, and before its values expire.

use std::convert::Infallible;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use overlay_client::{Change, REPORT_PREFIX, TopicFilter, Unknown, Value, ValueError, ValueState};
use tokio::time::Instant;

use super::drift::{Drift, Fingerprint};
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

impl Schedule {
    fn next(&self) -> Option<Instant> {
        [self.due, self.unknown_due].into_iter().flatten().min()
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
        let fingerprint = Fingerprint::new(content_name(value), value.content_type().unwrap_or_default());
        self.drift.handle_set(value.key(), value.version(), fingerprint, now);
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
            // Keys that the mesh has lost are nobody's change.
            self.drift = Drift::default();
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
    /// What somebody else writes or deletes stays until the next sync, so that two sources never fight. The source only
    /// warns of it. But see [`Input::OWNS_ITS_KEYS`].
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
            input.handle_result(synced.as_ref().map(|synced| synced.content));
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
                    if let Some(changed) = schedule.drift.handle_sync(synced.written)
                        && I::OWNS_ITS_KEYS
                    {
                        let message = format!("{changed}, which is undone: edit the source of {} instead", self.keys);
                        input.handle_restored(&message).await;
                        self.log.warn(message);
                    }
                }
                Err(SyncError::Value(error)) if !has_synced && is_permanent_rejection(&error) => {
                    return Err(error.into());
                }
                Err(error) => {
                    schedule.drift.handle_failed_sync();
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
            Ok(true) => schedule.handle_write(Instant::now()),
            Ok(false) => {}                   // The next failed attempt looks again.
            Err(ValueError::Unknown(_)) => {} // There is no whole version to keep.
            Err(error) => self.log.warn(format!("the last version of {} is not renewed: {error}", self.keys)),
        }
    }

    async fn wait_until_due<I: Input>(
        &self,
        input: &mut I,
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
                () = wait_until(schedule.drift.due()) => {
                    if I::OWNS_ITS_KEYS {
                        return Ok(());
                    }
                    if let Some(changed) = schedule.drift.take_changes() {
                        self.log.warn(format!("{changed}, which the next sync of {} undoes", self.keys));
                    }
                    continue;
                }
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
                Event::Change(Change::Removed(key)) | Event::Expired(key) => {
                    schedule.drift.handle_removed(&key, Instant::now());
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
