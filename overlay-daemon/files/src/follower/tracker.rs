//! Feeds the [`VersionSelector`] from the mesh and the kubelet, and warns when the files may be stale.
//!
//! The driver may spend a minute on one download or reload, and the watch must be read meanwhile. So the tracker runs
//! beside the driver, and publishes its latest knowledge as [`Tracked`].
//!
//! The tracker watches the followed key. If the token permits, it also watches the [target](crate::target) and the new
//! version of a rollout. The kubelet's volumes and the token are files, which the tracker polls.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use overlay_client::{Change, Value, ValueError, ValueState, Values, Version};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::options::{FollowOptions, ReportOptions};
use super::selector::VersionSelector;
use crate::blocking::blocking;
use crate::changes::{Changes, Event};
use crate::content::Revision;
use crate::log::{LastWarning, Log};
use crate::report::application_of;
use crate::source::SyncError;
use crate::target::{FollowerId, Target, TargetKeys};
use crate::timing::KUBELET_POLL_INTERVAL;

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
}

/// The target keys that the token may read, and the id by which targets address this follower.
#[derive(Debug, PartialEq, Eq)]
struct TargetAccess {
    keys: TargetKeys,
    follower: FollowerId,
}

pub(super) struct Tracker<'a> {
    values: &'a Values,
    options: &'a FollowOptions,
    log: &'a Log,
    /// When the follower started.
    began: Instant,
    tracked: Tracked,
    mesh: MeshWatch,
    volumes: VolumePoll,
}

/// The state of the watch on the mesh.
#[derive(Default)]
struct MeshWatch {
    /// None unless the token permits reading targets.
    target_access: Option<TargetAccess>,
    /// Whether the watch may miss writes or lack keys. None until the present watch has sent a state.
    state: Option<ValueState>,
    /// The write of the followed key, if it predates the mesh's last data loss. An open watch still shows that write,
    /// although the mesh may no longer have it. The tracker warns for as long as the watch shows that write.
    possibly_lost: Option<Version>,
    /// Keeps the same warning about stale files from being logged twice in a row.
    warning: LastWarning,
}

/// The state of polling the kubelet's volumes.
#[derive(Default)]
struct VolumePoll {
    /// The folders to which the kubelet's `..data` symlinks pointed at the last read.
    data_folders: Vec<PathBuf>,
    warning: LastWarning,
}

impl<'a> Tracker<'a> {
    pub(super) fn new(values: &'a Values, options: &'a FollowOptions, log: &'a Log, began: Instant) -> Self {
        Self {
            values,
            options,
            log,
            began,
            tracked: Tracked::default(),
            mesh: MeshWatch::default(),
            volumes: VolumePoll::default(),
        }
    }

    /// Publishes each change of [`Tracked`] to `sender`. Targets are watched only with `report`, which has the token
    /// and the name that identify this follower.
    ///
    /// # Errors
    /// The first watch is refused, and `retries_refusals` is off.
    pub(super) async fn run(
        mut self,
        report: Option<&ReportOptions>,
        sender: &watch::Sender<Tracked>,
    ) -> Result<Infallible, ValueError> {
        // The driver has put in a selector with the state that an earlier run has saved.
        self.tracked = sender.borrow().clone();
        self.update_target_access(report);
        let mut changes = self.open_watch();
        // These refusals are the mesh's, of the token. A pod retries them, since the kubelet may bring a new token.
        if self.options.retries_refusals {
            changes.retry_refusals();
        }
        let mut next_poll = Instant::now();
        loop {
            // The first poll comes before the first event, so that a pod can start without the mesh.
            if next_poll <= Instant::now() {
                next_poll = Instant::now() + KUBELET_POLL_INTERVAL;
                self.read_volumes().await;
                let needs_new_watch = self.update_target_access(report);
                if needs_new_watch {
                    self.handle_end_of_watch();
                    changes = self.open_watch();
                    // Only a refusal at the start may end the follower, so this watch retries whatever the option says.
                    changes.retry_refusals();
                }
            }
            if *sender.borrow() != self.tracked {
                sender.send_replace(self.tracked.clone());
            }
            tokio::select! {
                event = changes.next() => self.handle_event(event?),
                () = sleep_until(next_poll) => {}
            }
        }
    }

    /// Watches the followed key. If the token permits, one more filter, `both`, adds the target and the new version.
    fn open_watch(&self) -> Changes {
        let mut keys = vec![(&self.options.key).into()];
        keys.extend(self.mesh.target_access.as_ref().map(|access| access.keys.both.clone()));
        Changes::new(self.values.clone(), keys)
    }

    /// Rereads the token, which the kubelet may have replaced. Returns whether the access to targets has changed. The
    /// watch then needs other keys. A token that can't be read leaves the access as it is.
    fn update_target_access(&mut self, report: Option<&ReportOptions>) -> bool {
        let Some(report) = report else { return false };
        let Ok(token) = report.token.read() else { return false };
        let keys = TargetKeys::of(self.options.key.as_str()).filter(|keys| keys.are_granted_by(&token));
        let access =
            keys.map(|keys| TargetAccess { keys, follower: FollowerId::of(&application_of(&token), &report.name) });
        if access == self.mesh.target_access {
            return false;
        }
        match access {
            Some(_) => self.tracked.selector.expect_targets(),
            None => self.tracked.selector.forget_targets(),
        }
        self.mesh.target_access = access;
        true
    }

