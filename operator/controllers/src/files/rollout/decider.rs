//! Collects the facts about a rollout, and gets the next decision from the [`Judge`], a state machine without I/O.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use overlay_api::resource::Rollout;
use overlay_files::rollout::{Decision, Facts, Judge, Outcome, Request, State};
use tokio::time::Instant;

use super::context::RolloutContext;
use super::desired::{Desired, request};
use super::error::RolloutError;
use super::{evidence, hanging, latest_reports, partners};
use crate::files::observed::{Pods, pods};

/// The judge of one rollout, and its clock.
///
/// The director calls [`Self::decide_and_confirm`], saves the decision's state, and passes that state to the next call.
/// It calls [`Self::reset_timers`] if errors have prevented decisions for a while.
pub(super) struct Decider {
    judge: Judge,
    /// The judge gets each time as a `Duration` since this instant.
    clock_origin: Instant,
}

impl Decider {
    pub(super) fn new() -> Self {
        Self { judge: Judge::default(), clock_origin: Instant::now() }
    }

    /// Forgets for how long the pods have been healthy, since their health was unknown during the errors. The time of
    /// the current step begins again.
    pub(super) fn reset_timers(&mut self) {
        self.judge = Judge::default();
    }

    /// Decides by the watched pods. If a step would pass, decides again with fresh data from the API server.
    ///
    /// The error `Edited` means that the ConfigMap's request has changed since `desired` was read.
    pub(super) async fn decide_and_confirm(
        &mut self,
        context: &RolloutContext<'_>,
        state: &State,
        desired: Option<&Desired>,
    ) -> Result<Decision, RolloutError> {
        // Deleting the ConfigMap withdraws its new version: a missing ConfigMap counts as a request for the stable
        // version. The exception is `newTemplates: Latest`. Pods of a changed template then start with the user's
        // ConfigMap, so they may need the new version, and the user may only be replacing the ConfigMap.
        let if_missing = match state.new_version() {
            Some(new_version) if context.starts_with_latest() => new_version,
            _ => state.stable(),
        };
        let requested = request(desired, if_missing);
        let resource_version = desired.map(|desired| desired.resource_version.as_str());
        // Deciding advances the judge's timers, so keep a copy from which to decide again.
        let judge_before = self.judge.clone();
        let decision = self.advance_judge(context, state, &requested, resource_version, None);
        if !decision.has_passed {
            return Ok(decision);
        }

        // More pods are about to get the version. A watch may lag unnoticed, and would then hide a crash or a revert.
        self.judge = judge_before;
        let fresh_pods = list_pods(context).await.map_err(|error| RolloutError::Pods(error.into()))?;
        let fresh_desired = Desired::read(context).await?;
        if request(fresh_desired.as_ref(), if_missing) != requested {
            return Err(RolloutError::Edited);
        }
        Ok(self.advance_judge(context, state, &requested, resource_version, Some(&fresh_pods)))
    }

    /// Collects the facts and asks the judge. Uses `fresh_pods` if given, and otherwise the watched pods.
    ///
    /// `resource_version` is that of the user's ConfigMap. Reports about the latest version count only once the mesh
    /// has that edit, so that the refusal of an earlier edit can't roll it back.
    fn advance_judge(
        &mut self,
        context: &RolloutContext<'_>,
        state: &State,
        request: &Request,
        resource_version: Option<&str>,
        fresh_pods: Option<&BTreeMap<String, Pods>>,
    ) -> Decision {
        let RolloutContext { plan, config_map, .. } = *context;
        let Some(policy) = config_map.rollout.as_ref().map(Rollout::policy) else {
            // `rollout` is turned off, so each version is stable at once.
            let state = State::new(request.content, request);
            return Decision { state, outcome: Outcome::Stable, has_passed: false };
        };
        let key = &config_map.destination;
        let observed = context.observed.borrow();

        // The judge must know when its facts are incomplete, so that it waits. The mesh may not have the latest version
        // yet, or the state of a partner may be unknown.
        let reports = latest_reports::reports_about_latest(plan, key, resource_version, &observed);
        let reason_to_wait = match &reports {
            Err(no_reports) => Some(no_reports.to_string()),
            Ok(_) => partners::reason_to_wait(plan, key, &observed),
        };
        let evidence = evidence::RolloutEvidence {
            plan,
            config_map,
            latest: request.content,
            about_latest: reports.unwrap_or_default(),
            about_stable: observed.followers(key),
            now: Timestamp::now(),
        };
        let pods = evidence.pods(fresh_pods.unwrap_or(&observed.pods));

        // Other rollouts matter only for a new version, and finding them scans all pods.
        let is_new_version = request.content != state.stable();
        let others = if is_new_version { partners::other_rollouts(plan, key, &observed) } else { Vec::new() };
        let now = self.clock_origin.elapsed();
        let facts = Facts { policy: &policy, request, pods: pods.as_deref(), doubt: reason_to_wait.as_deref(), now };
        self.judge.decide(state, &facts, &others)
    }
}

/// Lists the pods that follow the key, by application, and marks those that have failed a liveness probe.
async fn list_pods(context: &RolloutContext<'_>) -> kube::Result<BTreeMap<String, Pods>> {
    let RolloutContext { cluster, plan, .. } = *context;
    let mut listed = BTreeMap::new();
    for application in plan.applications_with(context.key()) {
        let mut pods = pods::list(cluster, plan, application).await?;
        hanging::mark(cluster, &application.namespace, &mut pods).await?;
        listed.insert(application.name.clone(), pods);
    }
    Ok(listed)
}
