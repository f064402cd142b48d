//! What the user of a follower asks for.

use std::path::PathBuf;
use std::time::Duration;

use overlay_client::{Token, Topic};

use super::late_inputs::RetryPolicy;
use super::notify::NotifyUrl;
use super::own_volume::{LatestVolumes, OwnVolume};
use super::signal::ProcessSignal;
use super::unpack::Limits;

/// What is followed, and how.
#[derive(Clone, Debug)]
pub struct FollowOptions {
    /// The key.
    pub key: Topic,
    /// The file or folder, as an absolute path. If it is a folder or ends with `/`, and the value is a file, that file is put
    /// into it under the last part of the key.
    pub path: PathBuf,
    /// A shell command that sees each version first, at `$OVERLAY_CANDIDATE`.
    pub check: Option<String>,
    /// How the program is told of a new version.
    pub reload: Option<Reload>,
    /// How long a command or a notification may take.
    pub reload_timeout: Duration,
    /// What a version may take.
    pub limits: Limits,
    /// The mode of the files. Without it, each keeps that of the file which it replaces, and a new one gets 644.
    pub mode: Option<u32>,
    /// Whether a folder keeps its previous version for slow readers. By default, only one above 1 MiB does.
    pub keep_previous: Option<bool>,
    /// An absolute path below which the follower keeps its state. By default, that is beside the program's folder.
    pub state_dir: Option<PathBuf>,
    /// Whether refusals are retried, as in a pod: that of the mesh to let the token read the key, which is otherwise an error at
    /// the start, and that of the program to take a version.
    pub retries_refusals: bool,
    /// The pod's volume whose place the path takes.
    pub own_volume: Option<OwnVolume>,
}

impl FollowOptions {
    /// Follows `key` without a check, and tells nobody.
    #[must_use]
    pub fn new(key: Topic, path: PathBuf) -> Self {
        let limits = Limits { bytes: 1 << 30, files: 100_000 };
        Self {
            key,
            path,
            check: None,
            reload: None,
            reload_timeout: Duration::from_secs(60),
            limits,
            mode: None,
            keep_previous: None,
            state_dir: None,
            retries_refusals: false,
            own_volume: None,
        }
    }

    pub(super) fn latest_volumes(&self) -> Option<&LatestVolumes> {
        self.own_volume.as_ref()?.latest.as_ref()
    }

    pub(super) fn retry_policy(&self) -> RetryPolicy {
        let has_other_inputs = self.latest_volumes().is_some_and(|latest| latest.has_other_inputs);
        match self.reload {
            Some(Reload::Signal(_)) if has_other_inputs => RetryPolicy::RepeatSignal,
            _ if has_other_inputs => RetryPolicy::Patient,
            _ if self.retries_refusals => RetryPolicy::Once,
            _ => RetryPolicy::Never,
        }
    }

    /// Whether both followers switch their files together, and notify the program once.
    pub(super) fn switches_with(&self, other: &Self) -> bool {
        let is_command = matches!(self.reload, Some(Reload::Exec(_)));
        let both_have_latest = self.latest_volumes().is_some() && other.latest_volumes().is_some();
        both_have_latest && self.reload == other.reload && !is_command
    }
}

/// How a program is told of a new version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reload {
    /// By a shell command.
    Exec(String),
    /// By a POST.
    Notify(NotifyUrl),
    /// By a signal.
    Signal(ProcessSignal),
}

/// How a follower reports.
#[derive(Clone, Debug)]
pub struct ReportOptions {
    /// Its name in a status, such as that of its pod. It has no `/`.
    pub name: String,
    /// The client's token, whose right to report names the application.
    pub token: Token,
    /// For how long it still counts after it was killed.
    pub ttl: Duration,
}
