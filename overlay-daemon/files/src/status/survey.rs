//! Watches some keys and their followers' reports, and says how far the result can be trusted.
//!
//! The [`Tally`] counts the reports, but counts alone can mislead:
//!
//! - A daemon that is cut off may show that all followers have applied a value which is no longer the newest.
//! - After the mesh has lost its data, reports are missing until the followers write again. [`Settling`] times that.
//!
//! In such cases, the survey adds a doubt to the status.

use std::time::{Duration, SystemTime};

use futures::FutureExt;
use overlay_client::{Change, ObjectName, Topic, TopicFilter, Unknown, Value, ValueError, ValueState, Values};
use tokio::time::Instant;

use super::key_status::{Goal, KeyStatus, Verdict};
use super::settling::Settling;
use super::tally::Tally;
use crate::changes::{Changes, Event};
use crate::content::Revision;
use crate::report::{Report, report_keys};
use crate::retry::wait_until;

/// A watch has at most 64 filters, and the reports need one.
const MAX_KEYS: usize = 63;
/// The most queued events that are handled in one batch.
const MAX_BATCH: usize = 4_096;

/// Watches up to 63 keys and their followers' reports in one session. The mesh's capacity for reports bounds the
/// memory.
///
/// Call [`Self::changed`] in a loop, and [`Self::verdict`] or [`Self::status`] after each return. The token must allow
/// reading the keys, and [`report_keys`].
pub struct Survey {
    values: Values,
    /// The surveyed keys, and the filter for all reports.
    filters: Vec<TopicFilter>,
    /// The events of the watch.
    changes: Changes,
    watch: WatchState,
    tally: Tally,
    /// Whether a status is in doubt until the reports have settled.
    awaits_settling: bool,
}

/// How far the present watch can be trusted.
#[derive(Default)]
struct WatchState {
    /// Whether the watch may miss writes or lack keys. None until the initial values have arrived.
    state: Option<ValueState>,
    /// Why the last watch has ended.
    interruption: Option<ValueError>,
    settling: Settling,
}

impl Survey {
    /// A survey of these keys. It connects when it is first polled.
    ///
    /// # Errors
    /// There are more than 63 keys.
    pub fn new(values: Values, keys: &[Topic]) -> Result<Self, ValueError> {
        let reports: TopicFilter = match report_keys().parse() {
            Ok(reports) if keys.len() <= MAX_KEYS => reports,
            _ => return Err(ValueError::Invalid(format!("a survey has at most {MAX_KEYS} keys"))),
        };
        let filters: Vec<TopicFilter> = keys.iter().map(TopicFilter::from).chain([reports]).collect();
        let changes = Changes::new(values.clone(), filters.clone());
        Ok(Self {
            values,
            filters,
            changes,
            watch: WatchState::default(),
            tally: Tally::default(),
            awaits_settling: true,
        })
    }

    /// Keeps counting a follower whose report expires before it has applied the version. Otherwise a wait would succeed
    /// as soon as the lagging followers have died.
    pub fn keep_silent_followers(&mut self) {
        self.tally.keep_silent_followers();
    }

    /// Trusts the reports of a mesh that has just started. This is for a caller that knows which followers must report.
    pub fn skip_settling(&mut self) {
        self.awaits_settling = false;
    }

    /// Waits until a status may have changed. Cancel safe.
    ///
    /// # Errors
    /// The token doesn't allow reading the keys or the reports.
    pub async fn changed(&mut self) -> Result<(), ValueError> {
        loop {
            // The doubt about missing reports ends without an event, so it needs a timer.
            let now = Instant::now();
            let settles_in = if self.has_answer() { self.watch.settling.remaining(now) } else { None };
            let settled_at = settles_in.map(|remaining| now + remaining);
            let event = tokio::select! {
                event = self.changes.next() => event?,
                () = wait_until(settled_at) => return Ok(()),
            };
            self.handle_event(event);

            // A change causes a report from every follower. Batch them, so that the caller computes fewer statuses.
            for _ in 0..MAX_BATCH {
                let Some(event) = self.changes.next().now_or_never() else { break };
                self.handle_event(event?);
            }

            // Don't wake the caller while the initial values are still arriving.
            if self.watch.state.is_some() || self.watch.interruption.is_some() {
                return Ok(());
            }
        }
    }

    /// Whether a daemon has sent all values. Until then, a status has only its `doubt`.
    #[must_use]
    pub fn has_answer(&self) -> bool {
        self.remembers_since().is_some()
    }

