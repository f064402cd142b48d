//! Asks the daemons of each mesh about their versions, values and links, which change without any event in Kubernetes. Most
//! reconciliations reuse the last answers.
//!
//! The answers go into the status of the OverlayNode, and tell the operator whether an eviction could lose values.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;
use overlay_api::build::names;
use overlay_api::daemon_admin::daemon_metrics::DaemonMetrics;
use overlay_api::daemon_admin::values::{ValueReport, restored_keys};
use overlay_api::k8s::pods::{is_ready, is_terminating};
use overlay_api::resource::OverlayNode;
use tokio::time::Instant;

use super::daemons::{self, Report};
use super::links::{LinkHistory, LinkReport, Snapshot, Verdicts};
use super::memory_limits::MemoryLimits;
use super::version_check::DaemonVersions;
use super::zones::{NodeZones, ZoneReport, ZoneSurvey};
use crate::dereference::{PodCounts, Reader};
use crate::problem::Problem;

/// The time between two polls, for each [`PODS_PER_INTERVAL`] pods that have to be listed.
const INTERVAL: Duration = Duration::from_secs(30);
const PODS_PER_INTERVAL: u32 = 100;
/// The most daemons of a mesh that are asked. Every daemon has all values and notices a partition, so a sample is
/// enough for those. It can miss the trouble of a single daemon or link.
const MAX_ASKED: usize = 32;

/// The result of a poll.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answers {
    /// False in the default, which stands for a poll that has failed. No reports then do not mean no daemons.
    pub are_pods_known: bool,
    /// One report for each daemon that has answered.
    pub reports: Vec<ValueReport>,
    /// Whether a daemon has started, is not stopping, and does not answer. That daemon may have values, so the mesh's
    /// PodDisruptionBudget then protects unready pods too.
    pub has_silent_daemon: bool,
    pub versions: DaemonVersions,
    /// Which troubles between daemons have lasted, and which are over.
    pub links: Verdicts,
    /// Where the daemons run.
    pub zones: ZoneSurvey,
    /// How much memory their containers have.
    pub memory_limits: MemoryLimits,
    /// The delay before the next poll, by which the mesh must be reconciled again. None if no daemon has started,
    /// and none is awaited.
    pub next: Option<Duration>,
}

impl Answers {
    /// Whether a daemon has said that it has values which no program would write again after a loss.
    pub(crate) fn has_values_without_source(&self) -> bool {
        self.reports.iter().any(ValueReport::has_values_without_source)
    }
}

/// The state of a mesh at a poll. If any of it changes, the next poll is due at once.
#[derive(PartialEq)]
struct MeshState {
    /// Changes if the OverlayNode is deleted and created again with the same name.
    uid: Option<String>,
    generation: Option<i64>,
    /// With `is_none_ready`, tells whether all, some or none of the daemons are ready. Other changes of the number of
    /// ready pods cause no poll.
    are_all_ready: bool,
    is_none_ready: bool,
    /// The number of single keys that the operator would write again from ConfigMaps after a loss. Daemons count these
    /// keys as having no source, so the operator subtracts this number from each report. The stored reports are
    /// therefore outdated when the number changes.
    restored_keys: u64,
}

struct LastPoll {
    mesh_state: MeshState,
    /// When the next poll is due.
    due: Instant,
    answers: Answers,
    history: LinkHistory,
}

/// The last poll of each OverlayNode. Entries of deleted OverlayNodes are removed when a new entry is added.
#[derive(Default)]
pub(crate) struct Polls {
    last: Mutex<HashMap<ObjectRef<OverlayNode>, LastPoll>>,
}

impl Polls {
    /// Returns the answers of the daemons of `node`, and polls them first if a poll is due. Each reconciliation calls
    /// this, with the counts of the daemons' pods in `pods`.
    ///
    /// # Errors
    /// The pods cannot be listed.
    pub(crate) async fn answers(
        &self,
        reader: &Reader,
        node_zones: &NodeZones,
        node: &OverlayNode,
        pods: PodCounts,
    ) -> Result<Answers, Problem> {
        let key = ObjectRef::from_obj(node);
        // No daemon will come back, so the history no longer holds.
        if pods.existing == 0 && names::replicas(node) == 0 {
            self.lock().remove(&key);
            return Ok(Answers { are_pods_known: true, links: Verdicts::all_absent(), ..Answers::default() });
        }
        let mesh_state = MeshState {
            uid: node.metadata.uid.clone(),
            generation: node.metadata.generation,
            are_all_ready: pods.ready >= pods.existing,
            is_none_ready: pods.ready == 0,
            restored_keys: restored_keys(node),
        };
        if let Some(answers) = self.recent(&key, &mesh_state) {
            return Ok(answers);
        }
        let interval = INTERVAL * pods.existing.unsigned_abs().div_ceil(PODS_PER_INTERVAL).max(1);
        let mut history = self.history(&key, &mesh_state);
        let listed = if pods.existing == 0 {
            Vec::new()
        } else {
            reader.pods(names::namespace(node), names::name(node)).await?
        };
        let mut answers = poll(node, &listed, interval, &mut history).await;
        answers.zones.add_node_zones(node_zones).await;
        let mut polls = self.lock();
        if !polls.contains_key(&key) {
            polls.retain(|node, _| reader.caches.nodes.last_seen().get(node).is_some());
        }
        polls.insert(key, LastPoll { mesh_state, due: Instant::now() + interval, answers: answers.clone(), history });
        Ok(answers)
    }

