//! Keeps [`Tracked`] up to date: what the mesh and the kubelet say about the version that a follower should have.
//!
//! The driver may spend a minute on one download or reload, and the watch must be read meanwhile. So the tracker runs
//! beside the driver. It decides nothing: it records each input in the [`VersionSelector`], which the driver then asks.
//!
//! | Input | What it says | How it is read |
//! | --- | --- | --- |
//! | the followed key | the version for all pods | watched |
//! | the key of the new version | the version that a rollout tries on its canaries | watched, if the token permits |
//! | the key of the [`Target`] | which of the two this pod should have | watched, if the token permits |
//! | the kubelet's volumes | the version to use while the mesh or the operator is down | polled |
//! | the token | which keys may be watched | polled |

mod volume_poll;
mod staleness;

use std::convert::Infallible;
use std::time::SystemTime;

use overlay_client::{Change, Value, ValueError, ValueState, Values};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::options::{FollowOptions, ReportOptions};
use super::selector::VersionSelector;
use crate::changes::{Changes, Event};
use crate::content::Revision;
use crate::log::Log;
use crate::report::application_of;
use crate::target::{FollowerId, Target, TargetKeys};
use crate::timing::KUBELET_POLL_INTERVAL;
use staleness::StalenessLog;
use volume_poll::VolumePoll;

/// The tracker's latest knowledge, for the driver and the reporter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tracked {
    /// The value of the followed key. None while the key is absent or unknown.
    value: Option<Value>,
    /// The value that a rollout offers to its canaries.
    new_version: Option<Value>,
    pub(super) selector: VersionSelector,
    /// When the mesh started, or last lost data. None until a daemon has answered.
    pub(super) remembers_since: Option<SystemTime>,
}

impl Tracked {
    pub(super) fn new(selector: VersionSelector) -> Self {
        Self { selector, ..Self::default() }
    }

    pub(super) fn has_daemon_answered(&self) -> bool {
        self.remembers_since.is_some()
    }

    /// Finds the write that the selector has chosen, `revision`, in the followed key or the rollout's new version. None
    /// if neither has it.
    pub(super) fn value(&self, revision: Revision) -> Option<&Value> {
        self.value.iter().chain(&self.new_version).find(|value| value.version() == revision.key_version)
    }

    fn set_value(&mut self, value: Option<Value>) {
        self.value = value;
        self.pass_values_to_selector();
    }

    fn set_new_version(&mut self, value: Option<Value>) {
        self.new_version = value;
        self.pass_values_to_selector();
    }

    /// Forgets the values of a watch that has ended. The next watch sends those that still exist.
    fn forget_watch(&mut self) {
        self.value = None;
        self.new_version = None;
        self.pass_values_to_selector();
        self.selector.handle_doubt();
    }

    fn pass_values_to_selector(&mut self) {
        let of_key = self.value.as_ref().map(Revision::of);
        // The rollout may still reject its new version.
        let new_version = self.new_version.as_ref().map(|value| Revision::of(value).on_trial());
        self.selector.handle_values(of_key, new_version);
    }
}

/// The keys of the target and the new version, and the id by which a target names this follower as a canary.
#[derive(Debug, PartialEq, Eq)]
struct TargetAccess {
    keys: TargetKeys,
    follower: FollowerId,
}

pub(super) struct Tracker<'a> {
    values: &'a Values,
    options: &'a FollowOptions,
    /// When the follower started.
    began: Instant,
    tracked: &'a watch::Sender<Tracked>,
    /// None unless the token permits reading targets.
    target_access: Option<TargetAccess>,
    volumes: VolumePoll<'a>,
    staleness: StalenessLog<'a>,
}

impl<'a> Tracker<'a> {
    pub(super) fn new(
        values: &'a Values,
        options: &'a FollowOptions,
        log: &'a Log,
        began: Instant,
        tracked: &'a watch::Sender<Tracked>,
    ) -> Self {
        let volumes = VolumePoll::new(options.own_volume.as_ref(), log);
        let staleness = StalenessLog::new(options, log);
        Self { values, options, began, tracked, target_access: None, volumes, staleness }
    }

    /// Targets are watched only with `report`, which has the token and the name that identify this follower.
    ///
    /// # Errors
    /// The mesh refuses the token of the first watch, and `retries_refusals` is off.
    pub(super) async fn run(mut self, report: Option<&ReportOptions>) -> Result<Infallible, ValueError> {
        self.update_target_access(report);
        let mut changes = self.open_watch();
        // A pod retries a refusal, since the kubelet may bring a new token.
        if self.options.retries_refusals {
            changes.retry_refusals();
        }

        // The first poll comes before the first event, so that a pod can start without the mesh.
        loop {
            let next_poll = Instant::now() + KUBELET_POLL_INTERVAL;
            if let Some(volumes) = self.volumes.read_if_switched().await {
                self.update(|tracked| tracked.selector.handle_volumes(volumes));
            }
            let needs_other_keys = self.update_target_access(report);
            if needs_other_keys {
                self.handle_end_of_watch();
                changes = self.open_watch();
                // Only a refusal at the start may end the follower.
                changes.retry_refusals();
            }
            self.watch_until(next_poll, &mut changes).await?;
        }
    }

