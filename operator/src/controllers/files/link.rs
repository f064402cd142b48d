//! One link: its sources, surveys and lists of pods run side by side in one task, and their census is published.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::channel::mpsc;
use futures::future::select_all;
use futures::{FutureExt, SinkExt};
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::runtime::reflector::ObjectRef;
use overlay_client::{Topic, TopicFilter, Values};
use overlay_files::status::Survey;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::credentials::{Credentials, CredentialsError};
use super::observed::Observed;
use super::observed::pods;
use super::plan::Plan;
use super::rollout::{Director, RolloutContext};
use super::status::pacing::Pacing;
use super::status::summary::Census;
use super::sync::config_maps::{ConfigMapPool, ConfigMaps};
use super::sync::source;
use super::sync::source::Feed;
use super::sync::targets::TargetWriter;
use crate::api::{FileState, OverlayNode, ValuePermissions};
use crate::log_target;

/// Each census and each look at a survey goes through all pods. Changes within this time are handled together.
const BATCH_TIME: Duration = Duration::from_millis(100);
/// A new link publishes nothing until all its parts have heard something, but at most for this long. So a new leader
/// confirms the status of the old one instead of clearing it.
const WARM_UP: Duration = Duration::from_secs(5);
/// While a key is not applied, a census is taken this often, since a pod recovers from a crash without any event.
const REVIEW_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after the mesh has refused a survey.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// A link that is ready to run.
pub(super) struct Link {
    plan: Plan,
    cluster: kube::Client,
    config_maps: ConfigMaps,
    /// The client for each ConfigMap of the plan, in their order.
    sources: Vec<Values>,
    surveys: Vec<SurveyedKeys>,
}

struct SurveyedKeys {
    /// For each watched key, the followed key whose reports are judged against it. They differ for a candidate.
    keys: BTreeMap<Topic, Topic>,
    values: Values,
}

/// Where a link's census goes.
pub(super) struct Outlet {
    /// Reconciliations read this. It begins with what the status says until the link knows better.
    pub(super) census: watch::Sender<Census>,
    /// Asks for a reconciliation.
    pub(super) reconcile: mpsc::Sender<ObjectRef<OverlayNode>>,
}

impl Link {
    /// Prepares the clients, and adds their tokens to `credentials`.
    pub(super) fn new(
        plan: Plan,
        cluster: kube::Client,
        pool: &ConfigMapPool,
        credentials: &mut Credentials,
    ) -> Result<Self, CredentialsError> {
        let mut sources = Vec::new();
        for config_map in &plan.config_maps {
            let mut own = vec![config_map.target.clone()];
            own.extend(config_map.target_keys().map(|keys| keys.both));
            sources.push(credentials.add_client(&plan, ValuePermissions { read: own.clone(), write: own }).values());
        }
        let mut surveys = Vec::new();
        for followed in plan.surveys() {
            let mut keys = BTreeMap::new();
            for key in followed.iter().filter_map(TopicFilter::topic) {
                keys.extend(plan.candidate_key(&(&key).into()).map(|candidate| (candidate, key.clone())));
                keys.insert(key.clone(), key);
            }
            let mut read: Vec<_> = keys.keys().map(TopicFilter::from).collect();
            read.push(overlay_files::report_keys().parse()?);
            let values = credentials.add_client(&plan, ValuePermissions { read, write: Vec::new() }).values();
            surveys.push(SurveyedKeys { keys, values });
        }
        let config_maps = pool.for_mesh(plan.namespace());
        Ok(Self { plan, cluster, config_maps, sources, surveys })
    }

