//! Takes a rollout from step to step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::canaries::{self, MAX_CANARIES};
use super::canary_health::{CanaryHealth, Verdict};
use super::cohort::Cohort;
use super::downtime::Downtime;
use super::facts::{Facts, Phase, Pod};
use super::failures::{self, Failures};
use super::listing::{self, Templates, follows_latest};
use super::outcome::Outcome;
use super::partners::{OtherRollout, Partners};
use super::state::State;
use super::template::{MAX_TEMPLATES, Template};
use super::timing::{DEADLINE, SAME_COMMIT};
use super::trial::{ALL_STEPS, Trial};
use crate::content::short_name;

/// What the operator is to save and to show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The next state.
    pub state: State,
    /// Where the rollout stands in that state.
    pub outcome: Outcome,
    /// Whether a step has passed. The caller should then make sure that its facts were not stale.
    pub has_passed: bool,
}

/// Keeps the times of a rollout between decisions. Use a new one after a time in which the pods were unknown.
#[derive(Clone, Debug, Default)]
pub struct Judge {
    /// By the uids of the pods that have the new version.
    health: BTreeMap<String, CanaryHealth>,
    /// The workloads that had pods at the last decision.
    workloads: BTreeSet<Template>,
    downtime: Downtime,
    failures: Failures,
}

/// The inputs of one decision.
#[derive(Clone, Copy)]
struct Inputs<'a> {
    facts: &'a Facts<'a>,
    pods: &'a [Pod],
    partners: Partners<'a>,
    listed: Option<&'a BTreeSet<Template>>,
}

/// The cohorts of one decision.
///
/// Each phase needs cohorts that reflect the earlier phases. Most decisions change nothing, and judge the
/// pods only once.
#[derive(Default)]
struct CohortCache<'a> {
    cohorts: Vec<Cohort<'a>>,
    /// The trial from which the cohorts were computed. None if they must be computed again.
    computed_from: Option<Trial>,
}

