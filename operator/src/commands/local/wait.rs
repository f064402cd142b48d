//! `overlay-operator wait --file`: waits until a run on this machine has applied a ConfigMap as its manifest has it
//! now.
//!
//! The run notices an edit only after a moment, and until then all applications agree with the mesh on the old version.
//! So this command computes the expected versions from the manifests. It waits first until the mesh has them, and then
//! until the followers report them as applied. Any daemon may be down, so it asks all, and takes the first verdict.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::select_all;
use overlay_api::build::{self, names};
use overlay_api::resource::OverlayNode;
use overlay_client::{Client, ObjectName, Topic, TopicFilter, Value, ValueError, Values};
use overlay_files::source::{Snapshot, SyncError};
use overlay_files::status::{FollowerState, Goal, KeyStatus, Survey, Verdict};
use overlay_process::stderr::print_line;
use tokio::time::{Instant, sleep, timeout};

use super::config_maps::Entries;
use super::file_jobs::FOLLOWER_NAME;
use super::inputs::{Inputs, Invalid, label};
use super::runtime_dir::{self, RuntimeDirError};

/// The pause between two listings of the mesh's keys.
const PAUSE: Duration = Duration::from_millis(200);

/// A wait for a ConfigMap of `overlay-operator local`.
#[derive(Debug)]
pub(crate) struct Wait<'a> {
    pub(crate) manifests: &'a [PathBuf],
    pub(crate) config_map: &'a str,
    /// If None, the ConfigMaps of that name in all namespaces count.
    pub(crate) namespace: Option<&'a str>,
    pub(crate) timeout: Duration,
}

#[derive(Debug, thiserror::Error)]
enum WaitError {
    #[error(transparent)]
    Manifests(#[from] Invalid),
    #[error(transparent)]
    RuntimeDir(#[from] RuntimeDirError),
    #[error(transparent)]
    Content(#[from] SyncError),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error("no OverlayNode of these manifests has ConfigMap {0}: add it to spec.values.configMaps")]
    Unused(String),
    #[error("no OverlayNode of these manifests is in the namespace {0}: correct --namespace, or leave it out")]
    EmptyNamespace(String),
    #[error("ConfigMap {0} is not in these manifests: use --file for each one that `overlay-operator local` has")]
    Missing(String),
    #[error(
        "{0} is not running on this machine: start it with `overlay-operator local`, or leave out --file for a cluster"
    )]
    NotRunning(String),
    #[error("{0}")]
    Refused(String),
    #[error("gave up after {0:?}: {1}")]
    TimedOut(Duration, String),
}

/// Why the wait at one daemon goes on. A later variant is further along, and so explains a timeout better.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    #[default]
    Unanswered,
    Failed(String),
    /// The mesh lacks the manifest's version.
    Differs,
    AwaitsFollowers(String),
}

impl Progress {
    fn reason(self, target: &TopicFilter) -> String {
        match self {
            Self::Unanswered => "no daemon has answered".to_owned(),
            Self::Differs => format!("{target} differs from the manifest: see what `overlay-operator local` prints"),
            Self::Failed(reason) | Self::AwaitsFollowers(reason) => reason,
        }
    }
}

/// The version of each key, as the hash of its value.
type Versions = BTreeMap<String, ObjectName>;

impl Wait<'_> {
    /// Returns who has applied the ConfigMap, or why the wait has failed.
    pub(crate) async fn run(self) -> Result<String, String> {
        self.until_decided().await.map_err(|error| error.to_string())
    }

    async fn until_decided(&self) -> Result<String, WaitError> {
        let start = Instant::now();
        let name = self.config_map;
        let manifests = Inputs::new(self.manifests.to_vec()).load()?;
        let is_in_namespace =
            |node: &&OverlayNode| self.namespace.is_none_or(|namespace| namespace == names::namespace(node));
        if let Some(namespace) = self.namespace
            && !manifests.nodes.iter().any(|node| is_in_namespace(&node))
        {
            return Err(WaitError::EmptyNamespace(namespace.to_owned()));
        }
        let mut summaries = Vec::new();
        for node in manifests.nodes.iter().filter(is_in_namespace) {
            let sources = build::config_maps(node).iter().filter(|source| source.name == name);
            for target in sources.filter_map(|source| source.target()) {
                let entries = manifests.config_map(node, name).ok_or_else(|| WaitError::Missing(name.to_owned()))?;
                summaries.push(self.wait_for_target(node, target, entries, start).await?);
            }
        }
        if summaries.is_empty() { Err(WaitError::Unused(name.to_owned())) } else { Ok(summaries.join("; ")) }
    }

    /// Waits for one item of `configMaps`, which writes the ConfigMap's `entries` to the key or prefix `target`.
    async fn wait_for_target(
        &self,
        node: &OverlayNode,
        target: &TopicFilter,
        entries: &Entries,
        start: Instant,
    ) -> Result<String, WaitError> {
        let daemons = connect(node)?;
        let expected = expected_versions(target, entries)?;
        // Waiting is pointless if the ConfigMap lacks a required file.
        let mut needed = build::file_mounts(node).filter(|file| !file.optional && target.covers(&file.key));
        if let Some(file) = needed.find(|file| !expected.contains_key(file.key.as_str())) {
            return Err(WaitError::Refused(format!(
                "pods need {} as a file, and the ConfigMap has no entry for it",
                file.key
            )));
        }

        let mut progress = vec![Progress::default(); daemons.len()];
        let mut waits = Vec::new();
        for (values, progress) in daemons.iter().zip(&mut progress) {
            waits.push(Box::pin(wait_at_daemon(values, node, target, &expected, progress)));
        }
        let first_verdict = async { select_all(waits).await.0 };
        let Ok(verdict) = timeout(self.timeout.saturating_sub(start.elapsed()), first_verdict).await else {
            let furthest = progress.into_iter().max().unwrap_or_default();
            return Err(WaitError::TimedOut(self.timeout, furthest.reason(target)));
        };

        let mut summaries = Vec::new();
        for status in verdict? {
            let key = &status.key;
            if build::file_mounts(node).any(|file| file.key.as_str() == key && file.notify.is_none()) {
                print_line(format_args!(
                    "note: programs without notify have not confirmed {key}, and could not have refused it"
                ));
            }
            summaries.push(summary(&status));
        }
        Ok(if summaries.is_empty() { format!("the mesh has {target}") } else { summaries.join("; ") })
    }
}

