//! Asks the status and the running pods which version is stable, and which has failed.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use overlay_client::{ObjectName, TopicFilter};
use overlay_files::follower_name;
use overlay_files::rollout::State;
use overlay_files::status::Guidance;
use tokio::time::timeout;

use super::context::RolloutContext;
use super::evidence::applications;
use crate::api::{RolloutState, RolloutStatus};
use crate::controllers::files::observed::Observed;
use crate::controllers::files::status::pod_state::reports_by_name;

/// How long the reports of running pods are awaited. For a new mesh, the kubelets must bring new tokens.
const REPORT_TIMEOUT: Duration = Duration::from_secs(180);

/// What earlier rollouts have found, as far as that is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdicts {
    pub(crate) stable: Option<ObjectName>,
    /// The version that was being tried, and may have become stable since.
    pub(crate) candidate: Option<ObjectName>,
    pub(crate) failed: Option<ObjectName>,
}

impl Verdicts {
    pub(crate) fn of_state(state: &State) -> Self {
        Self { stable: Some(state.stable()), candidate: state.candidate(), failed: state.failed() }
    }

    pub(crate) fn of_status(status: &RolloutStatus) -> Self {
        let parse = |name: &Option<String>| name.as_ref()?.parse().ok();
        let candidate = parse(&status.candidate);
        let failed = if status.state == RolloutState::RolledBack { candidate } else { None };
        Self { stable: parse(&status.stable), candidate, failed }
    }

    /// What most running pods have heard in their last target. None if no pod has run under this rollout.
    pub(crate) async fn of_pods(context: &RolloutContext<'_>, has_copy: bool) -> Option<Self> {
        let have_answered =
            |observed: &Observed| reports(context, has_copy, observed).is_some_and(|reports| is_conclusive(&reports));
        let mut observed = context.observed.subscribe();
        // Without a copy, the alternative is to make the latest version stable. So the time runs only once pods can report.
        if !has_copy {
            let has_mesh = |observed: &Observed| {
                let candidate_key = context.plan.candidate_key(context.key());
                candidate_key
                    .and_then(|key| observed.sources.get(&TopicFilter::from(&key)))
                    .is_some_and(|source| source.written.is_some())
            };
            observed.wait_for(|observed| has_mesh(observed) || have_answered(observed)).map(drop).await;
        }
        timeout(REPORT_TIMEOUT, observed.wait_for(have_answered).map(drop)).await.ok();

        let reports = reports(context, has_copy, &observed.borrow()).filter(|reports| !reports.is_empty())?;
        let stable = most_reported(&reports).map(|(stable, _)| stable);
        let failed = reports.iter().flatten().filter(|report| report.stable == stable).find_map(|report| report.failed);
        Some(Self { stable, candidate: None, failed })
    }
}

/// The report of each pod that has run under this rollout, if it has one. None until the pods are listed.
fn reports(context: &RolloutContext<'_>, has_copy: bool, observed: &Observed) -> Option<Vec<Option<Guidance>>> {
    let copy = context.plan.stable_copy(context.config_map);
    let mut reports = Vec::new();
    for application in applications(context.plan, context.key()) {
        let by_name = reports_by_name(observed.followers(context.key()), &application.name);
        for (name, pod) in observed.pods.get(&application.name)? {
            // Without any trace of a copy, `rollout` has just been turned on.
            let has_had_rollout = has_copy || pod.rollout_volumes.contains(&copy);
            if pod.is_running && has_had_rollout && pod.uses.contains_key(context.key()) {
                reports.push(by_name.get(follower_name(name).as_str()).map(|report| report.guidance));
            }
        }
    }
    Some(reports)
}

fn is_conclusive(reports: &[Option<Guidance>]) -> bool {
    let has_majority = most_reported(reports).is_some_and(|(_, votes)| 2 * votes > reports.len());
    has_majority || reports.iter().all(Option::is_some)
}

/// The stable version with the most reports, and their number.
fn most_reported(reports: &[Option<Guidance>]) -> Option<(ObjectName, usize)> {
    let mut votes = BTreeMap::new();
    for stable in reports.iter().flatten().filter_map(|report| report.stable) {
        *votes.entry(stable).or_default() += 1;
    }
    votes.into_iter().max_by_key(|(_, votes)| *votes)
}
