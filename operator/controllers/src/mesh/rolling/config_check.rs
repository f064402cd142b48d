//! Checks that running daemons use the configuration that was written for them.
//!
//! Most changes need no restart, because they reach a pod through its volumes. But the kubelet updates volumes only
//! about once a minute, and Kubernetes doesn't say when it has. So the operator changes an annotation of each pod, which
//! makes the kubelet refresh its volumes at once. It then compares the hashes in each daemon's `/readyz` with those of
//! the files that it wrote, the *target*.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use overlay_api::build::{Inputs, labels, names};
use overlay_api::k8s::client_error::describe;
use overlay_api::k8s::pods::is_terminating;
use overlay_api::resource::OverlayNode;
use overlay_protocol::report::Readyz;

use crate::dereference::Reader;
use crate::k8s::backoff::Backoff;
use crate::log_target;
use crate::mesh::daemons;
use crate::problem::Problem;
use crate::writer::Writer;

/// The longest time between two checks of the same OverlayNode.
const LONGEST_DELAY: Duration = Duration::from_secs(30);

/// The hashes of the configuration that the daemons of an OverlayNode should run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TargetConfig {
    /// The hash of the configuration that all daemons share.
    config: String,
    /// The hash of each daemon's peers file, which lists the daemons that it connects to. The key is the daemon's name,
    /// which is also that of its pod.
    peers: BTreeMap<String, String>,
}

/// Whether one daemon runs the target configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DaemonState {
    /// The daemon runs the target.
    Current,
    /// The daemon reports another configuration or peers file.
    Outdated,
    /// The daemon's container has started, but gives no valid response.
    Unreachable,
}

impl TargetConfig {
    /// Hashes the shared configuration and the peers file of each daemon.
    ///
    /// # Errors
    /// One of them cannot be written as TOML.
    pub(crate) fn new(inputs: &Inputs<'_>) -> Result<Self, toml::ser::Error> {
        let config = inputs.config.hash()?;
        let mut peers = BTreeMap::new();
        for file in inputs.peers {
            peers.insert(file.name.clone(), file.hash()?);
        }
        Ok(Self { config, peers })
    }

    /// A target without daemons.
    #[cfg(test)]
    pub(crate) fn empty() -> Self {
        Self { config: String::new(), peers: BTreeMap::new() }
    }

    #[must_use]
    pub(crate) fn config_hash(&self) -> &str {
        &self.config
    }

    /// One hash of the whole target, as 16 hexadecimal digits. It goes into the annotation of the pods, and into
    /// `status.runningHash` once all daemons run the target.
    #[must_use]
    pub(crate) fn hash(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.config.as_bytes());
        for (name, hash) in &self.peers {
            // The input is unambiguous, because a zero byte ends the name and hashes have a fixed length.
            hasher.update(name.as_bytes());
            hasher.update(&[0]);
            hasher.update(hash.as_bytes());
        }
        let mut hex = hasher.finalize().to_hex().to_string();
        hex.truncate(16);
        hex
    }

    /// Compares what the daemon `name` runs with the target. None if `readyz` is not the response of a daemon.
    fn state_of(&self, name: &str, readyz: &str) -> Option<DaemonState> {
        let running: Readyz = serde_json::from_str(readyz).ok()?;
        let has_peers_file = self.peers.get(name).is_some_and(|hash| running.peers == *hash);
        let is_current = has_peers_file && running.config == self.config;
        Some(if is_current { DaemonState::Current } else { DaemonState::Outdated })
    }
}

/// How many daemons run their target configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConfigProgress {
    pub current: usize,
    pub total: usize,
    /// The names of the running pods whose daemon does not respond.
    pub unreachable: Vec<String>,
    /// Why no daemon could be asked. `current` then says nothing.
    pub failure: Option<Problem>,
}

impl ConfigProgress {
    /// Whether all daemons run their target configuration.
    #[must_use]
    pub(crate) fn is_complete(&self) -> bool {
        self.current == self.total
    }
}

/// Checks the daemons of all OverlayNodes, each mesh less often the longer it takes.
pub(crate) struct ConfigChecks {
    backoff: Backoff,
}

impl ConfigChecks {
    #[must_use]
    pub(crate) fn new() -> Self {
        Self { backoff: Backoff::new(LONGEST_DELAY) }
    }