impl Judge {
    /// Call it whenever the facts change, and about once a second while the ConfigMap has a new version.
    pub fn decide(&mut self, saved: &State, facts: &Facts<'_>, others: &[OtherRollout<'_>]) -> Decision {
        let mut state = saved.clone();
        let is_new_attempt = state.handle_request(facts.request);
        if state.trial.is_none() && facts.policy.starts_with_latest {
            *self = Self { downtime: Downtime::before_change(facts.pods.unwrap_or_default()), ..Self::default() };
        } else if state.trial.is_none() || (is_new_attempt && saved.trial.is_some()) {
            *self = Self::default();
        }
        listing::update(&mut state, facts);
        let Some(trial) = &mut state.trial else {
            return Decision { state, outcome: Outcome::Stable, has_passed: false };
        };

        let step_before = trial.step;
        let passed_before = trial.passed;
        // Version 0.5 has not saved which template failed, so nothing can end its rollback.
        let is_final = !facts.policy.starts_with_latest || trial.failures.is_empty();
        let mut outcome = match (&trial.rollback, facts.pods) {
            (Some(reason), _) if is_final => Outcome::RolledBack(reason.clone()),
            (_, None) => Outcome::Waiting("the pods are not listed yet".to_owned()),
            (_, Some(pods)) => {
                let partners = Partners { own: facts.policy, others };
                let pods = &partners.discount_stuck(trial, pods);
                self.run(trial, Inputs { facts, pods, partners, listed: state.listed.as_ref() })
            }
        };
        let pods = facts.pods.unwrap_or_default();
        if !facts.policy.starts_with_latest {
            outcome.mention_release(trial, pods);
        }
        let has_passed = trial.step > step_before || trial.passed > passed_before || outcome == Outcome::Stable;
        if outcome == Outcome::Stable {
            promote(&mut state, pods);
            *self = Self::default();
        }
        Decision { state, outcome, has_passed }
    }

    fn run(&mut self, trial: &mut Trial, inputs: Inputs<'_>) -> Outcome {
        let Inputs { facts, partners, .. } = inputs;
        let cache = &mut CohortCache::default();
        // No canary is chosen while the reports are in doubt, so this is the state of the pods before the change.
        if trial.down.is_none() && facts.doubt.is_none() {
            let cohorts = self.cohorts(trial, inputs, cache);
            trial.down = Some(self.downtime.find_down(cohorts, trial.content));
            trial.retries_alone = facts.policy.starts_with_latest && partners.has_failed_one();
        }

        // Failures come before a change of partners, so that they are noted with the partners that the
        // canaries have had.
        if let Some(rolled_back) = self.review_failures(trial, inputs, cache) {
            return rolled_back;
        }
        let has_other_partners = partners.update(trial);
        // A workload whose only pod is being replaced has none for a while. The others must not decide in that gap.
        let workloads: BTreeSet<_> = inputs.pods.iter().map(|pod| pod.template.workload()).collect();
        let has_lost_workload = !self.workloads.is_subset(&workloads);
        self.workloads = workloads;
        if has_other_partners || has_lost_workload {
            trial.passed = trial.step;
            self.restart_observation(cache);
        }
        if let Some(doubt) = facts.doubt {
            return Outcome::Waiting(doubt.to_owned());
        }
        self.take_step(trial, inputs, cache)
    }

    /// Returns where the rollout stands if the version is taken from the canaries.
    fn review_failures<'a>(
        &mut self,
        trial: &mut Trial,
        inputs: Inputs<'a>,
        cache: &mut CohortCache<'a>,
    ) -> Option<Outcome> {
        let Inputs { facts, partners, .. } = inputs;
        let cohorts = self.cohorts(trial, inputs, cache);
        let time = observation_time(cohorts, partners);
        self.failures.record(trial, cohorts, time, facts);
        if facts.policy.starts_with_latest {
            self.failures.end_outdated(trial, cohorts, time, facts);
            self.failures.retry_with_other_partners(trial, partners, facts);
        }

        let first = failures::counting(trial, cohorts, facts.policy).next().map(|(_, failure)| failure.reason.clone());
        let Some(reason) = first else {
            if trial.rollback.is_some() {
                trial.resume();
            }
            return None;
        };
        if trial.rollback.is_none() {
            self.failures.rolled_back_at = Some(facts.now);
        }
        trial.rollback = Some(reason.clone());
        Some(self.failures.outcome(trial, &reason, cohorts, facts))
    }

    fn take_step<'a>(&mut self, trial: &mut Trial, inputs: Inputs<'a>, cache: &mut CohortCache<'a>) -> Outcome {
        let partners = inputs.partners;
        // The user may have removed steps meanwhile.
        trial.step = trial.step.min(partners.steps().saturating_sub(1));
        let cohorts = self.cohorts(trial, inputs, cache);
        if let Some(next) = next_step(trial.step, cohorts, partners) {
            trial.passed = next;
            if let Some(partner) = partners.behind(next).map(short_name) {
                return Outcome::Waiting(format!(
                    "it goes on together with {partner} of another ConfigMap, which has yet to pass"
                ));
            }
            if next == ALL_STEPS {
                return Outcome::Stable;
            }
            trial.begin_step(next);
            canaries::widen(trial, cohorts, partners);
            self.restart_observation(cache);
        } else {
            trial.passed = trial.passed.min(trial.step);
            canaries::replenish(trial, cohorts, partners);
        }
        // One loss too many fails the version before the next canary gets it.
        if let Some(rolled_back) = self.review_failures(trial, inputs, cache) {
            return rolled_back;
        }
        let cohorts = self.cohorts(trial, inputs, cache);
        Outcome::of_step(trial, cohorts, observation_time(cohorts, partners))
    }

    fn restart_observation(&mut self, cache: &mut CohortCache<'_>) {
        self.health.values_mut().for_each(CanaryHealth::restart_observation);
        cache.computed_from = None;
    }

    /// The cohorts for the present state of the trial.
    fn cohorts<'a, 'c>(
        &mut self,
        trial: &mut Trial,
        inputs: Inputs<'a>,
        cache: &'c mut CohortCache<'a>,
    ) -> &'c [Cohort<'a>] {
        if cache.computed_from.as_ref() != Some(&*trial) {
            // Copy the trial first: computing may release overdue canaries, and the next phase must then compute again.
            cache.computed_from = Some(trial.clone());
            cache.cohorts = self.compute_cohorts(trial, inputs);
        }
        &cache.cohorts
    }

    /// Groups the pods, and judges those that have the new version.
    fn compute_cohorts<'a>(&mut self, trial: &mut Trial, inputs: Inputs<'a>) -> Vec<Cohort<'a>> {
        let mut earlier_health = std::mem::take(&mut self.health);
        let mut cohorts: BTreeMap<Template, Cohort<'a>> = BTreeMap::new();
        for pod in inputs.pods {
            let verdict = self.judge_pod(pod, earlier_health.remove(&pod.uid), trial, inputs);
            let is_gone = pod.phase == Phase::Failed || (pod.phase == Phase::Lost && pod.downtime >= DEADLINE);
            if is_gone && !matches!(verdict, Some(Verdict::Failed(_))) {
                continue;
            }
            let id = inputs.facts.policy.cohort_of(pod.template);
            let cohort = cohorts.entry(id).or_insert_with(|| Cohort::new(id, &pod.workload, inputs.partners));
            match verdict {
                None | Some(Verdict::Lost) => cohort.others.push(pod),
                Some(verdict) if trial.baseline(pod).is_some() => cohort.canaries.push((pod, verdict)),
                Some(verdict) => cohort.new_pods.push((pod, verdict)),
            }
        }
        let mut cohorts: Vec<_> = cohorts.into_values().take(MAX_TEMPLATES).collect();
        let limit = MAX_CANARIES / cohorts.len().max(1);
        for cohort in &mut cohorts {
            cohort.max_canaries = limit;
        }
        self.downtime.review(trial, &mut cohorts, inputs.facts.now);
        cohorts
    }

    /// None if the pod is not to have the new version.
    fn judge_pod(
        &mut self,
        pod: &Pod,
        earlier: Option<CanaryHealth>,
        trial: &Trial,
        inputs: Inputs<'_>,
    ) -> Option<Verdict> {
        let baseline = trial.baseline(pod);
        let is_new_pod =
            inputs.listed.is_some_and(|listed| pod.pinned == Some(trial.content) || follows_latest(pod, listed, trial));
        if baseline.is_none() && (!is_new_pod || pod.phase == Phase::Lost) {
            return None;
        }
        let Facts { doubt, now, .. } = *inputs.facts;
        let health = self.health.entry(pod.uid.clone()).or_insert(earlier.unwrap_or_default());
        health.observe(pod, doubt.is_none().then_some(&pod.report), now);
        // A canary may get this version a moment before that of a partner, without which it refuses it.
        let refusal_grace = if inputs.partners.versions().is_empty() { Duration::ZERO } else { SAME_COMMIT };
        Some(match baseline {
            Some(baseline) => health.judge_canary(pod, baseline, refusal_grace, now),
            None => health.judge_new_pod(pod, now),
        })
    }
}

