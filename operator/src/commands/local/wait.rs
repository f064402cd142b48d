//! `overlay-operator wait --file`: waits until a run on this machine has applied a ConfigMap as its manifest has it
//! now.
//!
//! The run notices an edit only after a moment, and until then all applications agree with the mesh on the old version.
//! So this command computes the expected versions from the manifests. It waits first until the mesh has them, and then
//! until the followers report them as applied.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use overlay_client::{Client, ObjectName, Topic, TopicFilter, Value, ValueError, Values};
use overlay_files::source::{Snapshot, SyncError};
use overlay_files::status::{Goal, Survey, Verdict};
use tokio::time::{sleep, timeout};

use super::config_maps::Entries;
use super::inputs::{Inputs, Invalid, label};
use super::runtime_dir::{self, RuntimeDirError};
use crate::api::OverlayNode;
use crate::build::{self, names};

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
    #[error("ConfigMap {0} is not in these manifests: use --file for each one that `overlay-operator local` has")]
    Missing(String),
    #[error(
        "{0} is not running on this machine: start it with `overlay-operator local`, or leave out --file for a cluster"
    )]
    NotRunning(String),
    #[error("{0}")]
    Refused(String),
}

/// The version of each key, as the hash of its value.
type Versions = BTreeMap<String, ObjectName>;

impl Wait<'_> {
    /// Returns who has applied the ConfigMap, or why the wait has failed.
    pub(crate) async fn run(self) -> Result<String, String> {
        let mut reason = "no daemon has answered".to_owned();
        match timeout(self.timeout, self.until_decided(&mut reason)).await {
            Ok(decided) => decided.map_err(|error| error.to_string()),
            Err(_) => Err(format!("gave up after {:?}: {reason}", self.timeout)),
        }
    }

    /// Waits without a timeout. `reason` always says why the wait goes on, for the caller's message after a timeout.
    async fn until_decided(&self, reason: &mut String) -> Result<String, WaitError> {
        let name = self.config_map;
        let manifests = Inputs::new(self.manifests.to_vec()).load()?;
        let is_in_namespace =
            |node: &&OverlayNode| self.namespace.is_none_or(|namespace| namespace == names::namespace(node));
        let mut summaries = Vec::new();
        for node in manifests.nodes.iter().filter(is_in_namespace) {
            let sources = build::config_maps(node).iter().filter(|source| source.name == name);
            for target in sources.filter_map(|source| source.target()) {
                let entries = manifests.config_map(node, name).ok_or_else(|| WaitError::Missing(name.to_owned()))?;
                summaries.push(wait_for_target(node, target, entries, reason).await?);
            }
        }
        if summaries.is_empty() { Err(WaitError::Unused(name.to_owned())) } else { Ok(summaries.join("; ")) }
    }
}

/// Waits for one item of `configMaps`, which writes the ConfigMap's `entries` to the key or prefix `target`.
async fn wait_for_target(
    node: &OverlayNode,
    target: &TopicFilter,
    entries: &Entries,
    reason: &mut String,
) -> Result<String, WaitError> {
    let values = connect(node)?;
    let expected = expected_versions(target, entries)?;
    // Waiting is pointless if the ConfigMap lacks a required file.
    let mut needed = build::file_mounts(node).filter(|file| !file.optional && target.covers(&file.key));
    if let Some(file) = needed.find(|file| !expected.contains_key(file.key.as_str())) {
        return Err(WaitError::Refused(format!(
            "pods need {} as a file, and the ConfigMap has no entry for it",
            file.key
        )));
    }
    while let Some(difference) = difference(&values, target, &expected).await {
        *reason = difference;
        sleep(PAUSE).await;
    }
    // Expect one report for each item of `files` that has the key.
    let mut followers: BTreeMap<Topic, usize> = BTreeMap::new();
    for key in build::file_mounts(node).filter_map(|file| file.key.topic()) {
        *followers.entry(key).or_default() += 1;
    }
    let mut summaries = Vec::new();
    for (key, followers) in followers {
        let Some(version) = expected.get(key.as_str()) else { continue };
        let goal = Goal { followers, content: Some(*version) };
        summaries.push(wait_for_followers(&values, &key, goal, reason).await?);
    }
    Ok(if summaries.is_empty() { format!("the mesh has {target}") } else { summaries.join("; ") })
}

fn connect(node: &OverlayNode) -> Result<Values, WaitError> {
    let uid = rustix::process::geteuid().as_raw();
    let root = runtime_dir::root(std::env::var_os("XDG_RUNTIME_DIR").as_deref(), uid)?;
    let directory = runtime_dir::daemon_dir(&root, names::namespace(node), &names::daemon(node, 0));
    if !directory.exists() {
        return Err(WaitError::NotRunning(label(node)));
    }
    Ok(Client::local(directory.join(build::SOCKET)).with_tenant(build::files_tenant(node)).values())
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
async fn difference(values: &Values, target: &TopicFilter, expected: &Versions) -> Option<String> {
    let listed = match values.list(vec![target.clone()]).await {
        Ok((listed, _)) => listed,
        Err(error) => return Some(error.to_string()),
    };
    let named = |value: &Value| (value.key().to_owned(), overlay_files::content_name(value));
    let present: Versions = listed.iter().map(named).collect();
    (present != *expected)
        .then(|| format!("{target} differs from the manifest: see what `overlay-operator local` prints"))
}

async fn wait_for_followers(
    values: &Values,
    key: &Topic,
    goal: Goal,
    reason: &mut String,
) -> Result<String, WaitError> {
    let mut survey = Survey::new(values.clone(), std::slice::from_ref(key))?;
    loop {
        survey.changed().await?;
        let status = survey.status(key);
        let summary = format!("{key}: {}", status.summary().join("\n"));
        match status.verdict(goal) {
            Verdict::Applied => return Ok(summary),
            Verdict::Refused => return Err(WaitError::Refused(summary)),
            Verdict::Pending(pending) => *reason = format!("{pending}\n{summary}"),
        }
    }
}
