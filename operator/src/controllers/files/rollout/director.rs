//! Reads the ConfigMap and its stable copy, asks for decisions, and saves them. Only what is saved reaches the mesh.
//!
//! If `rollout` has been turned off, the copy follows the ConfigMap, since pods may still mount it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use overlay_files::rollout::{Decision, Facts, Judge, Progress, Request, State};
use overlay_files::target::{RENEWAL_INTERVAL, TemplateList};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::context::RolloutContext;
use super::desired::{Desired, Files, request};
use super::error::RolloutError;
use super::evidence;
use super::hanging;
use super::owned::{NewFiles, OwnedConfigMap};
use super::recovery::Recovery;
use super::known_versions::Verdicts;
use crate::api::{Rollout, RolloutStatus};
use crate::controllers::files::observed::pods;
use crate::controllers::files::observed::{Observed, ObservedRollout, Pods};
use crate::controllers::files::sync::source::MISSING;
use crate::controllers::files::sync::watches::Versions;
use crate::controllers::problem::quote;
use crate::k8s::config_map;

/// The pause between two decisions while canaries have a new version.
const DECISION_INTERVAL: Duration = Duration::from_millis(250);
/// The same at other times, when only the list of templates or a failure can change.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const FAILURE_PAUSE: Duration = Duration::from_secs(2);
/// So many failures in a row change neither the status nor the time of a step.
const TOLERATED_FAILURES: u64 = 2;

/// The sources of news.
struct Watches {
    edits: Versions,
    copy: Versions,
    list: Versions,
    pods_and_reports: watch::Receiver<Observed>,
}

pub(crate) struct Director<'a> {
    context: RolloutContext<'a>,
    copy: OwnedConfigMap,
    list: OwnedConfigMap,
    /// Why the list could not be written since it was last read.
    list_failure: Option<String>,
    recovery: Recovery,
    judge: Judge,
    began: Instant,
    failures: u64,
}

impl<'a> Director<'a> {
    pub(crate) fn new(context: RolloutContext<'a>, status: Option<&RolloutStatus>) -> Self {
        Self {
            copy: OwnedConfigMap::new("stable copy", context.plan.stable_copy(context.config_map)),
            list: OwnedConfigMap::new("list of templates", context.plan.template_list(context.config_map)),
            list_failure: None,
            recovery: Recovery::new(status.map(Verdicts::of_status).unwrap_or_default()),
            judge: Judge::default(),
            began: Instant::now(),
            failures: 0,
            context,
        }
    }

    pub(crate) async fn run(mut self) -> Infallible {
        // The box is freed if there is no rollout, as for most ConfigMaps.
        while let Err(error) = Box::pin(self.direct()).await {
            if matches!(error, RolloutError::Edited) {
                continue;
            }
            self.failures += 1;
            if self.failures > TOLERATED_FAILURES {
                // The pods' health was unknown meanwhile, so the step's time begins again.
                self.judge = Judge::default();
                if self.copy.is_read {
                    self.publish_copy();
                }
                self.publish(ObservedRollout {
                    failure: Some(quote(&error.to_string())),
                    ..ObservedRollout::default()
                });
            }
            sleep(FAILURE_PAUSE).await;
        }
        self.context.observed.send_modify(|observed| drop(observed.rollouts.remove(self.context.key())));
        pending().await
    }

    /// It ends well if there is neither `rollout` nor a copy.
    async fn direct(&mut self) -> Result<(), RolloutError> {
        let config_maps = self.context.config_maps;
        let mut watches = Watches {
            edits: config_maps.versions(&self.context.config_map.name),
            copy: config_maps.versions(&self.copy.name),
            list: config_maps.versions(&self.list.name),
            pods_and_reports: self.context.observed.subscribe(),
        };
        loop {
            self.copy.read(&self.context).await?;
            if self.copy.found.is_none() && self.context.config_map.rollout.is_none() {
                return Ok(());
            }
            // A deleted copy is usually back at once. New pods then wait for it, and don't start with a failed version.
            if self.copy.found.is_some() {
                self.publish_copy();
            }
            let desired = Desired::read(&self.context).await?;
            // A restore may wait for the mesh, and a revert or `skip-rollout` must not.
            let state = tokio::select! {
                biased;
                prepared = self.prepare(desired.as_ref()) => prepared?,
                () = watches.edits.other_than(desired.as_ref().map(|desired| desired.resource_version.as_str())) => continue,
            };
            self.follow(state, desired.as_ref(), &mut watches).await?;
        }
    }