    /// Handles events until the next poll is due. The watch gets a turn even if the last poll took longer than that.
    async fn watch_until(&mut self, next_poll: Instant, changes: &mut Changes) -> Result<(), ValueError> {
        loop {
            tokio::select! {
                event = changes.next() => self.handle_event(event?),
                () = sleep_until(next_poll) => {}
            }
            if Instant::now() >= next_poll {
                return Ok(());
            }
        }
    }

    /// Edits [`Tracked`], and wakes the driver and the reporter if that makes a difference.
    fn update(&self, edit: impl FnOnce(&mut Tracked)) {
        self.tracked.send_if_modified(|tracked| {
            let before = tracked.clone();
            edit(tracked);
            *tracked != before
        });
    }

    fn open_watch(&self) -> Changes {
        let mut keys = vec![(&self.options.key).into()];
        if let Some(access) = &self.target_access {
            keys.push(access.keys.both.clone());
        }
        Changes::new(self.values.clone(), keys)
    }

    /// Reads the token, which the kubelet may have replaced. Returns whether the access to targets has changed. A token
    /// that can't be read leaves the access as it is.
    fn update_target_access(&mut self, report: Option<&ReportOptions>) -> bool {
        let Some(report) = report else { return false };
        let Ok(token) = report.token.read() else { return false };
        let keys = TargetKeys::of(self.options.key.as_str()).filter(|keys| keys.are_granted_by(&token));
        let access =
            keys.map(|keys| TargetAccess { keys, follower: FollowerId::of(&application_of(&token), &report.name) });
        if access == self.target_access {
            return false;
        }
        match access {
            Some(_) => self.update(|tracked| tracked.selector.expect_targets()),
            None => self.update(|tracked| tracked.selector.forget_targets()),
        }
        self.target_access = access;
        true
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Change(Change::Set(value)) => self.handle_value(value.key(), Some(&value)),
            Event::Change(Change::Removed(key)) | Event::Expired(key) => self.handle_value(&key, None),
            Event::Change(Change::State(state)) => self.handle_state(state),
            // `Change` is non-exhaustive. It has no further variants so far.
            Event::Change(_) => {}
            Event::Interrupted(error) => {
                self.staleness.warn(&error.to_string());
                self.handle_end_of_watch();
            }
        }
        let value = self.tracked.borrow().value.as_ref().map(Value::version);
        self.staleness.review(value);
    }

    /// Handles a change of any of the three watched keys. `value` is None if the key was deleted or has expired.
    fn handle_value(&self, key: &str, value: Option<&Value>) {
        match &self.target_access {
            Some(access) if key == access.keys.target.as_str() => self.handle_target(value, access.follower),
            Some(access) if key == access.keys.new_version.as_str() => {
                self.update(|tracked| tracked.set_new_version(value.cloned()));
            }
            _ if key == self.options.key.as_str() => self.update(|tracked| tracked.set_value(value.cloned())),
            _ => {}
        }
    }

    /// A deleted or unreadable target changes nothing. The selector obeys the last one until that is too old.
    fn handle_target(&self, value: Option<&Value>, follower: FollowerId) {
        let Some(content) = value.and_then(Value::bytes) else { return };
        let Some(target) = Target::decode(&content) else { return };
        self.update(|tracked| tracked.selector.handle_target(&target, follower, self.began.elapsed()));
    }

    /// Records whether the watch is current, and whether the mesh has lost data: `remembers_since` then advances.
    fn handle_state(&mut self, state: ValueState) {
        let before = self.tracked.borrow().clone();
        if before.has_daemon_answered() && state.remembers_since() > before.remembers_since {
            self.staleness.handle_data_loss(before.value.as_ref().map(Value::version), &state);
        }
        self.update(|tracked| {
            tracked.remembers_since = tracked.remembers_since.max(state.remembers_since());
            match state.doubt() {
                Some(_) => tracked.selector.handle_doubt(),
                None => tracked.selector.handle_current(self.began.elapsed()),
            }
        });
        self.staleness.handle_state(state);
    }

    fn handle_end_of_watch(&mut self) {
        self.staleness.handle_end_of_watch();
        self.update(Tracked::forget_watch);
    }
}