    /// Runs until the future is dropped.
    pub(super) async fn run(self, observed: watch::Sender<Observed>, outlet: Outlet) -> Infallible {
        let Self { plan, cluster, config_maps, sources, surveys } = self;
        let status = outlet.census.borrow().clone();
        let mut parts = vec![publish(&plan, observed.subscribe(), outlet).boxed()];
        for (config_map, values) in plan.config_maps.iter().zip(sources) {
            for feed in [Feed::of_key(&plan, config_map)].into_iter().chain(Feed::of_candidate(&plan, config_map)) {
                parts.push(source::keep_written(&config_maps, &plan, feed, values.clone(), &observed).boxed());
            }
            let Some(keys) = config_map.target_keys() else { continue };
            let context = RolloutContext {
                cluster: &cluster,
                config_maps: &config_maps,
                plan: &plan,
                config_map,
                values: values.clone(),
                observed: &observed,
            };
            parts.push(Director::new(context, status.rollout(config_map)).run().boxed());
            let api = Api::namespaced(cluster.clone(), plan.namespace());
            let targets = TargetWriter {
                api,
                config_map: config_map.name.clone(),
                feed: Feed::of_key(&plan, config_map),
                key: keys.target,
                values,
            };
            parts.push(targets.run(observed.subscribe()).boxed());
        }
        for survey in surveys {
            parts.push(keep_surveyed(&plan, survey, &observed).boxed());
        }
        for application in &plan.applications {
            parts.push(pods::keep_listed(&cluster, &plan, application, &observed).boxed());
        }
        select_all(parts).await.0
    }
}

async fn keep_surveyed(plan: &Plan, surveyed: SurveyedKeys, observed: &watch::Sender<Observed>) -> Infallible {
    let mut has_warned = false;
    loop {
        let Err(error) = survey(&surveyed, observed).await;
        if !has_warned {
            tracing::info!(target: log_target::FILES_LINK, namespace = plan.namespace(), name = plan.node.name, "cannot read the reports yet: {error}");
            has_warned = true;
        }
        sleep(REFUSED_PAUSE).await;
    }
}

/// Notes the reports in `observed`. It ends only if the mesh refuses the first request.
async fn survey(
    SurveyedKeys { keys, values }: &SurveyedKeys,
    observed: &watch::Sender<Observed>,
) -> Result<Infallible, overlay_client::ValueError> {
    let mut survey = Survey::new(values.clone(), &Vec::from_iter(keys.keys().cloned()))?;
    loop {
        survey.changed().await?;
        let statuses =
            keys.iter().map(|(key, followed)| (TopicFilter::from(key), survey.status_against(followed, key)));
        observed.send_modify(|observed| observed.keys.extend(statuses));
        sleep(BATCH_TIME).await;
    }
}

async fn publish(plan: &Plan, mut observed: watch::Receiver<Observed>, mut outlet: Outlet) -> Infallible {
    let warm = observed.wait_for(|observed| has_heard_of_everything(plan, observed)).map(drop);
    timeout(WARM_UP, warm).await.ok();
    let mut census = outlet.census.borrow().clone();
    let mut pacing = Pacing::new(census.clone(), Instant::now());
    loop {
        census = Census::take(plan, &observed.borrow_and_update(), &census, Timestamp::now());
        if pacing.should_publish(&census, Instant::now()) {
            outlet.send(plan, census.clone()).await;
        }
        let is_open = census.files.iter().any(|file| file.state != FileState::Applied);
        let review = is_open.then(|| Instant::now() + REVIEW_INTERVAL);
        // The sender lives as long as this future does.
        let changed = observed.changed().map(drop);
        match pacing.due().into_iter().chain(review).min() {
            Some(due) => timeout_at(due, changed).await.unwrap_or_default(),
            None => changed.await,
        }
        sleep(BATCH_TIME).await;
    }
}

fn has_heard_of_everything(plan: &Plan, observed: &Observed) -> bool {
    let has_tried = |key| observed.sources.get(key).is_some_and(|it| it.written.is_some() || it.failure.is_some());
    plan.config_maps.iter().all(|config_map| has_tried(&config_map.target))
        && plan.followed_keys().into_iter().all(|key| observed.keys.contains_key(key))
        && observed.pods.len() == plan.applications.len()
}

impl Outlet {
    async fn send(&mut self, plan: &Plan, census: Census) {
        self.census.send_replace(census);
        // It fails only while the operator stops.
        self.reconcile.send(plan.node.clone()).await.ok();
    }
}
