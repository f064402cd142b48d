//! Sums up a census for the condition `FilesApplied`. Performs no I/O.

use super::summary::Census;
use crate::api::{ConfigMapState, FileState, RolloutState, ways_on};
use crate::controllers::problem::{Problem, Reason};

impl Census {
    /// The worst reason why the condition is false. None if it is true.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let config_map = |state, reason| {
            let found = self.config_maps.iter().find(|config_map| config_map.state == state)?;
            Some(Problem { reason, message: found.problem() })
        };
        let file = |state, reason| {
            let found = self.files.iter().find(|file| file.state == state)?;
            Some(Problem { reason, message: found.summary() })
        };
        let unhealthy = self.files.iter().find(|file| file.unhealthy > 0);
        let rolled_back = self.config_maps.iter().find(|it| it.trial_state() == Some(RolloutState::RolledBack));
        let rolled_back = rolled_back.map(|found| format!("{}. To go on, {}", found.problem(), ways_on()));
        let rolling_out = self.config_maps.iter().find(|config_map| config_map.trial().is_some());
        file(FileState::Refused, Reason::FilesRefused)
            .or_else(|| rolled_back.map(|message| Problem { reason: Reason::FilesRolledBack, message }))
            .or_else(|| unhealthy.map(|file| Problem { reason: Reason::FilesUnhealthy, message: file.summary() }))
            .or_else(|| config_map(ConfigMapState::Failed, Reason::FilesNotWritten))
            .or_else(|| rolling_out.map(|found| Problem { reason: Reason::FilesRollingOut, message: found.problem() }))
            .or_else(|| config_map(ConfigMapState::Pending, Reason::FilesPending))
            .or_else(|| file(FileState::Pending, Reason::FilesPending))
    }
}