    /// Checks whether the daemons of `node` run `target`, and refreshes the volumes of those that don't.
    ///
    /// Returns the result, together with the delay before the next check if some daemons still lag. Returns None if no
    /// check is needed, because the status already confirms `target`.
    pub(crate) async fn check(
        &self,
        reader: &Reader,
        writer: &Writer,
        node: &OverlayNode,
        target: &TargetConfig,
    ) -> Option<(ConfigProgress, Option<Duration>)> {
        let status = node.status.as_ref();
        let confirmed_hash = status.and_then(|status| status.running_hash.as_ref());
        if confirmed_hash == Some(&target.hash()) {
            self.backoff.reset(node);
            return None;
        }
        // A new spec must not inherit the long delays of the previous one.
        if !node.is_spec_observed() {
            self.backoff.reset(node);
        }

        let progress = match pods_of_target(reader, node, target).await {
            Ok(pods) => summarize(target, &refresh_and_query(writer, &pods, target).await),
            Err(problem) => {
                let namespace = names::namespace(node);
                let name = names::name(node);
                tracing::warn!(target: log_target::ROLLING_CONFIG_CHECK, namespace, name, "{}", problem.message);
                ConfigProgress { total: target.peers.len(), failure: Some(problem), ..ConfigProgress::default() }
            }
        };
        if progress.is_complete() {
            return Some((progress, None));
        }
        // An incomplete result counts as a failure, which lengthens the delay.
        let delay = self.backoff.failed(node, reader.caches.nodes.last_seen());
        Some((progress, Some(delay)))
    }
}

/// The pods that should run `target`.
async fn pods_of_target(reader: &Reader, node: &OverlayNode, target: &TargetConfig) -> Result<Vec<Pod>, Problem> {
    let mut pods = reader.pods(names::namespace(node), names::name(node)).await?;
    pods.retain(|pod| target.peers.contains_key(&pod.name_any()) && !is_terminating(pod));
    Ok(pods)
}

/// Refreshes the volumes of the pods that need it, and returns the state of each started daemon by its name.
async fn refresh_and_query(writer: &Writer, pods: &[Pod], target: &TargetConfig) -> BTreeMap<String, DaemonState> {
    let hash = target.hash();
    for pod in pods {
        if refresh_count(pod, &hash) == 0 {
            request_refresh(writer, pod, &hash, 1).await;
        }
    }

    let asked: Vec<&Pod> = pods.iter().collect();
    let responses = daemons::readyz(&asked, |name, body| target.state_of(name, body)).await;
    let states: BTreeMap<String, DaemonState> =
        responses.into_iter().map(|(name, state)| (name, state.unwrap_or(DaemonState::Unreachable))).collect();

    // If an earlier check has annotated a pod that is still outdated, its kubelet may have refreshed the volumes before
    // it saw the new ConfigMap. So annotate that pod again. `pods` was listed before the first loop, so a pod that this
    // check has annotated still has the count 0.
    for pod in pods {
        let earlier_refreshes = refresh_count(pod, &hash);
        let is_outdated = states.get(&pod.name_any()) == Some(&DaemonState::Outdated);
        if is_outdated && earlier_refreshes > 0 {
            request_refresh(writer, pod, &hash, earlier_refreshes.saturating_add(1)).await;
        }
    }
    states
}

/// Counts the daemons that run the target. A daemon that is missing from `states` has no started pod.
/// It counts only in `total`, like an outdated daemon.
fn summarize(target: &TargetConfig, states: &BTreeMap<String, DaemonState>) -> ConfigProgress {
    let mut progress = ConfigProgress { total: target.peers.len(), ..ConfigProgress::default() };
    for name in target.peers.keys() {
        match states.get(name) {
            Some(DaemonState::Current) => progress.current += 1,
            Some(DaemonState::Unreachable) => progress.unreachable.push(name.clone()),
            Some(DaemonState::Outdated) | None => {}
        }
    }
    progress
}

/// Makes the kubelet refresh a pod's volumes, by setting an annotation to `HASH.COUNT`. The count lets the annotation
/// change again for the same target.
async fn request_refresh(writer: &Writer, pod: &Pod, hash: &str, count: u32) {
    if let Err(error) = writer.annotate_pod(pod, &format!("{hash}.{count}")).await {
        tracing::warn!(target: log_target::ROLLING_CONFIG_CHECK, pod = pod.metadata.name, "cannot annotate a pod: {}", describe(&error));
    }
}

/// How often [`request_refresh`] has annotated a pod for the target with this hash.
fn refresh_count(pod: &Pod, hash: &str) -> u32 {
    let Some(annotation) = pod.annotations().get(labels::CONFIG_HASH) else { return 0 };
    let count = annotation.strip_prefix(hash).and_then(|rest| rest.strip_prefix('.'));
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests;
