//! Watches the key, its target and the kubelet's volumes, and says when the files may be old.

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

/// The pause between two looks at what the kubelet writes: the volumes and the token.
const KUBELET_INTERVAL: Duration = Duration::from_secs(5);

/// What the mesh and the kubelet offer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tracked {
    /// None while the key is absent or unknown.
    value: Option<Value>,
    new_version: Option<Value>,
    pub(super) selector: VersionSelector,
    /// Since when the mesh has lost no write. None until a daemon has answered.
    pub(super) remembers_since: Option<SystemTime>,
}

impl Tracked {
    pub(super) fn new(selector: VersionSelector) -> Self {
        Self { selector, ..Self::default() }
    }

    /// The value of the mesh with this revision.
    pub(super) fn value(&self, revision: Revision) -> Option<&Value> {
        self.value.iter().chain(&self.new_version).find(|value| value.version() == revision.version)
    }
}

/// The targets that a token grants, and the follower's id in them.
#[derive(Debug, PartialEq, Eq)]
struct Subscription {
    keys: TargetKeys,
    follower: FollowerId,
}

pub(super) struct Tracker<'a> {
    values: &'a Values,
    options: &'a FollowOptions,
    log: &'a Log,
    /// The selector's time has begun at this instant.
    began: Instant,
    tracked: Tracked,
    subscription: Option<Subscription>,
    /// The versions of the kubelet's volumes that were last read.
    volume_versions: Vec<PathBuf>,
    /// None until the present watch has sent a state.
    state: Option<ValueState>,
    /// A watch keeps a value that the mesh has lost.
    forgotten: Option<Version>,
    mesh_warning: LastWarning,
    volume_warning: LastWarning,
}

impl<'a> Tracker<'a> {
    pub(super) fn new(values: &'a Values, options: &'a FollowOptions, log: &'a Log, began: Instant) -> Self {
        Self {
            values,
            options,
            log,
            began,
            tracked: Tracked::default(),
            subscription: None,
            volume_versions: Vec::new(),
            state: None,
            forgotten: None,
            mesh_warning: LastWarning::default(),
            volume_warning: LastWarning::default(),
        }
    }

    /// Keeps `sender` current. Only a follower that reports gets targets.
    ///
    /// # Errors
    /// The first watch is refused.
    pub(super) async fn run(
        mut self,
        report: Option<&ReportOptions>,
        sender: &watch::Sender<Tracked>,
    ) -> Result<Infallible, ValueError> {
        self.tracked = sender.borrow().clone();
        self.update_subscription(report);
        let mut changes = self.watch();
        if self.options.retries_refusals {
            changes.retry_refusals();
        }
        let mut looks_at = Instant::now();
        loop {
            if looks_at <= Instant::now() {
                looks_at = Instant::now() + KUBELET_INTERVAL;
                self.read_volumes().await;
                if self.update_subscription(report) {
                    self.handle_end_of_watch();
                    changes = self.watch();
                    changes.retry_refusals();
                }
            }
            if *sender.borrow() != self.tracked {
                sender.send_replace(self.tracked.clone());
            }
            tokio::select! {
                event = changes.next() => self.handle_event(event?),
                () = sleep_until(looks_at) => {}
            }
        }
    }

    fn watch(&self) -> Changes {
        let mut keys = vec![(&self.options.key).into()];
        keys.extend(self.subscription.as_ref().map(|subscription| subscription.keys.both.clone()));
        Changes::new(self.values.clone(), keys)
    }

    /// Returns whether the token has gained or lost the right to targets.
    fn update_subscription(&mut self, report: Option<&ReportOptions>) -> bool {
        let Some(report) = report else { return false };
        let Ok(token) = report.token.read() else { return false };
        let keys = TargetKeys::of(self.options.key.as_str()).filter(|keys| keys.are_granted_by(&token));
        let subscription =
            keys.map(|keys| Subscription { keys, follower: FollowerId::of(&application_of(&token), &report.name) });
        if subscription == self.subscription {
            return false;
        }
        match subscription {
            Some(_) => self.tracked.selector.expect_targets(),
            None => self.tracked.selector.forget_targets(),
        }
        self.subscription = subscription;
        true
    }

