//! The settings of a follower. They come from the flags of `value follow`, or from the operator.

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
    /// How the program is notified of a new version. With None, the follower only writes the files.
    pub reload: Option<Reload>,
    /// How long a command, including `check`, or a notification may take.
    pub reload_timeout: Duration,
    /// The most bytes and files that a version may have.
    pub limits: Limits,
    /// The mode of all files. By default, a file keeps the mode of the file that it replaces, and a new file gets 644.
    pub mode: Option<u32>,
    /// Whether a folder keeps its previous version until the next change, for a program that is still reading it. By
    /// default, only folders above 1 MiB do. Smaller ones would fit into a ConfigMap, and behave like its volume.
    pub keep_previous: Option<bool>,
    /// An absolute path below which the follower keeps its state. By default, that is beside the program's folder.
    /// The state outlasts a restart, and includes the last good version.
    pub state_dir: Option<PathBuf>,
    /// Whether to retry when the program refuses a version, and when the mesh refuses the token. Pods set this,
    /// because the kubelet may yet deliver a file that the version needs, or a new token.
    ///
    /// Without it, a token that is refused at the start ends the follower.
    pub retries_refusals: bool,
    /// Whether [`run_once`](super::Follower::run_once) does without the files if a current daemon has no value for the
    /// key.
    pub is_optional: bool,
    /// Set if the key holds a ConfigMap that the pod also declares as a volume, which the kubelet updates. The program
    /// mounts `path` instead, and the follower reads the kubelet's volume at its start and when the mesh is
    /// unavailable.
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
            is_optional: false,
            own_volume: None,
        }
    }
}

/// How a program is notified of a new version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reload {
    /// By a shell command. Exit code 0 accepts the version, 75 asks for another attempt, and any other code refuses it.
    Exec(String),
    /// By a POST. A 2xx status accepts the version, a 503 or a closed port is retried, and anything else refuses it.
    Notify(NotifyUrl),
    /// By a signal. The program can't answer a signal, and so can't refuse the version.
    Signal(ProcessSignal),
}

/// How a follower writes its report.
#[derive(Clone, Debug)]
pub struct ReportOptions {
    /// The follower's name in a status, such as the pod's name. It contains no `/`.
    pub name: String,
    /// The token with which the follower connects. A report's key contains the name of the follower's application. The
    /// follower takes that name from the prefix of report keys that this token may write.
    pub token: Token,
    /// The lifetime of a report, which a running follower keeps renewing. A killed follower stays in the status for up
    /// to this long.
    pub ttl: Duration,
}
