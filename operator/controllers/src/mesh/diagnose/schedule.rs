//! When OverlayNodes with missing daemons are diagnosed.
//!
//! While daemons are missing, each reconciliation calls `Schedule::next`. If a diagnosis is due, the caller makes it
//! and passes the result to `handle_diagnosis`. The caller requeues the OverlayNode after the delay that it gets from
//! either function.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::runtime::reflector::{ObjectRef, Store};
use overlay_api::resource::{OverlayNode, OverlayNodeStatus};
use overlay_transport::system::backoff::doubled;
use tokio::time::Instant;

use super::missing::MissingDaemon;
use crate::dereference::PodCounts;
use crate::problem::Problem;

/// How long daemons may take to become ready before the first diagnosis. Most need less.
const GRACE: Duration = Duration::from_secs(3);
/// Interval of the first diagnoses.
const INTERVAL: Duration = Duration::from_secs(5);
/// Diagnoses in a row with the same result before the interval grows.
const STEADY_DIAGNOSES: u32 = 24;
/// The longest interval.
const LONGEST_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest interval, used when pods change.
const SHORTEST_INTERVAL: Duration = Duration::from_secs(1);

/// The OverlayNodes with missing daemons. Holds at most one entry per existing OverlayNode: entries
/// of deleted ones are removed when another is added.
#[derive(Default)]
pub(super) struct Schedule(Mutex<HashMap<ObjectRef<OverlayNode>, Entry>>);

/// The result of a diagnosis.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// Why daemons are not ready. None if all are, or if pods and events do not tell.
    pub cause: Option<Problem>,
    /// None until the pods have been read.
    pub missing: Option<Vec<MissingDaemon>>,
}

/// The schedule of one OverlayNode.
struct Entry {
    /// When the grace period began.
    unready_since: Instant,
    /// The StatefulSet's counts at the last call of `next`. If they change, the next diagnosis comes sooner.
    pods: PodCounts,
    last_diagnosis: Option<Instant>,
    /// Diagnoses with the same result since the pods last changed.
    same_results: u32,
    /// Whether the pods have changed since the last diagnosis.
    have_pods_changed: bool,
    findings: Findings,
}

/// What to do about an OverlayNode with missing daemons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Diagnose it now.
    Diagnose,
    /// Report the findings of the last diagnosis, and ask again after this delay.
    Wait(Findings, Duration),
}

impl Schedule {
    /// Records the `pods` of `node`, and decides whether a diagnosis is due. `all_nodes` serves only to remove the
    /// entries of deleted OverlayNodes.
    pub(super) fn next(
        &self,
        node: &OverlayNode,
        pods: PodCounts,
        all_nodes: &Store<OverlayNode>,
        now: Instant,
    ) -> Next {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = ObjectRef::from_obj(node);
        if !entries.contains_key(&key) {
            entries.retain(|node, _| all_nodes.get(node).is_some());
        }
        let entry = entries.entry(key).or_insert_with(|| {
            // The schedule is only in memory. After a change of leader, the status shows how much of the grace period
            // has passed already.
            let passed = unready_for(node.status.as_ref(), Timestamp::now()).min(GRACE);
            let unready_since = now.checked_sub(passed).unwrap_or(now);
            Entry {
                unready_since,
                pods,
                last_diagnosis: None,
                same_results: 0,
                have_pods_changed: false,
                findings: Findings::default(),
            }
        });
        if entry.pods != pods {
            entry.pods = pods;
            entry.same_results = 0;
            entry.have_pods_changed = true;
        }
        let due = match entry.last_diagnosis {
            None => entry.unready_since + GRACE,
            Some(last) if entry.have_pods_changed => last + SHORTEST_INTERVAL,
            Some(last) => last + interval(entry.same_results),
        };
        let delay = due.saturating_duration_since(now);
        if delay.is_zero() { Next::Diagnose } else { Next::Wait(entry.findings.clone(), delay) }
    }

