//! Sums up a [`FilesStatus`] for the condition `FilesApplied`. Performs no I/O.
//!
//! A condition has only one reason. If one key is pending and a pod has refused another key, for example, the user must
//! see the refusal. So failures come before states that end by themselves.
//!
//! A ConfigMap's `trial()` is None if another failure, such as a failed write, has replaced the rollout's message in
//! the ConfigMap's status.

use overlay_api::reason::Reason;
use overlay_api::resource::{ConfigMapState, FileState, RolloutState, ways_on};

use super::summary::FilesStatus;
use crate::problem::Problem;

impl FilesStatus {
    /// The worst reason why the condition is false. None if it is true.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let file_in = |state| self.files.iter().find(|file| file.state == state);
        let config_map_in = |state| self.config_maps.iter().find(|config_map| config_map.state == state);
        let rollout_in = |state| self.config_maps.iter().find(|config_map| config_map.trial_state() == Some(state));

        if let Some(file) = file_in(FileState::Refused) {
            return Some(Problem { reason: Reason::FilesRefused, message: file.summary() });
        }
        // A rollback also makes the ConfigMap `Failed`, so test for it first.
        if let Some(config_map) = rollout_in(RolloutState::RolledBack) {
            let message = format!("{}. To go on, {}", config_map.problem(), ways_on());
            return Some(Problem { reason: Reason::FilesRolledBack, message });
        }
        // Unhealthy pods leave the key `Pending`, but are a failure.
        if let Some(file) = self.files.iter().find(|file| file.unhealthy > 0) {
            return Some(Problem { reason: Reason::FilesUnhealthy, message: file.summary() });
        }
        if let Some(config_map) = config_map_in(ConfigMapState::Failed) {
            return Some(Problem { reason: Reason::FilesNotWritten, message: config_map.problem() });
        }
        // The remaining states are no failures. A trial also makes the ConfigMap `Pending`, so test for it first.
        if let Some(config_map) = self.config_maps.iter().find(|config_map| config_map.trial().is_some()) {
            return Some(Problem { reason: Reason::FilesRollingOut, message: config_map.problem() });
        }
        if let Some(config_map) = config_map_in(ConfigMapState::Pending) {
            return Some(Problem { reason: Reason::FilesPending, message: config_map.problem() });
        }
        file_in(FileState::Pending).map(|file| Problem { reason: Reason::FilesPending, message: file.summary() })
    }
}
