//! Decides when a follower with `--once` can end. Such a follower runs before a program starts, to provide its files.
//!
//! The watch's value is *believed* once it can't be a stale value from a lagging daemon. Only then is it wanted.
//!
//! `content` is the hash of a version's files, and a *key version* identifies one write of the key. The *wanted*
//! revision is the write that should be in place. Points in time are durations since the follower started.

use std::time::Duration;

use overlay_client::ObjectName;

use super::Applier;
use crate::content::Revision;
use crate::follower::freshness::WatchHealth;

/// Whether a run with `--once` can end, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Completion {
    /// The run must continue.
    Working,
    /// The path has the key's version. Or the mesh has no usable value, and the path has the files of an earlier run.
    HasFiles,
    /// There are no files, and a current daemon has no value.
    NoValue,
    /// The version with this hash was refused.
    Refused(ObjectName),
}

impl Applier {
    /// Whether a run with `--once` can end now.
    pub(crate) fn completion(&self) -> Completion {
        if self.next.is_some() {
            return Completion::Working;
        }
        let Some(Revision { key_version, content, .. }) = self.wanted_revision() else {
            return self.completion_without_value();
        };
        match &self.outcome().problem {
            Some(problem) if problem.refuses(key_version) => Completion::Refused(content),
            _ if self.files.applied_key_version() == Some(key_version) => Completion::HasFiles,
            _ => Completion::Working,
        }
    }

    /// Whether a run with `--once` can end although the watch has no value that is believed.
    fn completion_without_value(&self) -> Completion {
        let will_believe_value = self.believed_from().is_some();
        // The program gets one notification of an earlier run's unaccepted files before the run ends. That notification
        // is due at time zero, and a failure moves the next one to a later time, for which the run doesn't wait.
        let awaits_first_notification = self.notify_at() == Some(Duration::ZERO);
        match self.watched.health {
            WatchHealth::Awaited => Completion::Working,
            _ if will_believe_value || awaits_first_notification => Completion::Working,
            _ if self.has_files() || self.files.has_edited_file => Completion::HasFiles,
            WatchHealth::CurrentSince(_) => Completion::NoValue,
            WatchHealth::Doubtful => Completion::Working,
        }
    }
}
