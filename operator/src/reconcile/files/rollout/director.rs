//! Reads the ConfigMap and its stable copy, asks for decisions, and saves them. Only what is saved reaches the mesh.
//!
//! If `rollout` has been turned off, the copy follows the ConfigMap, since pods may still mount it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::TryStreamExt;
use hyper::body::Bytes;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, ResourceExt};
use overlay_client::{ObjectName, ValueError, Values};
use overlay_files::rollout::{Decision, Facts, Judge, Progress, Request, State};
use overlay_files::target::RENEWAL_INTERVAL;
use overlay_files::{FOLDER_TYPE, content_name, folder_files};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::super::config_maps::ConfigMaps;
use super::super::observed::{Observed, ObservedRollout, Pods};
use super::super::plan::{Plan, PlannedConfigMap};
use super::super::pods;
use super::super::source::MISSING;
use super::super::stable_copy::{Found, StableCopy};
use super::super::versions::Versions;
use super::evidence;
use crate::api::{RETRY_ROLLOUT, Rollout, SKIP_ROLLOUT, requested};
use crate::config_map;
use crate::reconcile::problem::{describe, quote};

/// The pause between two decisions while there is a candidate.
const DECISION_INTERVAL: Duration = Duration::from_millis(250);
const FAILURE_PAUSE: Duration = Duration::from_secs(2);
/// So many failures in a row change neither the status nor the time of a step.
const TOLERATED_FAILURES: u64 = 2;
const LOST: &str = "the stable content was lost, so the ConfigMap's content has become stable without a rollout";

type Files = BTreeMap<String, Bytes>;

/// One version of the user's ConfigMap.
struct Desired {
    request: Request,
    /// None if it does not exist.
    resource_version: Option<String>,
    files: Files,
}

pub(in crate::reconcile::files) struct Director<'a> {
    cluster: &'a kube::Client,
    config_maps: &'a ConfigMaps,
    plan: &'a Plan,
    config_map: &'a PlannedConfigMap,
    values: Values,
    observed: &'a watch::Sender<Observed>,
    copy: StableCopy,
    judge: Judge,
    began: Instant,
    /// The stable content as far as it is known. It tells a copy that is lost from one that has never existed.
    stable: Option<ObjectName>,
    /// It goes into a copy that is restored.
    last_state: Option<State>,
    warning: Option<&'static str>,
    failures: u64,
}

impl<'a> Director<'a> {
    /// `stable` is the content that the status names.
    pub(in crate::reconcile::files) fn new(
        cluster: &'a kube::Client,
        config_maps: &'a ConfigMaps,
        plan: &'a Plan,
        config_map: &'a PlannedConfigMap,
        values: Values,
        observed: &'a watch::Sender<Observed>,
        stable: Option<ObjectName>,
    ) -> Self {
        let copy = StableCopy::new(cluster, plan, config_map);
        let judge = Judge::default();
        Self {
            cluster,
            config_maps,
            plan,
            config_map,
            values,
            observed,
            copy,
            judge,
            began: Instant::now(),
            stable,
            last_state: None,
            warning: None,
            failures: 0,
        }
    }

    pub(in crate::reconcile::files) async fn run(mut self) -> Infallible {
        while let Err(failure) = self.direct().await {
            self.failures += 1;
            if self.failures > TOLERATED_FAILURES {
                // The pods' health was unknown meanwhile, so the step's time begins again.
                self.judge = Judge::default();
                self.publish(ObservedRollout { failure: Some(quote(&failure)), ..ObservedRollout::default() });
            }
            sleep(FAILURE_PAUSE).await;
        }
        self.observed.send_modify(|observed| drop(observed.rollouts.remove(&self.config_map.target)));
        std::future::pending().await
    }

