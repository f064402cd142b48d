//! The settings of a follower. They come from the flags of `value follow`, or from the operator.
//!
//! The *program* is the process that reads the files.

use std::path::PathBuf;
use std::time::Duration;

use overlay_client::{Token, Topic};

use super::notify::NotifyUrl;
use super::own_volume::OwnVolume;
use super::signal::ProcessSignal;
use super::unpack::Limits;

/// The key that a follower watches, the path that it writes, and how it applies a version.
#[derive(Clone, Debug)]
pub struct FollowOptions {
    /// The key.
    pub key: Topic,
    /// The absolute path of the file or folder. If the path is a folder or ends with `/`, a value that is a single file
    /// goes into that folder, named after the last segment of the key.
    pub path: PathBuf,
    /// A shell command that may refuse a version before it is installed. `$OVERLAY_CANDIDATE` is the staged version.
    pub check: Option<String>,
    /// How the program is notified of a new version.
    pub reload: Option<Reload>,
    /// How long a command or a notification may take.
    pub reload_timeout: Duration,
    /// The size limits of a version.
    pub limits: Limits,
    /// The mode of all files. By default, a file keeps the mode of the file that it replaces, and a new file gets 644.
    pub mode: Option<u32>,
    /// Whether a folder keeps its previous version for slow readers. By default, only folders above 1 MiB do.
    pub keep_previous: Option<bool>,
    /// An absolute path below which the follower keeps its state. By default, that is beside the program's folder.
    pub state_dir: Option<PathBuf>,
    /// Whether to retry when the program refuses a version, and when the mesh refuses the token. Pods set this.
    /// Otherwise, a token that is refused at the start ends the follower.
    pub retries_refusals: bool,
    /// The kubelet's volume of the same ConfigMap. The program mounts `path` instead, and the follower reads this
    /// volume at its start and when the mesh is unavailable.
    pub own_volume: Option<OwnVolume>,
}

impl FollowOptions {
    /// Options that follow `key` without a check and without notifying a program.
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
}

/// How a program is notified of a new version.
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
    /// The follower's name in a status, such as the pod's name. It contains no `/`.
    pub name: String,
    /// The client's token. Its permission to write reports names the application.
    pub token: Token,
    /// The lifetime of a report. A killed follower stays in the status for up to this long.
    pub ttl: Duration,
}
