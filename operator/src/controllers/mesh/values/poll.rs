//! Asks the daemons of each mesh about their values, and remembers the answers until the next poll is due.
//!
//! The answers go into the status of the OverlayNode, and tell the operator whether an eviction could lose values.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kube::runtime::reflector::ObjectRef;
use tokio::time::Instant;

use crate::api::OverlayNode;
use crate::build::names;
use crate::controllers::dereference::{PodCounts, Reader};
use crate::controllers::mesh::daemons;
use crate::controllers::problem::Problem;
use crate::daemon_admin::values::{ValueReport, restored_keys};
use crate::k8s::pods::is_terminating;

/// The time between two polls, for each [`PODS_PER_INTERVAL`] pods that have to be listed.
const INTERVAL: Duration = Duration::from_secs(30);
const PODS_PER_INTERVAL: u32 = 100;
/// The most daemons of a mesh that are asked. A sample is enough, because every daemon has all values.
const MAX_ASKED: usize = 32;

/// The result of a poll.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answers {
    /// One report for each daemon that has answered, unless its version is too old to have values.
    pub reports: Vec<ValueReport>,
    /// Whether a daemon has started, is not stopping, and does not answer. That daemon may have values, so the mesh's
    /// PodDisruptionBudget then protects unready pods too.
    pub has_silent_daemon: bool,
    /// The delay before the next poll, by which the mesh must be reconciled again. None if no daemon has started.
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
}

/// The last poll of each OverlayNode. Entries of deleted OverlayNodes are removed when a new entry is added.
#[derive(Default)]
pub(crate) struct ValuePolls(Mutex<HashMap<ObjectRef<OverlayNode>, LastPoll>>);

impl ValuePolls {
    /// Returns the answers of the daemons of `node`, and polls them first if a poll is due. Each reconciliation calls
    /// this, with the counts of the daemons' pods in `pods`.
    ///
    /// # Errors
    /// The pods cannot be listed.
    pub(crate) async fn answers(
        &self,
        reader: &Reader,
        node: &OverlayNode,
        pods: PodCounts,
    ) -> Result<Answers, Problem> {
        let key = ObjectRef::from_obj(node);
        // Without pods, there is no daemon to ask, and the stored answers no longer hold.
        if pods.existing == 0 {
            self.lock().remove(&key);
            return Ok(Answers::default());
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
        let interval = INTERVAL * pods.existing.unsigned_abs().div_ceil(PODS_PER_INTERVAL);
        let answers = poll(reader, node, interval).await?;
        let mut polls = self.lock();
        if !polls.contains_key(&key) {
            polls.retain(|node, _| reader.caches.nodes.get(node).is_some());
        }
        polls.insert(key, LastPoll { mesh_state, due: Instant::now() + interval, answers: answers.clone() });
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

    fn lock(&self) -> MutexGuard<'_, HashMap<ObjectRef<OverlayNode>, LastPoll>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Lists the mesh's pods, and asks up to `MAX_ASKED` of their daemons.
///
/// Daemons that are stopping are asked too: they may be the last ones that know of a value.
async fn poll(reader: &Reader, node: &OverlayNode, interval: Duration) -> Result<Answers, Problem> {
    let name = names::name(node);
    let pods = reader.pods(names::namespace(node), name).await;
    let pods = pods.map_err(|error| Problem::request_failed("StatefulSet", name, &error))?;
    // A daemon has an admin address only once its container has started.
    let asked: Vec<_> = pods.iter().filter(|pod| daemons::admin_address(pod).is_some()).take(MAX_ASKED).collect();
    let responses = daemons::reports(node, &asked).await;
    let reports: Vec<_> = responses.values().filter_map(|report| report.as_ref()?.values).collect();
    // A daemon without a usable response has an entry, which is None.
    let is_silent = |pod_name: &String| responses.get(pod_name).is_some_and(Option::is_none);
    let has_silent_daemon =
        asked.iter().any(|pod| !is_terminating(pod) && pod.metadata.name.as_ref().is_some_and(is_silent));
    let next = (!asked.is_empty()).then_some(interval);
    Ok(Answers { reports, has_silent_daemon, next })
}
