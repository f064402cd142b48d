//! Checks that running daemons use the configuration that was written for them.
//!
//! Most changes need no restart: they reach a pod through its volumes. An annotation makes the
//! kubelet update these at once, and the daemon's `/readyz` reports hashes of what it runs.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize;

use super::survey;
use crate::api::{OverlayNode, Release};
use crate::build::{Inputs, labels, names};
use crate::reconcile::apply::Writer;
use crate::reconcile::backoff::Backoff;
use crate::reconcile::dereference::{PodCounts, Reader};
use crate::reconcile::problem::describe;

/// Longest time between two checks of the same OverlayNode.
const LONGEST_DELAY: Duration = Duration::from_secs(30);
/// Bytes of a response that are read, ten times what a daemon sends.
const MAX_RESPONSE: usize = 16 * 1024;

/// The hashes of the configuration that the daemons of an OverlayNode should run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::reconcile) struct TargetConfig {
    config: String,
    /// What daemons of the first, the second and the third release report instead.
    earlier: [String; 3],
    /// The oldest release that files and tokens were written for.
    oldest: Release,
    /// The hash of each daemon's peers file, by the daemon's name.
    peers: BTreeMap<String, String>,
}

impl TargetConfig {
    /// Hashes the common configuration and the peers file of each daemon.
    ///
    /// # Errors
    /// One of them cannot be written as TOML.
    pub(in crate::reconcile) fn new(inputs: &Inputs<'_>, oldest: Release) -> Result<Self, toml::ser::Error> {
        let peers = inputs.peers.iter().map(|peers| peers.hash().map(|hash| (peers.name.clone(), hash)));
        let first = inputs.earlier_config.first_release_hash()?;
        let third = inputs.config.for_version_0_2().hash()?;
        let earlier = [first, inputs.earlier_config.hash()?, third];
        Ok(Self { config: inputs.config.hash()?, earlier, oldest, peers: peers.collect::<Result<_, _>>()? })
    }

    /// Compares what the daemon `name` runs with the target. None if `readyz` is not the answer of a daemon.
    fn state_of(&self, name: &str, readyz: &str) -> Option<DaemonState> {
        let running: RunningConfig<'_> = serde_json::from_str(readyz).ok()?;
        let release = match (&running.version, &self.earlier) {
            (Some(_), _) if running.config == self.config => Release::Later,
            (Some(version), [.., third]) if version.starts_with("0.2.") && running.config == *third => Release::Later,
            (None, [first, ..]) if running.config == *first => Release::First,
            (None, [_, second, _]) if running.config == *second => Release::Second,
            _ => return Some(DaemonState::Outdated),
        };
        let has_peers = self.peers.get(name).is_some_and(|peers| running.peers == *peers);
        Some(if has_peers { DaemonState::Current(release) } else { DaemonState::Outdated })
    }

    /// The hash of the common configuration.
    #[must_use]
    pub(in crate::reconcile) fn config_hash(&self) -> &str {
        &self.config
    }

    /// One hash of everything, as 16 hexadecimal digits.
    #[must_use]
    pub(in crate::reconcile) fn hash(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.config.as_bytes()).update(self.earlier[..2].concat().as_bytes());
        hasher.update(&[u8::from(self.oldest == Release::First)]); // its tokens differ
        for (name, hash) in &self.peers {
            // The zero byte ends the name, and hashes have a fixed length, so the input is
            // unambiguous.
            hasher.update(name.as_bytes()).update(&[0]).update(hash.as_bytes());
        }
        let mut hex = hasher.finalize().to_hex().to_string();
        hex.truncate(16);
        hex
    }
}

/// How many daemons run their target configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::reconcile) struct Rollout {
    /// Daemons that run it.
    pub current: usize,
    /// All daemons.
    pub total: usize,
    /// Running pods whose daemon does not respond.
    pub unreachable: Vec<String>,
    /// The oldest release that runs, if the answers show it.
    pub oldest: Option<Release>,
    /// Whether the target is for another release than that, and has to be built again.
    pub is_for_other_release: bool,
}

impl Rollout {
    /// Whether all daemons run their target configuration.
    #[must_use]
    pub(in crate::reconcile) fn is_complete(&self) -> bool {
        self.current == self.total && !self.is_for_other_release
    }
}

/// Checks rollouts, less often the longer they take.
pub(in crate::reconcile) struct RolloutChecks {
    backoff: Backoff,
}

impl RolloutChecks {
    /// No rollout was checked yet.
    #[must_use]
    pub(in crate::reconcile) fn new() -> Self {
        Self { backoff: Backoff::new(LONGEST_DELAY) }
    }