    /// Stores the result of a diagnosis. Returns the delay before the next one.
    pub(super) fn handle_diagnosis(&self, node: &OverlayNode, findings: Findings, now: Instant) -> Duration {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // `next` has added the entry. It is missing only if it was removed during the diagnosis.
        let Some(entry) = entries.get_mut(&ObjectRef::from_obj(node)) else { return INTERVAL };
        entry.same_results = if entry.findings == findings { entry.same_results.saturating_add(1) } else { 1 };
        entry.last_diagnosis = Some(now);
        entry.have_pods_changed = false;
        entry.findings = findings;
        interval(entry.same_results)
    }

    /// The result of the last diagnosis. The caller keeps it if a diagnosis fails, and logs only a new cause.
    #[must_use]
    pub(super) fn findings(&self, node: &OverlayNode) -> Findings {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.get(&ObjectRef::from_obj(node)).map(|entry| entry.findings.clone()).unwrap_or_default()
    }

    /// Forgets `node`, because its daemons are ready or a problem with its spec explains why they are not.
    pub(super) fn remove(&self, node: &OverlayNode) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&ObjectRef::from_obj(node));
    }
}

/// The delay between diagnoses. It doubles with each equal result beyond `STEADY_DIAGNOSES`, up to `LONGEST_INTERVAL`.
fn interval(same_results: u32) -> Duration {
    doubled(INTERVAL, same_results.saturating_sub(STEADY_DIAGNOSES), LONGEST_INTERVAL)
}

/// How long the status has reported that daemons are not ready.
fn unready_for(status: Option<&OverlayNodeStatus>, now: Timestamp) -> Duration {
    let ready = status.and_then(|status| status.conditions.iter().find(|c| c.type_ == "Ready" && c.status == "False"));
    let duration = ready.map(|c| now.duration_since(c.last_transition_time.0));
    duration.and_then(|duration| Duration::try_from(duration).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use overlay_api::reason::Reason;

    use super::*;

    fn stored() -> (Store<OverlayNode>, OverlayNode) {
        let (store, mut writer) = kube::runtime::reflector::store();
        let mut node = OverlayNode::new("mesh", overlay_api::resource::OverlayNodeSpec::default());
        node.metadata.namespace = Some("a".into());
        writer.apply_watcher_event(&kube::runtime::watcher::Event::Apply(node.clone()));
        (store, node)
    }

    #[test]
    fn diagnoses_start_after_the_grace_period_and_slow_down() {
        let (store, node) = stored();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let seconds = Duration::from_secs;
        let schedule = Schedule::default();
        let pods = PodCounts { existing: 1, ready: 1, updated: 1, ..PodCounts::default() };
        let next = |pods, now| schedule.next(&node, pods, &store, now);
        assert_eq!(next(pods, at(0)), Next::Wait(Findings::default(), seconds(3)));
        assert_eq!(next(pods, at(2)), Next::Wait(Findings::default(), seconds(1)));
        assert_eq!(next(pods, at(3)), Next::Diagnose);
        let cause = Some(Problem { reason: Reason::QuotaExceeded, message: "why".into() });
        let quota = Findings { cause, missing: None };
        assert_eq!(schedule.handle_diagnosis(&node, quota.clone(), at(3)), seconds(5));
        assert_eq!(next(pods, at(4)), Next::Wait(quota.clone(), seconds(4)));
        assert_eq!(next(pods, at(8)), Next::Diagnose);
        let more = PodCounts { existing: 2, ..pods };
        schedule.handle_diagnosis(&node, quota.clone(), at(8));
        assert_eq!(next(more, at(8)), Next::Wait(quota.clone(), seconds(1)), "the pods have changed");
        assert_eq!(next(more, at(9)), Next::Diagnose);
        let intervals: Vec<u64> =
            (0..30).map(|_| schedule.handle_diagnosis(&node, quota.clone(), at(9)).as_secs()).collect();
        assert_eq!((intervals[0], intervals[20], intervals[29]), (5, 5, 30));
        schedule.remove(&node);
        assert_eq!(schedule.findings(&node), Findings::default());
        assert_eq!(next(more, at(9)), Next::Wait(Findings::default(), seconds(3)));
    }
}