fn observation_time(cohorts: &[Cohort<'_>], partners: Partners<'_>) -> Duration {
    let judged = cohorts.iter().filter(|cohort| !cohort.is_ignored).flat_map(Cohort::tested);
    partners.observation_time(judged.map(|(pod, _)| pod.probe_time).max().unwrap_or_default())
}

/// The next step that adds a canary, or [`ALL_STEPS`]. None unless the present step has passed.
fn next_step(step: usize, cohorts: &[Cohort<'_>], partners: Partners<'_>) -> Option<usize> {
    let time = observation_time(cohorts, partners);
    let deciding: Vec<_> = cohorts.iter().filter(|cohort| !cohort.is_ignored).collect();
    if deciding.is_empty() || !deciding.iter().all(|cohort| cohort.passes(step, time)) {
        return None;
    }
    let adds_canary = |later: &usize| deciding.iter().any(|cohort| cohort.missing_canaries(*later) > 0);
    Some((step + 1..partners.steps()).find(adds_canary).unwrap_or(ALL_STEPS))
}

/// Makes the new version stable. The templates in which it has passed are listed in the same write, since the next
/// change may come before their pods report again.
fn promote(state: &mut State, pods: &[Pod]) {
    let Some(trial) = state.trial.take() else { return };
    state.stable = trial.content;
    if let Some(listed) = &mut state.listed {
        let templates = Templates::of(pods);
        for pod in pods.iter().filter(|pod| pod.is_ready() && pod.applied == Some(trial.content)) {
            templates.add_to(listed, pod.template);
        }
    }
}

#[cfg(test)]
mod tests;