    /// Hashes the kubelet's volumes if the kubelet has switched any of them.
    async fn read_volumes(&mut self) {
        let Some(volume) = self.options.own_volume.clone() else { return };
        let known_folders = self.volumes.data_folders.clone();
        let read = blocking(move || {
            let folders = volume.data_folders()?;
            if folders == known_folders { Ok(None) } else { Ok(Some((folders, volume.read()?))) }
        });
        match read.await {
            Ok(Some((folders, volumes))) => {
                self.volumes.data_folders = folders;
                self.tracked.selector.handle_volumes(volumes);
                self.volumes.warning.clear();
            }
            // A volume that has changed during the read is read again at the next poll.
            Ok(None) | Err(SyncError::Changed(_)) => {}
            Err(error) => self.volumes.warning.raise(self.log, format!("the kubelet's volume is unusable: {error}")),
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Change(Change::Set(value)) => self.handle_value(value.key(), Some(&value)),
            Event::Change(Change::Removed(key)) | Event::Expired(key) => self.handle_value(&key, None),
            Event::Change(Change::State(state)) => self.handle_state(state),
            // `Change` is non-exhaustive. It has no further variants so far.
            Event::Change(_) => {}
            Event::Interrupted(error) => {
                self.warn_stale(&error.to_string());
                self.handle_end_of_watch();
            }
        }
        self.log_staleness();
    }

    /// Warns when the files may become stale, and logs the recovery.
    fn log_staleness(&mut self) {
        // A watch first delivers the existing values, and then its first state. Until then, a key may only seem absent.
        let Some(state) = &self.mesh.state else { return };
        if let Some(cause) = self.staleness_cause(state) {
            return self.warn_stale(&cause);
        }
        let had_warned = self.mesh.warning.clear();
        if had_warned {
            self.log.info(format!("the mesh has a current value for {}", self.options.key));
        }
    }

    /// Handles a change of any of the three watched keys. `value` is None if the key was deleted or has expired.
    fn handle_value(&mut self, key: &str, value: Option<&Value>) {
        let tracked = &mut self.tracked;
        match &self.mesh.target_access {
            Some(TargetAccess { keys, follower }) if key == keys.target.as_str() => {
                // A deleted or unreadable target changes nothing. The last one stays in force until it lapses.
                if let Some(target) = value.and_then(Value::bytes).and_then(|content| Target::decode(&content)) {
                    tracked.selector.handle_target(&target, *follower, self.began.elapsed());
                }
                return;
            }
            Some(TargetAccess { keys, .. }) if key == keys.new_version.as_str() => tracked.new_version = value.cloned(),
            _ if key == self.options.key.as_str() => tracked.value = value.cloned(),
            _ => return,
        }
        let new_version = tracked.new_version.as_ref().map(|value| Revision::of(value).on_trial());
        tracked.selector.handle_values(tracked.value.as_ref().map(Revision::of), new_version);
    }

    /// Tells the selector whether the watch is current, and detects a data loss: `remembers_since` then advances.
    fn handle_state(&mut self, state: ValueState) {
        let tracked = &mut self.tracked;
        let has_lost_data = tracked.has_daemon_answered() && state.remembers_since() > tracked.remembers_since;
        if has_lost_data {
            self.mesh.possibly_lost =
                tracked.value.as_ref().filter(|value| predates_loss(value, &state)).map(Value::version);
        }
        tracked.remembers_since = tracked.remembers_since.max(state.remembers_since());
        match state.doubt() {
            Some(_) => tracked.selector.handle_doubt(),
            None => tracked.selector.handle_current(self.began.elapsed()),
        }
        self.mesh.state = Some(state);
    }

    /// Forgets the values of the watch that has ended. The next watch sends those that still exist.
    fn handle_end_of_watch(&mut self) {
        self.mesh.state = None;
        self.tracked.value = None;
        self.tracked.new_version = None;
        self.tracked.selector.handle_values(None, None);
        self.tracked.selector.handle_doubt();
    }

    fn warn_stale(&mut self, cause: &str) {
        // With a kubelet's volume, the selector falls back to that volume once the last target has lapsed.
        let consequence = match self.options.own_volume {
            Some(_) => "may get changes only from the kubelet, some minutes late",
            None => "is left as it is, and may be old or missing",
        };
        self.mesh.warning.raise(self.log, format!("{} {consequence}: {cause}", self.options.path.display()));
    }

    /// Why the files may be stale.
    fn staleness_cause(&self, state: &ValueState) -> Option<String> {
        let key = &self.options.key;
        match (state.doubt(), state.unknown(), &self.tracked.value) {
            (Some(doubt), ..) => Some(doubt.to_string()),
            (None, Some(unknown), _) => Some(unknown.to_string()),
            (None, None, None) => Some(format!("{key} has no value")),
            (None, None, Some(value)) if self.mesh.possibly_lost == Some(value.version()) => {
                Some(format!("the mesh may have lost {key}"))
            }
            (None, None, Some(_)) => None,
        }
    }
}

/// Whether a value was written before the mesh last lost data.
fn predates_loss(value: &Value, state: &ValueState) -> bool {
    let written_at = SystemTime::UNIX_EPOCH + Duration::from_millis(value.version().unix_ms());
    state.remembers_since().is_some_and(|since| written_at < since)
}