    /// It ends well if there is neither `rollout` nor a copy.
    async fn direct(&mut self) -> Result<(), String> {
        let mut edits = self.config_maps.versions(&self.config_map.name);
        let mut copies = self.config_maps.versions(&self.plan.stable_copy(self.config_map));
        loop {
            let found = self.copy.read().await?;
            if found.is_none() && self.config_map.rollout.is_none() {
                return Ok(());
            }
            // A copy of our own that the status does not name is left from a time without this entry, and may have any age.
            if let Some(Found { state, content, .. }) = found.as_ref().filter(|it| self.stable.is_some() || !it.is_own)
            {
                self.stable = state.as_ref().map(State::stable).or(self.stable).or(Some(*content));
            }
            let desired = self.read_desired().await?;
            let version = desired.resource_version.clone();
            let state = self.ensure_copy(found, &desired).await?;
            if self.settle(state, desired, &mut edits, &mut copies).await? {
                self.await_change(version.as_deref(), &mut edits, &mut copies).await;
            }
        }
    }

    /// Returns true once the content is stable or has failed, and false if both ConfigMaps must be read again. Reading them
    /// from time to time also shows whether the API server, and so the news of pods, is still there.
    async fn settle(
        &mut self,
        mut state: State,
        desired: Desired,
        edits: &mut Versions,
        copies: &mut Versions,
    ) -> Result<bool, String> {
        let read_at = Instant::now();
        while read_at.elapsed() < RENEWAL_INTERVAL {
            let Some(decision) = self.advance(&state, &desired).await? else { break };
            if matches!(decision.progress, Progress::Stable | Progress::RolledBack(_)) {
                return Ok(true);
            }
            state = decision.state;
            let changed = self.await_change(desired.resource_version.as_deref(), edits, copies);
            if timeout(DECISION_INTERVAL, changed).await.is_ok() {
                break;
            }
        }
        Ok(false)
    }

    async fn await_change(&self, version: Option<&str>, edits: &mut Versions, copies: &mut Versions) {
        tokio::select! {
            () = edits.other_than(version) => {}
            () = copies.other_than(self.copy.resource_version()) => {}
        }
    }

    /// A ConfigMap that is deleted withdraws its candidate, and leaves the stable content.
    async fn read_desired(&self) -> Result<Desired, String> {
        let api = Api::<ConfigMap>::namespaced(self.cluster.clone(), self.plan.namespace());
        let found = api.get_opt(&self.config_map.name).await;
        let Some(found) = found.map_err(|error| format!("it cannot be read: {}", describe(&error)))? else {
            let request = Request { content: self.stable.ok_or(MISSING)?, skip: None, retry: None };
            return Ok(Desired { request, resource_version: None, files: Files::new() });
        };
        let annotation =
            |name: &str| requested(found.annotations(), name).map(|value| ObjectName::of(value.as_bytes()));
        let skip = annotation(SKIP_ROLLOUT);
        let retry = annotation(RETRY_ROLLOUT);
        let resource_version = found.resource_version();
        let files = config_map::files(found);
        let content = config_map::content(&files).map_err(|error| error.to_string())?;
        Ok(Desired { request: Request { content, skip, retry }, resource_version, files })
    }

    /// Returns the saved state. Before that, it creates the first copy, or restores one that was deleted or edited.
    async fn ensure_copy(&mut self, found: Option<Found>, desired: &Desired) -> Result<State, String> {
        let expected = self.stable.unwrap_or(desired.request.content);
        let is_intact = found.as_ref().is_some_and(|found| found.content == expected);
        let saved = found.and_then(|found| found.state);
        if let Some(state) = saved.clone().filter(|state| is_intact && state.stable() == expected) {
            self.stable = Some(expected);
            return Ok(state);
        }
        let saved = saved.or_else(|| self.last_state.clone());
        if saved.as_ref().is_some_and(|state| state.is_skipped_by(&desired.request)) {
            self.stable = Some(desired.request.content);
        }
        let files = self.stable_files(desired).await?;
        let content = config_map::content(&files).map_err(|error| error.to_string())?;
        let saved = saved.filter(|state| state.stable() == content);
        let state = saved.unwrap_or_else(|| State::new(content, &desired.request));
        self.copy.save(&state, Some(&files)).await?;
        self.stable = Some(content);
        Ok(state)
    }

