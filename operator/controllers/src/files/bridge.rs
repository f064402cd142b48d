//! Runs one bridge.
//!
//! The parts of a bridge are futures that run side by side, and communicate through [`Observed`]:
//!
//! | Part | One for each | Does |
//! | --- | --- | --- |
//! | source | ConfigMap, and two with a rollout | writes the ConfigMap to the mesh |
//! | director | ConfigMap written to a single key | runs its rollout, if it has one |
//! | target writer | ConfigMap written to a single key | writes the target |
//! | survey | group of keys | reads the reports in which pods say which version they have |
//! | watch of pods | application | lists the pods that should report |
//! | watch of lookups | bridge | notices that DNS is why no daemon answers |
//! | publisher | bridge | computes the [`FilesStatus`], and asks for a reconciliation to write it |
//!
//! No part ever returns. Each retries its own errors, so one broken ConfigMap does not stop the others.

use std::collections::BTreeMap;
use std::convert::Infallible;

use futures::channel::mpsc;
use futures::future::select_all;
use futures::{FutureExt, SinkExt};
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::runtime::reflector::ObjectRef;
use overlay_api::resource::{FileState, OverlayNode, ValuePermissions};
use overlay_client::{Attempts, Client, Topic, TopicFilter, Values};
use overlay_files::status::Survey;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::credentials::{Credentials, CredentialsError};
use super::observed::{Observed, SourceState, pods};
use super::plan::Plan;
use super::rollout::{Director, RolloutContext};
use super::status::pacing::Pacing;
use super::status::summary::FilesStatus;
use super::survey_groups;
use super::sync::config_maps::{ConfigMapPool, ConfigMaps};
use super::sync::source::{self, Route};
use super::sync::targets::TargetWriter;
use super::timing::{REFUSED_PAUSE, REVIEW_INTERVAL, STATUS_BATCH_TIME, WARM_UP};
use crate::log_target;

/// A bridge that is ready to run.
pub(super) struct Bridge {
    plan: Plan,
    cluster: kube::Client,
    /// This mesh's access to the ConfigMaps of its namespace.
    config_maps: ConfigMaps,
    /// One client of the mesh's key-value store for each ConfigMap of the plan, in the same order. The ConfigMap's
    /// sources, director and target writer share it.
    source_clients: Vec<Values>,
    surveys: Vec<SurveyedKeys>,
    /// The attempts of any one client to connect. All clients look up the same names.
    attempts: Option<Attempts>,
}

/// The keys of one survey, and a client that may read them and the reports.
struct SurveyedKeys {
    /// Maps each watched key to the key under which pods report about it. Most keys map to themselves. The key of a
    /// rollout's new version maps to the key of the stable version.
    keys: BTreeMap<Topic, Topic>,
    client: Client,
}

impl SurveyedKeys {
    /// Prepares the survey of one group of `followed` keys, and adds its read-only token to `credentials`.
    fn new(plan: &Plan, followed: &[TopicFilter], credentials: &mut Credentials) -> Result<Self, CredentialsError> {
        let mut keys = BTreeMap::new();
        for key in followed.iter().filter_map(TopicFilter::topic) {
            if let Some(new_version_key) = plan.new_version_key(&TopicFilter::from(&key)) {
                keys.insert(new_version_key, key.clone());
            }
            keys.insert(key.clone(), key);
        }
        let mut read: Vec<_> = keys.keys().map(TopicFilter::from).collect();
        // Reports are values too, under a prefix of their own.
        read.push(overlay_files::report_keys().parse()?);
        let client = credentials.add_client(plan, ValuePermissions { read, write: Vec::new() });
        Ok(Self { keys, client })
    }
}

/// Hands the status of a bridge to the controller of its mesh.
pub(super) struct Outlet {
    /// Reconciliations read this. Until the bridge first publishes, it has a value derived from the stored status.
    pub(super) status: watch::Sender<FilesStatus>,
    /// Asks for a reconciliation.
    pub(super) reconcile: mpsc::Sender<ObjectRef<OverlayNode>>,
}

impl Bridge {
    /// Prepares the clients, and adds their tokens to `credentials`.
    pub(super) fn new(
        plan: Plan,
        cluster: kube::Client,
        pool: &ConfigMapPool,
        credentials: &mut Credentials,
    ) -> Result<Self, CredentialsError> {
        // The client of a ConfigMap may access only its key or prefix, and the keys of its target and new version.
        let mut source_clients = Vec::new();
        let mut attempts = None;
        for config_map in &plan.config_maps {
            let mut own_keys = vec![config_map.destination.clone()];
            if let Some(keys) = config_map.target_keys() {
                own_keys.push(keys.both);
            }
            let permissions = ValuePermissions { read: own_keys.clone(), write: own_keys };
            let client = credentials.add_client(&plan, permissions);
            source_clients.push(client.values());
            attempts = Some(client.attempts());
        }
        let mut surveys = Vec::new();
        for followed in survey_groups::split(&plan) {
            surveys.push(SurveyedKeys::new(&plan, &followed, credentials)?);
        }
        // A survey connects at once, whereas the source of a rollout first waits for its director.
        let attempts = surveys.first().map(|survey| survey.client.attempts()).or(attempts);
        let config_maps = pool.for_mesh(plan.namespace());
        Ok(Self { plan, cluster, config_maps, source_clients, surveys, attempts })
    }

