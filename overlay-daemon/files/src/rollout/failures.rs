//! Decides when a version has failed, and with `newTemplates: Latest` when a failure ends.
//!
//! In a release, the outgoing pods may refuse a configuration that is meant for the new image. That must take the version from
//! the canaries, and must not hold against it once those pods are gone. So a failure belongs to a pod template, and ends when
//! the template is replaced. With `Stable`, a rollback is final.

use std::collections::BTreeMap;
use std::time::Duration;

use super::canary_health::Verdict;
use super::cohort::Cohort;
use super::facts::{Facts, Pod, Policy};
use super::listing::Templates;
use super::outcome::{Outcome, obstacle};
use super::partners::Partners;
use super::template::Template;
use super::timing::{DEADLINE, PROGRESS_DEADLINE, SAME_COMMIT};
use super::trial::{Failure, Trial};

/// The canaries of a cohort are replaced so often in one step. The new version may be what makes them vanish.
const MAX_LOSSES: u32 = 3;
/// So many failures are saved. Further templates fail again when the rollout resumes.
const MAX_FAILURES: usize = 16;

/// What a leader remembers about failures.
#[derive(Clone, Debug, Default)]
pub(super) struct Failures {
    /// Since when each unlisted template has had no pod that stays healthy.
    unproven_since: BTreeMap<Template, Duration>,
    /// When this leader has taken the version from the canaries.
    pub(super) rolled_back_at: Option<Duration>,
    /// When each failed template last had pods.
    last_seen: BTreeMap<Template, Duration>,
}