    /// When the mesh started, or last lost data. None until a daemon has answered.
    fn remembers_since(&self) -> Option<SystemTime> {
        self.watch.state.as_ref()?.remembers_since()
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Change(Change::Set(value)) => self.handle_value(&value),
            Event::Change(Change::Removed(key)) => self.tally.handle_deleted(&key),
            Event::Expired(key) => self.tally.handle_expired(&key),
            Event::Change(Change::State(state)) => self.handle_state(state),
            // `Change` is non-exhaustive. It has no other variants at present.
            Event::Change(_) => {}
            Event::Interrupted(error) => {
                self.watch = WatchState { interruption: Some(error), ..WatchState::default() };
                self.tally.handle_new_watch();
            }
        }
    }

    /// Handles the daemon's statement of how far its values can be trusted. The first one follows the initial values,
    /// and so marks them as complete.
    fn handle_state(&mut self, state: ValueState) {
        // An open watch still shows values that the mesh has lost, so a data loss needs a new watch.
        let has_lost_data = self.has_answer() && state.remembers_since() > self.remembers_since();
        if has_lost_data {
            self.changes = Changes::new(self.values.clone(), self.filters.clone());
            self.watch = WatchState::default();
            self.tally.handle_new_watch();
            return;
        }
        if let Some(since) = state.remembers_since()
            && let Ok(since_epoch) = since.duration_since(SystemTime::UNIX_EPOCH)
        {
            self.watch.settling.handle_remembers_since(since_epoch, Instant::now());
        }
        self.watch.state = Some(state);
    }

    /// Handles a write of a surveyed key or of a report.
    fn handle_value(&mut self, value: &Value) {
        // A version has the time of its write. `Settling` estimates the mesh's clock from such times.
        let written_ms = value.version().unix_ms();
        self.watch.settling.handle_time(Duration::from_millis(written_ms), Instant::now());
        if self.is_surveyed(value.key()) {
            return self.tally.handle_value(value.key(), Revision::of(value));
        }

        // Any report shows that followers can reach the mesh. Only reports about the surveyed keys are kept.
        let report = value.bytes().and_then(|content| Report::decode(&content));
        if let Some(report) = &report {
            // A follower's first report since the last data loss has no `since_ms`.
            let reporting_since_ms = report.since_ms.unwrap_or(written_ms);
            self.watch.settling.handle_report(Duration::from_millis(reporting_since_ms));
        }
        match report.filter(|report| self.is_surveyed(&report.key)) {
            Some(report) => self.tally.handle_report(value.key(), report),
            // This value may have overwritten a report that was counted.
            None => self.tally.handle_deleted(value.key()),
        }
    }

    fn is_surveyed(&self, key: &str) -> bool {
        self.filters.iter().any(|filter| filter.as_str() == key)
    }

    /// The verdict of [`Self::status`], from cached totals. It is cheap enough to call after each report.
    pub fn verdict(&mut self, key: &Topic, goal: Goal) -> Verdict {
        if !self.has_answer() {
            // The totals would count incomplete values. `status` counts nothing, and has only the doubt.
            return self.status(key).verdict(goal);
        }
        let totals = self.tally.totals(key.as_str());
        totals.verdict(key.as_str(), self.doubt(totals.content).as_deref(), goal)
    }

    /// The status of a surveyed key: its version, the state of each follower, and any doubt.
    #[must_use]
    pub fn status(&self, key: &Topic) -> KeyStatus {
        self.status_against(key, key)
    }

    /// Like `status`, but judges the followers of `key` against the value of the surveyed key `other`. A rollout stores
    /// its new version under a key of its own, and uses this to see which pods have applied that version.
    #[must_use]
    pub fn status_against(&self, key: &Topic, other: &Topic) -> KeyStatus {
        // Count nothing while the initial values are incomplete.
        let empty = Tally::default();
        let tally = if self.has_answer() { &self.tally } else { &empty };
        let status = tally.status_against(key.as_str(), other.as_str());
        KeyStatus { doubt: self.doubt(status.content), ..status }
    }

    /// Why a key's status may be stale or incomplete. `content` is the hash of the key's value, if it has one.
    fn doubt(&self, content: Option<ObjectName>) -> Option<String> {
        let Some(state) = &self.watch.state else {
            return Some(match &self.watch.interruption {
                Some(error) => error.to_string(),
                None => "no daemon has answered".to_owned(),
            });
        };
        if let Some(doubt) = state.doubt() {
            return Some(doubt.to_string());
        }
        // The daemon may lack keys. That matters if this key has no value, or if a full mesh may have dropped reports.
        if let Some(unknown) = state.unknown()
            && (content.is_none() || *unknown == Unknown::Full)
        {
            return Some(unknown.to_string());
        }
        // Reports may still be missing. That matters only if the key has a value that followers could have applied.
        let is_settling =
            self.awaits_settling && content.is_some() && self.watch.settling.remaining(Instant::now()).is_some();
        is_settling
            .then(|| "the mesh has just started or lost its data, so followers may not have reported yet".to_owned())
    }
}

impl std::fmt::Debug for Survey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Survey").field("watched", &self.filters).finish_non_exhaustive()
    }
}
