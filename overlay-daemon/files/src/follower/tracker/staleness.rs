//! Warns when a follower's files may become stale, and logs the recovery.

use std::time::{Duration, SystemTime};

use overlay_client::{ValueState, Version};

use crate::follower::options::FollowOptions;
use crate::log::{LastWarning, Log};

/// Call the `handle_*` methods as things happen, and [`Self::review`] after each event of the watch.
///
/// Each `value` is the key version that the watch shows for the followed key, if it shows one.
pub(super) struct StalenessLog<'a> {
    options: &'a FollowOptions,
    log: &'a Log,
    /// Whether the watch may miss writes or lack keys. None until the present watch has sent a state.
    state: Option<ValueState>,
    /// The write of the followed key, if it predates the mesh's last data loss. An open watch still shows that write,
    /// although the mesh may no longer have it.
    possibly_lost: Option<Version>,
    warning: LastWarning,
}

impl<'a> StalenessLog<'a> {
    pub(super) fn new(options: &'a FollowOptions, log: &'a Log) -> Self {
        Self { options, log, state: None, possibly_lost: None, warning: LastWarning::default() }
    }

    pub(super) fn handle_state(&mut self, state: ValueState) {
        self.state = Some(state);
    }

    /// `state` is the first that shows a loss of the mesh's data.
    pub(super) fn handle_data_loss(&mut self, value: Option<Version>, state: &ValueState) {
        self.possibly_lost = value.filter(|value| predates_loss(*value, state));
    }

    pub(super) fn handle_end_of_watch(&mut self) {
        self.state = None;
    }

    /// Logs that the files may be stale, or that they no longer are.
    pub(super) fn review(&mut self, value: Option<Version>) {
        // A watch first delivers the existing values, and then its first state. Until then, a key may only seem absent.
        let Some(state) = &self.state else { return };
        if let Some(cause) = self.cause(state, value) {
            return self.warn(&cause);
        }
        let had_warned = self.warning.clear();
        if had_warned {
            self.log.info(format!("the mesh has a current value for {}", self.options.key));
        }
    }

    /// Logs a warning, unless it is the same as the last.
    pub(super) fn warn(&mut self, cause: &str) {
        // A follower with a kubelet's volume falls back to that volume when it no longer hears from the operator.
        let consequence = match self.options.own_volume {
            Some(_) => "may get changes only from the kubelet, some minutes late",
            None => "is left as it is, and may be old or missing",
        };
        self.warning.raise(self.log, format!("{} {consequence}: {cause}", self.options.path.display()));
    }

    /// Why the files may be stale.
    fn cause(&self, state: &ValueState, value: Option<Version>) -> Option<String> {
        let key = &self.options.key;
        if let Some(doubt) = state.doubt() {
            Some(doubt.to_string())
        } else if let Some(unknown) = state.unknown() {
            Some(unknown.to_string())
        } else if value.is_none() {
            Some(format!("{key} has no value"))
        } else if value == self.possibly_lost {
            Some(format!("the mesh may have lost {key}"))
        } else {
            None
        }
    }
}

/// Whether a value was written before the mesh last lost data.
fn predates_loss(value: Version, state: &ValueState) -> bool {
    let written_at = SystemTime::UNIX_EPOCH + Duration::from_millis(value.unix_ms());
    state.remembers_since().is_some_and(|since| written_at < since)
}