    /// The answers of the last poll, unless the mesh has changed or the next poll is due.
    fn recent(&self, key: &ObjectRef<OverlayNode>, mesh_state: &MeshState) -> Option<Answers> {
        let polls = self.lock();
        let last = polls.get(key).filter(|last| last.mesh_state == *mesh_state)?;
        let until_due = last.due.checked_duration_since(Instant::now())?;
        // `next` counts from now, so only the rest of the interval remains.
        Some(Answers { next: last.answers.next.map(|_| until_due), ..last.answers.clone() })
    }

    /// The history of the mesh's links, unless it is that of an earlier OverlayNode with the same name.
    fn history(&self, key: &ObjectRef<OverlayNode>, mesh_state: &MeshState) -> LinkHistory {
        let polls = self.lock();
        let last = polls.get(key).filter(|last| last.mesh_state.uid == mesh_state.uid);
        last.map(|last| last.history.clone()).unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ObjectRef<OverlayNode>, LastPoll>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What is kept of one daemon's metrics.
struct Response {
    values: ValueReport,
    links: LinkReport,
    zone: ZoneReport,
}

impl Response {
    fn parse(node: &OverlayNode, metrics: DaemonMetrics<'_>) -> Option<Self> {
        let values = Report::of_daemon(node, metrics)?.values;
        Some(Self { values, links: LinkReport::parse(metrics)?, zone: ZoneReport::parse(metrics)? })
    }
}

/// Asks up to `MAX_ASKED` of the daemons in `pods`.
///
/// Daemons that are stopping are asked too: they may be the last ones that know of a value.
async fn poll(node: &OverlayNode, pods: &[Pod], interval: Duration, history: &mut LinkHistory) -> Answers {
    // A daemon has an admin address only once its container has started.
    let asked: Vec<_> = pods.iter().filter(|pod| daemons::admin_address(pod).is_some()).take(MAX_ASKED).collect();
    let metrics = daemons::metrics(&asked, |metrics| Response::parse(node, metrics));
    let (responses, versions) = futures::join!(metrics, DaemonVersions::ask(pods));
    let reports = responses.values().flatten().map(|response| response.values).collect();
    let zone_reports = responses
        .iter()
        .map(|(name, response)| (name.clone(), response.as_ref().map(|response| response.zone)))
        .collect();

    let is_running = |pod: &&Pod| daemons::admin_address(pod).is_some() && !is_terminating(pod);
    let running: BTreeSet<_> = pods.iter().filter(is_running).map(Pod::name_any).collect();
    // In a scale-down, there are pods beyond the spec's replicas.
    let replicas = (0..names::replicas(node)).map(|ordinal| names::daemon(node, ordinal));
    let replicas = replicas.chain(pods.iter().map(Pod::name_any));
    let mut snapshot = Snapshot {
        absent: replicas.filter(|name| !running.contains(name)).collect(),
        unready: pods.iter().filter(is_running).filter(|pod| !is_ready(pod)).map(Pod::name_any).collect(),
        static_peers: node.spec.peers.static_peers.iter().map(|peer| peer.name.clone()).collect(),
        ..Snapshot::default()
    };
    for (name, response) in responses.into_iter().filter(|(name, _)| running.contains(name)) {
        snapshot.has_silent_daemon |= response.is_none();
        if let Some(response) = response {
            snapshot.reports.insert(name, response.links);
        }
    }
    let is_static = |name: &str| node.spec.peers.static_peers.iter().any(|peer| peer.name == name);
    snapshot.add_removed_replicas(names::name(node), |name| running.contains(name) || is_static(name));

    let links = history.record(&snapshot, Instant::now());
    let next = (!asked.is_empty() || history.awaits_daemon()).then_some(interval);
    let zones = ZoneSurvey::new(pods, &zone_reports, snapshot.has_partition());
    let memory_limits = MemoryLimits::of(pods);
    Answers {
        are_pods_known: true,
        reports,
        has_silent_daemon: snapshot.has_silent_daemon,
        versions,
        links,
        zones,
        memory_limits,
        next,
    }
}