    /// Makes sure that the copy is right, and returns its state.
    async fn prepare(&mut self, desired: Option<&Desired>) -> Result<State, RolloutError> {
        self.copy.set_owners(&self.context, desired);
        let state = self.recovery.ensure_copy(&self.context, &mut self.copy, desired).await?;
        self.recovery.remember(&state);
        self.publish_copy();
        self.copy.adopt(&self.context).await?;

        self.list.set_owners(&self.context, desired);
        self.list.read(&self.context).await?;
        self.list.adopt(&self.context).await?;
        self.list_failure = None;
        Ok(state)
    }

    /// Decides again and again, until the ConfigMaps must be read anew. During a step that is every 20 s, which also shows
    /// whether the API server, and so the news of pods, is still there.
    async fn follow(
        &mut self,
        mut state: State,
        desired: Option<&Desired>,
        watches: &mut Watches,
    ) -> Result<(), RolloutError> {
        let read_at = Instant::now();
        let keeps_list = self.keeps_list();
        loop {
            state = self.advance(&state, desired).await?;
            let is_in_step = state.candidate().is_some() && state.failed().is_none();
            if (is_in_step || self.list_failure.is_some()) && read_at.elapsed() >= RENEWAL_INTERVAL {
                return Ok(());
            }
            // With `Stable`, only the words of a rollback can change, and only when pods do.
            let needs_clock = is_in_step || (keeps_list && state.candidate().is_some()) || self.list_failure.is_some();
            let needs_pods = keeps_list || state.candidate().is_some();
            let next_decision = async {
                sleep(if is_in_step { DECISION_INTERVAL } else { IDLE_INTERVAL }).await;
                if !needs_clock {
                    watches.pods_and_reports.changed().await.ok();
                }
            };
            tokio::select! {
                () = watches.edits.other_than(desired.map(|desired| desired.resource_version.as_str())) => return Ok(()),
                () = watches.copy.other_than(self.copy.resource_version()) => return Ok(()),
                () = watches.list.other_than(self.list.resource_version()) => return Ok(()),
                () = next_decision, if needs_clock || needs_pods => {}
            }
        }
    }

    /// Decides, saves, and tells the rest of the link. Returns the saved state.
    async fn advance(&mut self, state: &State, desired: Option<&Desired>) -> Result<State, RolloutError> {
        // Deleting the ConfigMap withdraws its new version, unless new pods may depend on it: the user may be replacing it.
        let if_missing = if self.keeps_list() { state.candidate().unwrap_or(state.stable()) } else { state.stable() };
        let asked = request(desired, if_missing);
        let resource_version = desired.map(|desired| desired.resource_version.as_str());
        let judge_before = self.judge.clone();
        let mut decision = self.decide(state, &asked, resource_version, None);
        // A watch may be behind without knowing it, and would then hide a crash or a revert.
        if decision.has_passed {
            self.judge = judge_before;
            let pods = self.list_pods().await.map_err(|error| RolloutError::Pods(error.into()))?;
            if request(Desired::read(&self.context).await?.as_ref(), if_missing) != asked {
                return Err(RolloutError::Edited);
            }
            decision = self.decide(state, &asked, resource_version, Some(&pods));
        }

        let next = decision.state.clone();
        if next != *state {
            let files =
                if next.stable() == state.stable() { NewFiles::Unchanged } else { NewFiles::OfUser(next.stable()) };
            self.copy.save(&self.context, Some(&next), files).await?;
            self.recovery.remember(&next);
        }
        let awaits_list = self.keeps_list() && next.template_list().is_none();
        // Without a list, new pods start with the stable version. That must not keep changes from the running pods.
        if self.list_failure.is_none() && !awaits_list {
            self.list_failure =
                self.write_list(next.template_list()).await.err().map(|error| quote(&error.to_string()));
        }
        self.publish(ObservedRollout {
            decision: Some(decision),
            resource_version: resource_version.map(str::to_owned),
            failure: desired.is_none().then(|| MISSING.to_owned()),
            warning: self.recovery.warning,
            awaits_list,
            list_failure: self.list_failure.clone(),
        });
        self.failures = 0;
        Ok(next)
    }

