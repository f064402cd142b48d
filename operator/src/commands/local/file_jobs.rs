//! The jobs that deliver ConfigMaps as files in a local run.
//!
//! In a cluster, the operator writes each ConfigMap into the mesh, and a container in each pod copies it into a volume.
//! Here, tasks of this process do both: a source for each ConfigMap, and a follower for each application. They run the
//! library code of `value sync` and `value follow`. The module `files` starts and stops them.

use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use overlay_api::build;
use overlay_api::resource::{FileMount, OverlayNode};
use overlay_client::{Client, ObjectName, TenantId, TokenFile, TopicFilter};
use overlay_files::follower::{FollowOptions, Follower, Reload, ReportOptions};
use overlay_files::source::{Input, Snapshot, Source, SyncError};
use overlay_files::{DEFAULT_REPORT_TTL, Log, Notice};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::config_maps::Entries;
use super::inputs::Manifests;
use super::plan::{Daemon, Sidecar};

/// The pause after a job has failed. Its daemon or sidecar may not have read a new configuration yet.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The follower's name in `value status`.
pub(super) const FOLLOWER_NAME: &str = "local";

/// The description of a long-running task. An edit of the manifests replaces the jobs that differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Job {
    Source(SourceJob),
    Follower(FollowerJob),
}

/// Keeps a key or a prefix equal to one version of a ConfigMap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SourceJob {
    name: String,
    entries: Entries,
    target: TopicFilter,
    /// The socket of a daemon.
    pub(super) socket: PathBuf,
    tenant: TenantId,
}

/// Keeps the folders of one application equal to their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FollowerJob {
    pub(super) application: String,
    pub(super) folders: Vec<Folder>,
    /// The URL of the application's sidecar.
    url: String,
    token: PathBuf,
    tenant: TenantId,
}

/// An item of `files`, and its folder on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Folder {
    pub(super) file: FileMount,
    pub(super) path: PathBuf,
    /// Whether the run is ready only once the folder has files. False for an optional item, and for a key without a
    /// ConfigMap, which the user may be about to set.
    pub(super) is_awaited: bool,
}

/// A message from a job to the user.
#[derive(Debug)]
pub(super) struct JobNotice {
    pub(super) job: String,
    pub(super) notice: Notice,
}

/// The jobs of all meshes that have a daemon.
pub(super) fn plan(manifests: &Manifests, daemons: &[Daemon], sidecars: &[Sidecar]) -> Vec<Job> {
    let mut jobs = Vec::new();
    for (index, node) in manifests.nodes.iter().enumerate() {
        let Some(daemon) = daemons.iter().find(|daemon| daemon.node == index) else { continue };
        let tenant = build::files_tenant(node);
        for source in build::config_maps(node) {
            let (Some(entries), Some(target)) = (manifests.config_map(node, &source.name), source.target()) else {
                continue;
            };
            jobs.push(Job::Source(SourceJob {
                name: source.name.clone(),
                entries: entries.clone(),
                target: target.clone(),
                socket: daemon.socket.clone(),
                tenant,
            }));
        }
        for sidecar in sidecars.iter().filter(|sidecar| sidecar.mesh == daemon.identity && !sidecar.files.is_empty()) {
            jobs.push(Job::Follower(FollowerJob::new(node, sidecar)));
        }
    }
    jobs
}

impl Job {
    pub(super) fn source(&self) -> Option<&SourceJob> {
        match self {
            Self::Source(source) => Some(source),
            Self::Follower(_) => None,
        }
    }

    pub(super) fn follower(&self) -> Option<&FollowerJob> {
        match self {
            Self::Source(_) => None,
            Self::Follower(follower) => Some(follower),
        }
    }

    /// Runs the job, and retries after each failure, until `stop` is cancelled. A follower then deletes its status
    /// reports from the mesh. A source sets `has_tried` after its first attempt.
    pub(super) async fn run(
        self,
        notices: mpsc::Sender<JobNotice>,
        has_tried: watch::Sender<bool>,
        stop: CancellationToken,
    ) {
        let job = match &self {
            Self::Source(source) => format!("ConfigMap {}", source.name),
            Self::Follower(follower) => follower.application.clone(),
        };
        // Notices are dropped while the queue is full, so that a slow terminal never blocks a job.
        let notify = move |notice| drop(notices.try_send(JobNotice { job: job.clone(), notice }));
        let log = Log::new(notify.clone());
        let mut last_error = String::new();
        let mut last_reported = String::new();
        while !stop.is_cancelled() {
            let error = match &self {
                Self::Source(source) => {
                    stop.run_until_cancelled(source.run(&log, &has_tried)).await.unwrap_or_default()
                }
                Self::Follower(follower) => follower.run(&log, &stop).await,
            };
            // Report an error once, when it occurs for the second time in a row. A single failure may only mean that
            // the daemon or sidecar has not read an edit yet.
            if error == last_error && error != last_reported {
                last_reported.clone_from(&error);
                has_tried.send_replace(true);
                notify(Notice::Warning(error.clone()));
            }
            last_error = error;
            stop.run_until_cancelled(sleep(RETRY_PAUSE)).await;
        }
    }
}