    /// Checks whether the daemons of `node` run `target`, and updates pods that do not. Returns the
    /// result with the delay before the next check, if one is needed. Returns None if the status
    /// already confirms `target`, and no pods are being replaced: new ones may be of another release.
    pub(in crate::reconcile) async fn check(
        &self,
        reader: &Reader,
        writer: &Writer,
        node: &OverlayNode,
        target: &TargetConfig,
        pods: PodCounts,
    ) -> Option<(Rollout, Option<Duration>)> {
        let status = node.status.as_ref();
        if pods.settled && status.is_some_and(|status| status.running_hash.as_ref() == Some(&target.hash())) {
            self.backoff.reset(node);
            return None;
        }
        let is_new_spec = status.is_none_or(|status| status.observed_generation != node.metadata.generation);
        if is_new_spec {
            self.backoff.reset(node);
        }
        let rollout = update_pods(reader, writer, node, target).await;
        let next = (!rollout.is_complete()).then(|| self.backoff.failed(node, &reader.caches.nodes));
        Some((rollout, next))
    }
}

/// What a daemon's `/readyz` reports about its configuration.
#[derive(Debug, Deserialize)]
struct RunningConfig<'a> {
    #[serde(borrow)]
    config: Cow<'a, str>,
    #[serde(borrow)]
    peers: Cow<'a, str>,
    /// Daemons of version 0.1 don't say it.
    version: Option<String>,
}

/// The result of querying one daemon. Keeps none of the response: the pod may run any image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DaemonState {
    Current(Release),
    Outdated,
    Unreachable,
}

/// Annotates pods that do not run `target` yet, and queries all daemons. Pods that cannot be read
/// or annotated count as outdated.
async fn update_pods(reader: &Reader, writer: &Writer, node: &OverlayNode, target: &TargetConfig) -> Rollout {
    let namespace = names::namespace(node);
    let name = names::name(node);
    let mut pods = reader.pods(namespace, name).await.unwrap_or_else(|error| {
        tracing::warn!(namespace, name, "cannot list pods: {}", describe(&error));
        Vec::new()
    });
    pods.retain(|pod| {
        let is_replica = pod.metadata.name.as_ref().is_some_and(|name| target.peers.contains_key(name));
        is_replica && !is_terminating(pod)
    });
    let hash = target.hash();
    for pod in pods.iter().filter(|pod| updates_requested(pod, &hash) == 0) {
        request_update(writer, pod, &hash, 1).await;
    }
    let states = query(&pods, target).await;
    // The kubelet may have handled the annotation before it saw the new ConfigMap: repeat it.
    let is_outdated =
        |pod: &&Pod| pod.metadata.name.as_ref().and_then(|name| states.get(name)) == Some(&DaemonState::Outdated);
    for pod in pods.iter().filter(is_outdated) {
        match updates_requested(pod, &hash) {
            0 => {}
            count => request_update(writer, pod, &hash, count.saturating_add(1)).await,
        }
    }
    summarize(target, &states)
}

/// Queries the daemons of all running pods.
async fn query(pods: &[Pod], target: &TargetConfig) -> BTreeMap<String, DaemonState> {
    let pods: Vec<&Pod> = pods.iter().collect();
    let answers = survey::query(&pods, "/readyz", MAX_RESPONSE, |name, _, body| target.state_of(name, body)).await;
    answers.into_iter().map(|(name, state)| (name, state.unwrap_or(DaemonState::Unreachable))).collect()
}

fn summarize(target: &TargetConfig, states: &BTreeMap<String, DaemonState>) -> Rollout {
    let mut rollout = Rollout { total: target.peers.len(), ..Rollout::default() };
    for name in target.peers.keys() {
        match states.get(name) {
            Some(DaemonState::Current(_)) => rollout.current += 1,
            Some(DaemonState::Unreachable) => rollout.unreachable.push(name.clone()),
            Some(DaemonState::Outdated) | None => {}
        }
    }
    let releases = states.values().filter_map(|state| match state {
        DaemonState::Current(release) => Some(*release),
        DaemonState::Outdated | DaemonState::Unreachable => None,
    });
    // Those that haven't answered may be older.
    let oldest = releases.min().filter(|oldest| *oldest <= target.oldest || rollout.is_complete());
    Rollout { oldest, is_for_other_release: oldest.is_some_and(|oldest| oldest != target.oldest), ..rollout }
}

/// Annotates a pod with the target's hash and a counter. A changed annotation makes the kubelet
/// update the pod's volumes.
async fn request_update(writer: &Writer, pod: &Pod, hash: &str, count: u32) {
    if let Err(error) = writer.annotate_pod(pod, &format!("{hash}.{count}")).await {
        tracing::warn!(pod = pod.metadata.name, "cannot annotate a pod: {}", describe(&error));
    }
}

/// The counter of [`request_update`]; 0 if the annotation is about another target.
fn updates_requested(pod: &Pod, hash: &str) -> u32 {
    let annotation = pod.metadata.annotations.as_ref().and_then(|all| all.get(labels::CONFIG_HASH));
    let count = annotation.and_then(|value| value.strip_prefix(hash)?.strip_prefix('.')?.parse().ok());
    count.unwrap_or(0)
}

fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(peers: &[(&str, &str)]) -> TargetConfig {
        let text = |(a, b): &(&str, &str)| ((*a).to_owned(), (*b).to_owned());
        let earlier = ["first".into(), "second".into(), "second".into()];
        TargetConfig { config: "c".into(), earlier, oldest: Release::Later, peers: peers.iter().map(text).collect() }
    }

    #[test]
    fn a_rollout_counts_current_and_unreachable_daemons() {
        use DaemonState::{Outdated, Unreachable};
        const CURRENT: DaemonState = DaemonState::Current(Release::Later);
        let target = target(&[("m-0", "p0"), ("m-1", "p1"), ("m-2", "p2")]);
        for (states, current, unreachable) in [
            (vec![], 0, vec![]),
            (vec![("m-0", CURRENT), ("m-1", CURRENT), ("m-2", CURRENT)], 3, vec![]),
            (vec![("m-0", Outdated), ("m-1", Outdated), ("m-2", CURRENT)], 1, vec![]),
            (vec![("m-0", CURRENT), ("m-1", Unreachable), ("m-9", Unreachable)], 1, vec!["m-1".to_owned()]),
        ] {
            let states = states.into_iter().map(|(name, state)| (name.to_owned(), state)).collect();
            let rollout = summarize(&target, &states);
            assert_eq!((rollout.current, &rollout.unreachable), (current, &unreachable));
            assert_eq!(rollout.is_complete(), current == 3);
        }
    }

    #[test]
    fn one_answer_shows_an_older_release_and_all_show_a_newer_one() {
        use Release::{First, Later, Second};
        for (assumed, answers, oldest, is_complete) in [
            (Later, vec![First], Some(First), false),
            (Later, vec![Later, Second], Some(Second), false),
            (First, vec![Later], None, false),
            (First, vec![Later, First], Some(First), true),
            (First, vec![Later, Later], Some(Later), false),
        ] {
            let target = TargetConfig { oldest: assumed, ..target(&[("m-0", "p0"), ("m-1", "p1")]) };
            let states = target.peers.keys().cloned().zip(answers.into_iter().map(DaemonState::Current)).collect();
            let rollout = summarize(&target, &states);
            assert_eq!((rollout.oldest, rollout.is_complete()), (oldest, is_complete));
        }
    }

    /// A pod may run any image, so its response may be anything.
    #[tokio::test]
    async fn only_a_matching_response_counts_as_current() {
        let target = target(&[("m-0", "p0")]);
        let long = format!("{{\"config\":\"{}\",\"peers\":\"p0\"}}", "c".repeat(2 * MAX_RESPONSE));
        for (body, want) in [
            (
                "{\"ready\":true,\"config\":\"c\",\"peers\":\"p0\",\"version\":\"0.2.0\"}",
                DaemonState::Current(Release::Later),
            ),
            ("{\"config\":\"first\",\"peers\":\"p0\"}", DaemonState::Current(Release::First)),
            ("{\"config\":\"second\",\"peers\":\"p0\"}", DaemonState::Current(Release::Second)),
            ("{\"config\":\"second\",\"peers\":\"other\"}", DaemonState::Outdated),
            ("{\"config\":\"c\"}", DaemonState::Unreachable),
            ("hello", DaemonState::Unreachable),
            (long.as_str(), DaemonState::Unreachable),
        ] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let admin = listener.local_addr().unwrap();
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = [0; 1024];
                assert!(tokio::io::AsyncReadExt::read(&mut stream, &mut request).await.unwrap() > 0);
                tokio::io::AsyncWriteExt::write_all(&mut stream, response.as_bytes()).await.ok();
            };
            let (response, ()) = tokio::join!(crate::admin_client::get(admin, "/readyz", MAX_RESPONSE), serve);
            let state =
                response.and_then(|(_, body)| target.state_of("m-0", &body)).unwrap_or(DaemonState::Unreachable);
            assert_eq!(state, want, "{}", &body[..body.len().min(40)]);
        }
    }

    #[test]
    fn the_annotation_counts_update_requests_per_target() {
        for (annotation, want) in [(None, 0), (Some("h.1"), 1), (Some("h.12"), 12), (Some("g.1"), 0), (Some("h.x"), 0)]
        {
            let mut pod = Pod::default();
            let pair = |value: &str| [(labels::CONFIG_HASH.to_owned(), value.to_owned())].into();
            pod.metadata.annotations = annotation.map(pair);
            assert_eq!(updates_requested(&pod, "h"), want, "{annotation:?}");
        }
    }

    #[test]
    fn the_hash_covers_every_part_of_the_target() {
        let base = target(&[("m-0", "p0"), ("m-1", "p1")]);
        let others = [
            TargetConfig { config: "d".into(), ..base.clone() },
            target(&[("m-0", "p0")]),
            target(&[("m-0", "p0"), ("m-1", "x")]),
            target(&[("m-0", "p0"), ("m-2", "p1")]),
        ];
        assert!(others.iter().all(|other| other.hash() != base.hash()));
        assert_eq!(base.hash().len(), 16);
    }
}