/// Waits until one daemon shows the `expected` versions as applied. Returns the status of each key that is followed.
async fn wait_at_daemon(
    values: &Values,
    node: &OverlayNode,
    target: &TopicFilter,
    expected: &Versions,
    progress: &mut Progress,
) -> Result<Vec<KeyStatus>, WaitError> {
    while let Some(difference) = difference(values, target, expected).await {
        *progress = difference;
        sleep(PAUSE).await;
    }
    // Expect one report for each item of `files` that has the key.
    let mut followers: BTreeMap<Topic, usize> = BTreeMap::new();
    for key in build::file_mounts(node).filter_map(|file| file.key.topic()) {
        *followers.entry(key).or_default() += 1;
    }
    let mut statuses = Vec::new();
    for (key, followers) in followers {
        let Some(version) = expected.get(key.as_str()) else { continue };
        let goal = Goal { followers, content: Some(*version) };
        statuses.push(wait_for_followers(values, &key, goal, progress).await?);
    }
    Ok(statuses)
}

/// Returns a client for each daemon of the run, and at least one.
fn connect(node: &OverlayNode) -> Result<Vec<Values>, WaitError> {
    let uid = rustix::process::geteuid().as_raw();
    let root = runtime_dir::root(uid)?;
    let mut daemons = Vec::new();
    for ordinal in 0..names::replicas(node) {
        let directory = runtime_dir::daemon_dir(&root, names::namespace(node), &names::daemon(node, ordinal));
        if directory.exists() {
            daemons.push(Client::local(directory.join(build::SOCKET)).with_tenant(build::files_tenant(node)).values());
        }
    }
    if daemons.is_empty() { Err(WaitError::NotRunning(label(node))) } else { Ok(daemons) }
}

/// A prefix gets one key for each file of the ConfigMap. A single key gets all files, as a folder.
fn expected_versions(target: &TopicFilter, entries: &Entries) -> Result<Versions, SyncError> {
    Ok(match target.prefix() {
        Some(prefix) => {
            entries.iter().map(|(name, bytes)| (format!("{prefix}{name}"), ObjectName::of(bytes))).collect()
        }
        None => Versions::from([(target.to_string(), Snapshot::of_files(entries.clone())?.content_name()?)]),
    })
}

/// Returns None if the mesh has exactly the `expected` versions, and otherwise the reason to go on waiting.
async fn difference(values: &Values, target: &TopicFilter, expected: &Versions) -> Option<Progress> {
    let listed = match values.list(vec![target.clone()]).await {
        Ok((listed, _)) => listed,
        Err(error) => return Some(Progress::Failed(error.to_string())),
    };
    let named = |value: &Value| (value.key().to_owned(), overlay_files::content_name(value));
    let present: Versions = listed.iter().map(named).collect();
    (present != *expected).then_some(Progress::Differs)
}

/// `goal` has the number of the run's own followers.
async fn wait_for_followers(
    values: &Values,
    key: &Topic,
    goal: Goal,
    progress: &mut Progress,
) -> Result<KeyStatus, WaitError> {
    let mut survey = Survey::new(values.clone(), std::slice::from_ref(key))?;
    survey.skip_settling();
    loop {
        survey.changed().await?;
        let status = survey.status(key);
        // A follower that the user has started must not stand in for one of the run that has yet to report.
        let others = status.followers.iter().filter(|follower| follower.name != FOLLOWER_NAME).count();
        let mut reason = match status.verdict(Goal { followers: goal.followers + others, ..goal }) {
            Verdict::Applied => return Ok(status),
            Verdict::Refused => return Err(WaitError::Refused(summary(&status))),
            Verdict::Pending(reason) => reason,
        };
        // Unless a follower lags, the summary would read like success.
        if status.count(FollowerState::Pending) > 0 {
            reason = format!("{reason}\n{}", summary(&status));
        }
        *progress = Progress::AwaitsFollowers(reason);
    }
}

fn summary(status: &KeyStatus) -> String {
    format!("{}: {}", status.key, status.summary().join("\n"))
}