    async fn read_volumes(&mut self) {
        let Some(volume) = self.options.own_volume.clone() else { return };
        let known = self.volume_versions.clone();
        let read = blocking(move || {
            let versions = volume.versions()?;
            if versions == known { Ok(None) } else { Ok(Some((versions, volume.read()?))) }
        });
        match read.await {
            Ok(Some((versions, volumes))) => {
                self.volume_versions = versions;
                self.tracked.selector.handle_volumes(volumes);
                self.volume_warning.clear();
            }
            Ok(None) | Err(SyncError::Changed(_)) => {}
            Err(error) => self.volume_warning.raise(self.log, format!("the kubelet's volume is unusable: {error}")),
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Change(Change::Set(value)) => self.handle_value(value.key(), Some(&value)),
            Event::Change(Change::Removed(key)) | Event::Expired(key) => self.handle_value(&key, None),
            Event::Change(Change::State(state)) => self.handle_state(state),
            Event::Change(_) => {}
            Event::Interrupted(error) => {
                self.warn(&error.to_string());
                self.handle_end_of_watch();
            }
        }
        match self.state.as_ref().map(|state| self.why_old(state)) {
            Some(Some(cause)) => self.warn(&cause),
            Some(None) if self.mesh_warning.clear() => {
                self.log.info(format!("the mesh has a current value for {}", self.options.key));
            }
            _ => {}
        }
    }

    fn handle_value(&mut self, key: &str, value: Option<&Value>) {
        let tracked = &mut self.tracked;
        match &self.subscription {
            Some(Subscription { keys, follower }) if key == keys.target.as_str() => {
                if let Some(target) = value.and_then(Value::bytes).and_then(|content| Target::decode(&content)) {
                    tracked.selector.handle_target(&target, *follower, self.began.elapsed());
                }
                return;
            }
            Some(Subscription { keys, .. }) if key == keys.new_version.as_str() => tracked.new_version = value.cloned(),
            _ if key == self.options.key.as_str() => tracked.value = value.cloned(),
            _ => return,
        }
        let new_version = tracked.new_version.as_ref().map(|value| Revision::of(value).on_trial());
        tracked.selector.handle_values(tracked.value.as_ref().map(Revision::of), new_version);
    }

    fn handle_state(&mut self, state: ValueState) {
        let tracked = &mut self.tracked;
        if tracked.remembers_since.is_some() && state.remembers_since() > tracked.remembers_since {
            self.forgotten = tracked.value.as_ref().filter(|value| is_older(value, &state)).map(Value::version);
        }
        tracked.remembers_since = tracked.remembers_since.max(state.remembers_since());
        match state.doubt() {
            Some(_) => tracked.selector.handle_doubt(),
            None => tracked.selector.handle_current(self.began.elapsed()),
        }
        self.state = Some(state);
    }

    fn handle_end_of_watch(&mut self) {
        self.state = None;
        self.tracked.value = None;
        self.tracked.new_version = None;
        self.tracked.selector.handle_values(None, None);
        self.tracked.selector.handle_doubt();
    }

    fn warn(&mut self, cause: &str) {
        let consequence = match self.options.own_volume {
            Some(_) => "may get changes only from the kubelet, some minutes late",
            None => "is left as it is, and may be old or missing",
        };
        self.mesh_warning.raise(self.log, format!("{} {consequence}: {cause}", self.options.path.display()));
    }

    fn why_old(&self, state: &ValueState) -> Option<String> {
        let key = &self.options.key;
        match (state.doubt(), state.unknown(), &self.tracked.value) {
            (Some(doubt), ..) => Some(doubt.to_string()),
            (None, Some(unknown), _) => Some(unknown.to_string()),
            (None, None, None) => Some(format!("{key} has no value")),
            (None, None, Some(value)) if self.forgotten == Some(value.version()) => {
                Some(format!("the mesh may have lost {key}"))
            }
            (None, None, Some(_)) => None,
        }
    }
}

/// Whether a value was written before the time since which the mesh remembers.
fn is_older(value: &Value, state: &ValueState) -> bool {
    Some(SystemTime::UNIX_EPOCH + Duration::from_millis(value.version().unix_ms())) < state.remembers_since()
}
