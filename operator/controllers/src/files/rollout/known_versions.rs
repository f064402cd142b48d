//! Finds out which version is stable, and which was rolled back, when the operator's stable copy cannot be trusted.
//!
//! The status of the OverlayNode usually has the answer. But if the user deletes the copy and creates the OverlayNode
//! again, for example, only the running pods remember. Each pod reports the stable and the failed version that the
//! operator has last announced, and the version with the most reports wins. A pod may never report, so the wait for
//! reports has a timeout, `REPORT_TIMEOUT`.

use std::collections::BTreeMap;

use futures::FutureExt;
use overlay_api::resource::{RolloutState, RolloutStatus};
use overlay_client::{ObjectName, TopicFilter};
use overlay_files::follower_name;
use overlay_files::rollout::State;
use overlay_files::status::SelectionReport;
use tokio::time::timeout;

use super::context::RolloutContext;
use crate::files::observed::{Observed, reports_by_name};
use crate::files::timing::REPORT_TIMEOUT;

/// Whether the rollout is known to have had a stable copy. This decides which pods are asked, and when the timeout for
/// their reports starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EarlierCopy {
    /// The copy is still there, or its stable version is known. All running pods that follow the key are asked, and the
    /// timeout starts at once, even if the mesh is down.
    Existed,
    /// The copy may have been deleted, or `rollout` may just have been turned on. Only pods that have the copy among
    /// their volumes are asked, and the timeout starts only once the mesh works.
    Unknown,
}

/// The results of earlier rollouts, as far as they are known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KnownVersions {
    pub(super) stable: Option<ObjectName>,
    /// The version that was being tried, and may have become stable since.
    pub(super) new_version: Option<ObjectName>,
    /// The version that was rolled back.
    pub(super) failed: Option<ObjectName>,
}

impl KnownVersions {
    /// The versions in a rollout's state, as it is saved in the stable copy.
    pub(super) fn of_state(state: &State) -> Self {
        Self { stable: Some(state.stable()), new_version: state.new_version(), failed: state.failed() }
    }

    /// The versions in the OverlayNode's status.
    pub(super) fn of_status(status: &RolloutStatus) -> Self {
        let parse = |name: &Option<String>| name.as_ref()?.parse().ok();
        // The status has one field, `candidate`, for the version that is being tried or was rolled back.
        let new_version = parse(&status.candidate);
        let failed = if status.state == RolloutState::RolledBack { new_version } else { None };
        Self { stable: parse(&status.stable), new_version, failed }
    }

    /// Waits for the reports of the running pods, and counts them. None if no pod has run under this rollout, or if
    /// the pods are still not listed at the timeout.
    pub(super) async fn of_pods(context: &RolloutContext<'_>, copy: EarlierCopy) -> Option<Self> {
        let have_answered =
            |observed: &Observed| reports(context, copy, observed).is_some_and(|reports| is_conclusive(&reports));
        let mut observed = context.observed.subscribe();
        // With `Unknown` and no reports, the caller takes the user's ConfigMap as stable, although it may be untried.
        // An outage must not cause that, so the timeout starts only once the mesh works, and pods can report.
        if copy == EarlierCopy::Unknown {
            observed
                .wait_for(|observed| has_reached_mesh(context, observed) || have_answered(observed))
                .map(drop)
                .await;
        }
        // At the timeout, the reports that have arrived so far decide.
        timeout(REPORT_TIMEOUT, observed.wait_for(have_answered).map(drop)).await.ok();

        let reports = reports(context, copy, &observed.borrow())?;
        if reports.is_empty() {
            return None;
        }
        let stable = most_reported(&reports).map(|(stable, _)| stable);
        // A pod that names another stable version is out of date, so its failed version is ignored too.
        let failed = reports.iter().flatten().filter(|report| report.stable == stable).find_map(|report| report.failed);
        // A `SelectionReport` does not say which version was being tried.
        Some(Self { stable, new_version: None, failed })
    }
}

/// Whether the mesh has accepted a write of the user's ConfigMap.
fn has_reached_mesh(context: &RolloutContext<'_>, observed: &Observed) -> bool {
    // The copy is missing, so only the key of the new version can show a write.
    let Some(key) = context.plan.new_version_key(context.key()) else { return false };
    observed.sources.get(&TopicFilter::from(&key)).is_some_and(|source| source.written.is_some())
}

/// Returns one item for each pod that has run under this rollout: its report, or None if it has not reported. Returns
/// None until the pods are listed.
fn reports(
    context: &RolloutContext<'_>,
    copy: EarlierCopy,
    observed: &Observed,
) -> Option<Vec<Option<SelectionReport>>> {
    let copy_name = context.plan.stable_copy(context.config_map);
    let mut reports = Vec::new();
    for application in context.plan.applications_with(context.key()) {
        let by_name = reports_by_name(observed.followers(context.key()), &application.name);
        for (name, pod) in observed.pods.get(&application.name)? {
            // A pod with the copy among its volumes proves that the copy has existed. Without any such trace,
            // `rollout` has just been turned on.
            let has_had_rollout = copy == EarlierCopy::Existed || pod.rollout_volumes.contains(&copy_name);
            if pod.is_running && has_had_rollout && pod.uses.contains_key(context.key()) {
                reports.push(by_name.get(follower_name(name).as_str()).map(|report| report.selection));
            }
        }
    }
    Some(reports)
}

/// Whether the wait can end: more than half of the pods name the same stable version, or all pods have reported. That
/// includes the case of no pods.
fn is_conclusive(reports: &[Option<SelectionReport>]) -> bool {
    let has_majority = most_reported(reports).is_some_and(|(_, votes)| 2 * votes > reports.len());
    has_majority || reports.iter().all(Option::is_some)
}

/// The stable version with the most reports, and their number.
fn most_reported(reports: &[Option<SelectionReport>]) -> Option<(ObjectName, usize)> {
    let mut votes = BTreeMap::new();
    for stable in reports.iter().flatten().filter_map(|report| report.stable) {
        *votes.entry(stable).or_default() += 1;
    }
    votes.into_iter().max_by_key(|(_, votes)| *votes)
}