    async fn stable_files(&mut self, desired: &Desired) -> Result<Files, String> {
        let present = desired.resource_version.as_ref().map(|_| desired.files.clone());
        if let Some(stable) = self.stable.filter(|stable| present.is_none() || *stable != desired.request.content) {
            let of_key = self.read_key(stable).await;
            match of_key.map_err(|error| format!("its stable copy is lost, and the mesh can't restore it: {error}"))? {
                Some(files) => return Ok(files),
                None => self.warning = Some(LOST),
            }
        }
        present.ok_or_else(|| MISSING.to_owned())
    }

    /// None if the mesh has lost this content too.
    async fn read_key(&self, stable: ObjectName) -> Result<Option<Files>, ValueError> {
        let Some(key) = self.config_map.target.topic() else { return Ok(None) };
        let (value, state) = match self.values.get(&key).await {
            Err(ValueError::Unknown(_)) => return Ok(None),
            read => read?,
        };
        let Some(value) = value.filter(|it| it.content_type() == Some(FOLDER_TYPE) && content_name(it) == stable)
        else {
            return state.doubt().map_or(Ok(None), |doubt| Err(ValueError::Unavailable(doubt.to_string())));
        };
        let pieces: Vec<Bytes> = self.values.content(&value).await?.try_collect().await?;
        Ok(folder_files(&pieces.concat()).ok())
    }

    /// Decides, saves, and tells the rest of the link. None if the ConfigMap has changed meanwhile.
    async fn advance(&mut self, state: &State, desired: &Desired) -> Result<Option<Decision>, String> {
        let judge_before = self.judge.clone();
        let mut decision = self.decide(state, desired, None);
        if decision.has_passed {
            self.judge = judge_before;
            let pods = self.list_pods().await.map_err(|error| format!("cannot list the pods: {}", describe(&error)))?;
            // The watch of the ConfigMap may be behind as well, and would then hide a revert.
            if self.read_desired().await?.request != desired.request {
                return Ok(None);
            }
            decision = self.decide(state, desired, Some(&pods));
        }
        if decision.state != *state {
            let files = (decision.state.stable() != state.stable()).then_some(&desired.files);
            self.copy.save(&decision.state, files).await?;
            self.stable = Some(decision.state.stable());
            self.warning = None;
        }
        self.publish(ObservedRollout {
            decision: Some(decision.clone()),
            resource_version: desired.resource_version.clone(),
            failure: desired.resource_version.is_none().then(|| MISSING.to_owned()),
            warning: self.warning,
        });
        self.last_state = Some(decision.state.clone());
        self.failures = 0;
        Ok(Some(decision))
    }

    /// `listed` takes the place of the watched pods.
    fn decide(&mut self, state: &State, desired: &Desired, listed: Option<&BTreeMap<String, Pods>>) -> Decision {
        let request = &desired.request;
        let Some(policy) = self.config_map.rollout.as_ref().map(Rollout::policy) else {
            let state = State::new(request.content, request);
            return Decision { state, progress: Progress::Stable, has_passed: false };
        };
        let key = &self.config_map.target;
        let observed = self.observed.borrow();
        let reports = evidence::reports(self.plan, key, desired.resource_version.as_deref(), &observed);
        let doubt = reports.as_ref().err().map(String::as_str);
        let pods = evidence::pods(self.plan, key, listed.unwrap_or(&observed.pods), reports.as_deref().unwrap_or(&[]));
        self.judge
            .decide(state, &Facts { policy: &policy, request, pods: pods.as_deref(), doubt, now: self.began.elapsed() })
    }

    async fn list_pods(&self) -> kube::Result<BTreeMap<String, Pods>> {
        let mut listed = BTreeMap::new();
        for application in evidence::applications(self.plan, &self.config_map.target) {
            listed.insert(application.name.clone(), pods::list(self.cluster, self.plan, application).await?);
        }
        Ok(listed)
    }

    fn publish(&self, news: ObservedRollout) {
        let key = self.config_map.target.clone();
        self.observed.send_if_modified(|observed| observed.rollouts.insert(key, news.clone()) != Some(news));
    }
}