impl SourceJob {
    /// Keeps the ConfigMap in the mesh until an error occurs, and returns the error's message.
    async fn run(&self, log: &Log, has_tried: &watch::Sender<bool>) -> String {
        let values = Client::local(&self.socket).with_tenant(self.tenant).values();
        let source = Source { values, keys: self.target.clone(), ttl: None, log: log.clone() };
        let Err(error) = source.keep_synced(&mut FixedInput { entries: &self.entries, has_tried }).await;
        error.to_string()
    }
}

/// The entries of a ConfigMap, which never change: an edit gives a new job.
struct FixedInput<'a> {
    entries: &'a Entries,
    has_tried: &'a watch::Sender<bool>,
}

impl Input for FixedInput<'_> {
    const OWNS_ITS_KEYS: bool = true;

    async fn read(&mut self) -> Result<Snapshot, SyncError> {
        Snapshot::of_files(self.entries.clone())
    }

    async fn changed(&mut self) {
        pending().await
    }

    fn handle_result(&mut self, _: Result<Option<ObjectName>, &SyncError>) {
        self.has_tried.send_replace(true);
    }
}

impl FollowerJob {
    fn new(node: &OverlayNode, sidecar: &Sidecar) -> Self {
        let folder = |file: &FileMount| Folder {
            file: file.clone(),
            // The `/` at its end makes it a folder, even if the value is one file.
            path: sidecar.files_root().join(folder_name(node, file)).join(""),
            is_awaited: !file.optional && build::config_maps(node).iter().any(|source| source.covers(&file.key)),
        };
        Self {
            application: sidecar.application.clone().unwrap_or_default(),
            folders: sidecar.files.iter().map(folder).collect(),
            url: sidecar.url(),
            token: sidecar.token.clone(),
            tenant: build::files_tenant(node),
        }
    }

    /// Follows the keys until an error occurs, and returns the error's message. After a clean stop, the message is
    /// empty.
    async fn run(&self, log: &Log, stop: &CancellationToken) -> String {
        let token = TokenFile { label: "token", path: self.token.clone() };
        let values = Client::sidecar(&self.url, token.clone()).with_tenant(self.tenant).values();
        let mut followers = Vec::new();
        for folder in &self.folders {
            match folder.options() {
                Ok(options) => followers.push(Follower { values: values.clone(), options, log: log.clone() }),
                Err(problem) => return problem,
            }
        }
        let report = ReportOptions { name: FOLLOWER_NAME.to_owned(), token: token.into(), ttl: DEFAULT_REPORT_TTL };
        let ended = Follower::run_all(&followers, &report, stop.cancelled()).await;
        ended.err().map(|error| error.to_string()).unwrap_or_default()
    }
}

/// The relative path of an item's folder: its `mountPath`, or else the name of its ConfigMap. There is no pod here that
/// says where to mount the ConfigMap.
fn folder_name<'a>(node: &'a OverlayNode, file: &'a FileMount) -> &'a str {
    let config_map = build::source_of(node, file).map(|source| source.name.as_str());
    file.mount_path.as_deref().or(config_map).unwrap_or_default().trim_start_matches('/')
}

impl Folder {
    fn options(&self) -> Result<FollowOptions, String> {
        let key = self.file.key.topic().ok_or_else(|| format!("{} is no key", self.file.key))?;
        let mut options = FollowOptions::new(key, self.path.clone());
        options.limits.bytes = self.file.max_bytes();
        options.limits.files = FileMount::MAX_FILES;
        options.keep_previous = self.file.keep_previous;
        // The follower has to read its own files. Unlike in a pod, the program has the same user.
        options.mode = self.file.mode.map(|mode| mode | 0o400);
        if let Some(notify) = &self.file.notify {
            let url = notify.url().parse().map_err(|error| format!("notify {error}"))?;
            options.reload = Some(Reload::Notify(url));
        }
        Ok(options)
    }
}
