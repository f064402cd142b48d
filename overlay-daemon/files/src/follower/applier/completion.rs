//! Decides when a follower with `--once` can end. Such a follower runs before a program starts, to provide its files.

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
    /// The path has the key's version.
    Applied,
    /// The path has files, but no current daemon says that they are the key's. They usually come from an earlier run.
    Unconfirmed,
    /// There are no files, and a current daemon has no value.
    NoValue,
    /// The version with this hash was refused.
    Refused(ObjectName),
}

impl Applier {
    pub(crate) fn completion(&self) -> Completion {
        let is_round_under_way = self.next.is_some();
        if is_round_under_way {
            return Completion::Working;
        }
        let Some(Revision { key_version, content, .. }) = self.wanted_revision() else {
            return self.completion_without_value();
        };
        match &self.outcome().problem {
            Some(problem) if problem.refuses(key_version) => Completion::Refused(content),
            _ if self.files.applied_key_version() == Some(key_version) => self.completion_with_value(),
            _ => Completion::Working,
        }
    }

    /// Whether a run with `--once` can end now that the path has the watch's value.
    fn completion_with_value(&self) -> Completion {
        // A first run takes whatever its daemon has, as any read does, so that a program can start in a partial outage.
        if !self.files.had_files_at_start {
            return Completion::Applied;
        }
        // A later run is to bring the files up to date, and a daemon that is cut off may only repeat the old ones.
        match self.watched.health {
            WatchHealth::Awaited => Completion::Working,
            WatchHealth::Doubtful => Completion::Unconfirmed,
            WatchHealth::CurrentSince(_) => Completion::Applied,
        }
    }

    /// Whether a run with `--once` can end although the watch has no value that is believed.
    fn completion_without_value(&self) -> Completion {
        // The mesh may still deliver a value: the daemon has not answered yet, or its value will be believed shortly.
        let awaits_daemon = matches!(self.watched.health, WatchHealth::Awaited);
        if awaits_daemon || self.believed_from().is_some() {
            return Completion::Working;
        }

        // An earlier run may have installed files, and stopped before the program accepted them. This run then tries
        // once to notify the program. That attempt is due at time zero. If it fails, the next one is due later, and the
        // run doesn't wait for that.
        let awaits_first_notification = self.notify_at() == Some(Duration::ZERO);
        if awaits_first_notification {
            return Completion::Working;
        }

        // The program can start with whatever the path has, even with a single file that somebody else has changed.
        if self.has_files() || self.files.has_edited_file {
            return Completion::Unconfirmed;
        }

        // Only a daemon that is current can tell that the key has no value.
        match self.watched.health {
            WatchHealth::CurrentSince(_) => Completion::NoValue,
            WatchHealth::Awaited | WatchHealth::Doubtful => Completion::Working,
        }
    }
}