    /// `listed` takes the place of the watched pods.
    fn decide(
        &mut self,
        state: &State,
        request: &Request,
        resource_version: Option<&str>,
        listed: Option<&BTreeMap<String, Pods>>,
    ) -> Decision {
        let RolloutContext { plan, config_map, .. } = self.context;
        let Some(policy) = config_map.rollout.as_ref().map(Rollout::policy) else {
            let state = State::new(request.content, request);
            return Decision { state, progress: Progress::Stable, has_passed: false };
        };
        let observed = self.context.observed.borrow();
        let reports = evidence::reports(plan, &config_map.target, resource_version, &observed);
        let undecided = evidence::undecided_partner(plan, &config_map.target, &observed);
        let doubt = reports.as_ref().err().or(undecided.as_ref()).map(String::as_str);
        let sources = evidence::Sources {
            plan,
            config_map,
            latest: request.content,
            about_latest: reports.as_deref().unwrap_or_default(),
            about_stable: observed.followers(&config_map.target),
            now: Timestamp::now(),
        };
        let pods = sources.pods(listed.unwrap_or(&observed.pods));
        let others = if request.content == state.stable() {
            Vec::new()
        } else {
            evidence::other_rollouts(plan, &config_map.target, &observed)
        };
        let facts = Facts { policy: &policy, request, pods: pods.as_deref(), doubt, now: self.began.elapsed() };
        self.judge.decide(state, &facts, &others)
    }

    async fn list_pods(&self) -> kube::Result<BTreeMap<String, Pods>> {
        let RolloutContext { cluster, plan, .. } = self.context;
        let mut listed = BTreeMap::new();
        for application in evidence::applications(plan, self.context.key()) {
            let mut pods = pods::list(cluster, plan, application).await?;
            hanging::mark(cluster, &application.namespace, &mut pods).await?;
            listed.insert(application.name.clone(), pods);
        }
        Ok(listed)
    }

    /// A list that is no longer wanted is emptied, since pods may still mount it.
    async fn write_list(&mut self, list: Option<TemplateList>) -> Result<(), RolloutError> {
        let file = |list| (TemplateList::FILE.to_owned(), serde_json::json!(list).to_string().into());
        let files: Files = list.map(file).into_iter().collect();
        let is_current = match &self.list.found {
            Some(found) => found.content == config_map::content(&files)?,
            None => files.is_empty(),
        };
        if is_current { Ok(()) } else { self.list.save(&self.context, None, NewFiles::These(files)).await }
    }

    fn keeps_list(&self) -> bool {
        self.context.config_map.rollout.as_ref().is_some_and(Rollout::starts_with_latest)
    }

    fn publish(&self, news: ObservedRollout) {
        let key = self.context.key().clone();
        self.context.observed.send_if_modified(|observed| observed.rollouts.insert(key, news.clone()) != Some(news));
    }

    fn publish_copy(&self) {
        let key = self.context.key().clone();
        let exists = self.copy.found.is_some();
        self.context.observed.send_if_modified(|observed| observed.has_copy.insert(key, exists) != Some(exists));
    }
}