impl Failures {
    /// Adds the new failures to the trial. `time` is that of a step.
    pub(super) fn record(&mut self, trial: &mut Trial, cohorts: &[Cohort<'_>], time: Duration, facts: &Facts<'_>) {
        self.unproven_since.retain(|id, _| cohorts.iter().any(|cohort| cohort.id == *id));
        for cohort in cohorts {
            let at_start = self.failure_at_start(trial, cohort, time, facts);
            let Some((template, failure)) = failure_of_canaries(trial, cohort).or(at_start) else { continue };
            // Failures that don't count must leave capacity for one that does.
            let capacity = if cohort.is_ignored { MAX_FAILURES / 2 } else { MAX_FAILURES };
            if trial.failures.len() < capacity {
                trial.failures.entry(template).or_insert(failure);
            }
            if cohort.is_ignored {
                trial.canaries.retain(|uid, _| cohort.canaries.iter().all(|(pod, _)| pod.uid != *uid));
            }
        }
    }

    fn failure_at_start(
        &mut self,
        trial: &Trial,
        cohort: &Cohort<'_>,
        time: Duration,
        facts: &Facts<'_>,
    ) -> Option<(Template, Failure)> {
        let is_unproven = !cohort.new_pods.is_empty() && cohort.healthy_pods(time) == 0;
        if !is_unproven || trial.was_down(cohort.id) || facts.doubt.is_some() {
            self.unproven_since.remove(&cohort.id);
            return None;
        }
        let since = *self.unproven_since.entry(cohort.id).or_insert(facts.now);
        if facts.now - since < DEADLINE || cohort.healthy_pods(Duration::ZERO) > 0 {
            return None;
        }
        let reason = format!("{} after six minutes. Its template is new, so it keeps this version", obstacle(cohort));
        Some((cohort.id, Failure { reason, is_at_start: true }))
    }

    /// Removes the failures of templates that are replaced, or whose new pods have become healthy after all.
    pub(super) fn end_outdated(
        &mut self,
        trial: &mut Trial,
        cohorts: &[Cohort<'_>],
        time: Duration,
        facts: &Facts<'_>,
    ) {
        let templates = Templates::of(facts.pods.unwrap_or_default());
        trial.failures.retain(|template, failure| {
            let has_recovered = cohorts.iter().any(|cohort| cohort.id == *template && cohort.healthy_pods(time) > 0);
            !(templates.is_replaced(*template) || (failure.is_at_start && has_recovered))
        });
        self.last_seen.retain(|template, _| trial.failures.contains_key(template));
        for template in trial.failures.keys().filter(|template| templates.has_pods(**template)) {
            self.last_seen.insert(*template, facts.now);
        }
    }

    /// Gives a failed version another attempt if its partners are others than at the failure: either a new one, which may be
    /// what the version has lacked, or none in place of one that had failed before.
    pub(super) fn retry_with_other_partners(&self, trial: &mut Trial, partners: Partners<'_>, facts: &Facts<'_>) {
        if trial.rollback.is_none() {
            return;
        }
        if partners.has_new_one(trial) {
            trial.partners = partners.versions();
        } else if trial.retries_alone && partners.versions().is_empty() && self.have_canaries_recovered(trial, facts) {
            trial.retries_alone = false;
        } else {
            return;
        }
        trial.failures.retain(|_, failure| failure.is_at_start);
    }

    /// Otherwise the second attempt would choose, and perhaps harm, further pods.
    fn have_canaries_recovered(&self, trial: &Trial, facts: &Facts<'_>) -> bool {
        let mut canaries = facts.pods.into_iter().flatten().filter(|pod| trial.canaries.contains_key(&pod.uid));
        !is_within(self.rolled_back_at, SAME_COMMIT, facts.now)
            && canaries.all(|pod| pod.is_ready() || pod.downtime >= DEADLINE)
    }

    /// Says whether a rollback is the last word. Pipelines must not fail on a release that is going well.
    pub(super) fn outcome(&self, trial: &Trial, reason: &str, cohorts: &[Cohort<'_>], facts: &Facts<'_>) -> Outcome {
        if !facts.policy.starts_with_latest {
            return Outcome::RolledBack(reason.to_owned());
        }
        let waiting = |outlook: &str| {
            Outcome::Waiting(format!("{reason}. The canaries get the previous version back, and the rollout {outlook}"))
        };
        let lasting = counting(trial, cohorts, facts.policy)
            .filter(|(template, _)| !self.may_be_replaced(**template, trial, cohorts, facts.now));
        // That the new pods can't start matters more than what the outgoing ones have said.
        let lasting = lasting.max_by_key(|(_, failure)| failure.is_at_start);
        match lasting {
            None => {
                let lagging = cohorts
                    .iter()
                    .find(|cohort| !cohort.new_pods.is_empty() && cohort.healthy_pods(Duration::ZERO) == 0);
                let detail = lagging.map(|cohort| format!(". So far, {}", obstacle(cohort))).unwrap_or_default();
                waiting(&format!("goes on once new pods have replaced those that failed{detail}"))
            }
            Some((_, failure)) if failure.is_at_start => Outcome::RolledBack(failure.reason.clone()),
            Some(_) if trial.retries_alone => waiting("is tried again without the change of the pod's other ConfigMap"),
            Some(_) if is_within(self.rolled_back_at, SAME_COMMIT, facts.now) => {
                waiting("fails unless a new pod template follows")
            }
            Some((_, failure)) => Outcome::RolledBack(failure.reason.clone()),
        }
    }

    fn may_be_replaced(&self, failed: Template, trial: &Trial, cohorts: &[Cohort<'_>], now: Duration) -> bool {
        // The strategy Recreate and a StatefulSet delete a pod before they create its successor.
        if cohorts.iter().all(|cohort| cohort.id.workload() != failed.workload()) {
            return is_within(self.last_seen.get(&failed).copied(), DEADLINE, now);
        }
        let is_recent = is_within(self.rolled_back_at, DEADLINE, now);
        let is_progressing = |pod: &Pod| !pod.is_being_replaced && (is_recent || pod.age < PROGRESS_DEADLINE);
        let mut siblings = cohorts.iter().filter(|cohort| cohort.id.is_sibling_of(failed));
        siblings.any(|cohort| !trial.failures.contains_key(&cohort.id) && cohort.pods().any(is_progressing))
    }
}

/// The failures that roll the version back. Those of ignored cohorts count only if no other cohort can decide.
pub(super) fn counting<'a>(
    trial: &'a Trial,
    cohorts: &[Cohort<'_>],
    policy: &Policy,
) -> impl Iterator<Item = (&'a Template, &'a Failure)> {
    let are_all_ignored = cohorts.iter().all(|cohort| cohort.is_ignored);
    let is_ignored = |id: Template| cohorts.iter().any(|cohort| cohort.id == id && cohort.is_ignored);
    trial.failures.iter().filter(move |(template, _)| are_all_ignored || !is_ignored(policy.cohort_of(**template)))
}

/// Up to a tenth of the canaries may fail, since among many pods some restart for reasons of their own.
fn failure_of_canaries(trial: &Trial, cohort: &Cohort<'_>) -> Option<(Template, Failure)> {
    let mut failed = Vec::new();
    for (pod, verdict) in &cohort.canaries {
        match verdict {
            Verdict::Failed(how) => failed.push((pod.template, format!("{} {how}", pod.name))),
            Verdict::Overdue(missing) => {
                failed.push((pod.template, format!("{} {missing} after six minutes", pod.name)))
            }
            Verdict::Healthy(_) | Verdict::Awaited(_) | Verdict::Lost => {}
        }
    }
    let losses = trial.losses.get(&cohort.id).copied().unwrap_or_default();
    let (template, reason) = match &failed[..] {
        _ if losses > MAX_LOSSES && trial.rollback.is_none() => {
            let reason = format!("the canaries of {} were deleted or fell silent {losses} times", cohort.workload);
            (cohort.pods().next()?.template, reason)
        }
        [] => return None,
        _ if failed.len() <= cohort.canaries.len() / 10 => return None,
        [only] => only.clone(),
        [(template, first), ..] => {
            (*template, format!("{} of {} pods failed. {first}", failed.len(), cohort.canaries.len()))
        }
    };
    Some((template, Failure { reason, is_at_start: false }))
}

fn is_within(event: Option<Duration>, time: Duration, now: Duration) -> bool {
    event.is_some_and(|event| now < event + time)
}