    /// Runs until the future is dropped.
    pub(super) async fn run(self, observed: watch::Sender<Observed>, outlet: Outlet) -> Infallible {
        let Self { plan, cluster, config_maps, source_clients, surveys, attempts } = self;
        let initial_status = outlet.status.borrow().clone();
        let mut parts = vec![publish(&plan, observed.subscribe(), outlet).boxed()];
        for (config_map, values) in plan.config_maps.iter().zip(source_clients) {
            let route = Route::of_key(&plan, config_map);
            parts.push(source::keep_written(&config_maps, &plan, route, values.clone(), &observed).boxed());
            if let Some(route) = Route::of_new_version(&plan, config_map) {
                parts.push(source::keep_written(&config_maps, &plan, route, values.clone(), &observed).boxed());
            }

            // A ConfigMap that is written to a prefix has neither a rollout nor a target.
            let Some(target_keys) = config_map.target_keys() else { continue };
            // The director starts even without `rollout`: pods may still mount the operator's copy of the ConfigMap
            // from an earlier rollout, and that copy must stay current.
            let context = RolloutContext {
                cluster: &cluster,
                config_maps: &config_maps,
                plan: &plan,
                config_map,
                values: values.clone(),
                observed: &observed,
            };
            // The stored status names the stable version, by which the director detects a lost or outdated copy.
            parts.push(Director::new(context, initial_status.rollout(config_map)).run().boxed());
            let api = Api::namespaced(cluster.clone(), plan.namespace());
            let targets = TargetWriter {
                api,
                config_map: config_map.name.clone(),
                route: Route::of_key(&plan, config_map),
                target_key: target_keys.target,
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
        if let Some(attempts) = attempts {
            parts.push(watch_lookups(attempts, &observed).boxed());
        }
        select_all(parts).await.0
    }
}

/// Records whether a client's attempts to connect fail in their DNS lookup.
async fn watch_lookups(mut attempts: Attempts, observed: &watch::Sender<Observed>) -> Infallible {
    loop {
        // The error's text is left out: it varies, and would cause writes of the status.
        let has_failed = attempts.next().await.is_some_and(|failure| failure.is_lookup_failure);
        if observed.borrow().has_lookup_failed != has_failed {
            observed.send_modify(|observed| observed.has_lookup_failed = has_failed);
        }
    }
}

/// Runs a survey, and starts it again until the mesh admits the operator.
///
/// Refusals are normal at first: daemons admit the operator only once they have loaded their new configuration.
async fn keep_surveyed(plan: &Plan, surveyed: SurveyedKeys, observed: &watch::Sender<Observed>) -> Infallible {
    let mut has_logged = false;
    loop {
        let Err(error) = survey(&surveyed, observed).await;
        if !has_logged {
            tracing::info!(
                target: log_target::FILES_BRIDGE,
                namespace = plan.namespace(),
                name = plan.node.name,
                "cannot read the reports yet: {error}"
            );
            has_logged = true;
        }
        sleep(REFUSED_PAUSE).await;
    }
}

/// Copies the reports into `observed` whenever they change. Returns only if the mesh refuses the first request.
async fn survey(
    SurveyedKeys { keys, client }: &SurveyedKeys,
    observed: &watch::Sender<Observed>,
) -> Result<Infallible, overlay_client::ValueError> {
    let mut survey = Survey::new(client.values(), &Vec::from_iter(keys.keys().cloned()))?;
    loop {
        survey.changed().await?;
        let statuses =
            keys.iter().map(|(key, followed)| (TopicFilter::from(key), survey.status_against(followed, key)));
        observed.send_modify(|observed| observed.keys.extend(statuses));
        // Each result scans all reports, so let further changes accumulate.
        sleep(STATUS_BATCH_TIME).await;
    }
}

/// Computes the status after each change, and sends it when [`Pacing`] allows.
async fn publish(plan: &Plan, mut observed: watch::Receiver<Observed>, mut outlet: Outlet) -> Infallible {
    // `observed` starts empty. Without this wait, a new leader would clear the status of the previous leader instead of
    // confirming it. The timeout keeps a part that gets no result from holding back the status.
    let warmed_up = observed.wait_for(|observed| has_all_first_results(plan, observed)).map(drop);
    timeout(WARM_UP, warmed_up).await.ok();

    let mut status = outlet.status.borrow().clone();
    let mut pacing = Pacing::new(status.clone(), Instant::now());
    loop {
        status = FilesStatus::compute(plan, &observed.borrow_and_update(), &status, Timestamp::now());
        if pacing.try_publish(&status, Instant::now()) {
            outlet.send(plan, status.clone()).await;
        }

        // Time matters even without a change: a delayed status falls due, and a crashed pod comes to count as
        // recovered.
        let has_unapplied_key = status.files.iter().any(|file| file.state != FileState::Applied);
        let review_at = has_unapplied_key.then(|| Instant::now() + REVIEW_INTERVAL);
        let wake_at = [pacing.due(), review_at].into_iter().flatten().min();
        // This cannot fail, because the sender lives as long as this future.
        let changed = observed.changed().map(drop);
        match wake_at {
            Some(wake_at) => timeout_at(wake_at, changed).await.unwrap_or_default(),
            None => changed.await,
        }
        // Each status scans all pods, so let further changes accumulate.
        sleep(STATUS_BATCH_TIME).await;
    }
}

/// Whether each source, survey and watch of pods has delivered its first result.
fn has_all_first_results(plan: &Plan, observed: &Observed) -> bool {
    plan.config_maps
        .iter()
        .all(|config_map| observed.sources.get(&config_map.destination).is_some_and(SourceState::has_tried))
        && plan.followed_keys().into_iter().all(|key| observed.keys.contains_key(key))
        && observed.pods.len() == plan.applications.len()
}

impl Outlet {
    async fn send(&mut self, plan: &Plan, status: FilesStatus) {
        self.status.send_replace(status);
        // Sending fails only while the operator stops.
        self.reconcile.send(plan.node.clone()).await.ok();
    }
}
