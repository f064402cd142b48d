//! The links of all meshes. Reconciliations start, renew and replace them.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use futures::channel::mpsc;
use kube::runtime::reflector::{ObjectRef, Store};
use overlay_client::TopicFilter;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::credentials::{self, Credentials, CredentialsError};
use super::link::{Link, Outlet};
use super::observed::Observed;
use super::plan::{Plan, PlannedConfigMap};
use super::status::summary::Census;
use super::sync::config_maps::ConfigMapPool;
use crate::api::OverlayNode;
use crate::build::names;
use crate::controllers::dereference::PodCounts;
use crate::key_secrets::InstallationKeys;
use crate::log_target;

/// The link of a deleted OverlayNode ends within this time. No reconciliation tells of a deletion.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// A new link gets this long to create its stable copies, before the status offers pods the users' ConfigMaps instead.
const FIRST_COPY_TIMEOUT: Duration = Duration::from_secs(3);

/// A link for each OverlayNode that needs one.
pub(crate) struct Links {
    cluster: kube::Client,
    config_maps: ConfigMapPool,
    trust_domain: String,
    reconcile: mpsc::Sender<ObjectRef<OverlayNode>>,
    running: Mutex<HashMap<ObjectRef<OverlayNode>, RunningLink>>,
}

/// Dropping it ends the link.
struct RunningLink {
    plan: Plan,
    census: watch::Receiver<Census>,
    observed: watch::Receiver<Observed>,
    started: Instant,
    task: JoinSet<Infallible>,
    credentials: Credentials,
}

impl Links {
    /// Links that ask for a reconciliation through `reconcile` when their census changes.
    pub(crate) fn new(
        cluster: kube::Client,
        content_client: kube::Client,
        trust_domain: String,
        reconcile: mpsc::Sender<ObjectRef<OverlayNode>>,
    ) -> Self {
        credentials::remove_leftovers();
        let config_maps = ConfigMapPool::new(cluster.clone(), content_client);
        Self { cluster, config_maps, trust_domain, reconcile, running: Mutex::default() }
    }

    /// Ends the link of a mesh that no longer needs one.
    pub(crate) fn remove(&self, node: &OverlayNode) {
        self.lock().remove(&ObjectRef::from_obj(node));
    }

    /// Makes the link of `node` follow `plan`, and returns what the status says now. Most links start once a daemon is ready.
    /// Without `keys`, a running one goes on with the credentials that it has.
    pub(crate) fn update(
        &self,
        node: &OverlayNode,
        plan: &Plan,
        daemons: PodCounts,
        keys: Option<&InstallationKeys>,
    ) -> Census {
        let mut previous = Census::of(node.status.as_ref());
        let mut running = self.lock();
        if let Some(link) = running.get_mut(&plan.node) {
            let has_crashed = link.task.try_join_next().is_some();
            if has_crashed || link.plan != *plan || (daemons.existing == 0 && !plan.works_without_mesh()) {
                // The cached status may lack what the link has last published.
                if link.plan.uid == plan.uid {
                    previous = link.census.borrow().clone();
                }
                running.remove(&plan.node);
            }
        }
        let link = match (running.entry(plan.node.clone()), keys) {
            (Entry::Occupied(entry), _) => entry.into_mut(),
            (Entry::Vacant(_), _) if daemons.ready == 0 && !plan.works_without_mesh() => {
                return Census::unknown(plan, &previous, "no daemon is ready");
            }
            (Entry::Vacant(_), None) => return Census::unknown(plan, &previous, "the operator cannot read its keys"),
            (Entry::Vacant(entry), Some(keys)) => {
                match self.start(node, plan, keys, before_first_census(node, plan, &previous)) {
                    Ok(link) => entry.insert(link),
                    Err(error) => return Census::unknown(plan, &previous, &error.to_string()),
                }
            }
        };
        if let Some(keys) = keys
            && let Err(error) = link.credentials.renew_if_due(keys, SystemTime::now())
        {
            tracing::warn!(target: log_target::FILES_LINKS, namespace = plan.namespace(), name = plan.node.name, "{error}");
        }
        link.census.borrow().clone()
    }

    /// The keys with a rollout whose stable copy does not exist. Until the link knows, a copy exists if `census` has a stable version.
    pub(crate) async fn missing_copies(&self, plan: &Plan, census: &Census) -> BTreeSet<TopicFilter> {
        let has_copy = |config_map: &PlannedConfigMap, observed: &Observed| {
            let has_had_one = census.rollout(config_map).is_some_and(|rollout| rollout.stable.is_some());
            observed.has_copy.get(&config_map.target).copied().unwrap_or(has_had_one)
        };
        let missing = |observed: &Observed| -> BTreeSet<TopicFilter> {
            let with_rollout = plan.config_maps.iter().filter(|config_map| config_map.rollout.is_some());
            with_rollout
                .filter(|config_map| !has_copy(config_map, observed))
                .map(|config_map| config_map.target.clone())
                .collect()
        };
        let link = self.lock().get(&plan.node).map(|link| (link.observed.clone(), link.started));
        let Some((mut observed, started)) = link else { return missing(&Observed::default()) };
        let created = observed.wait_for(|observed| missing(observed).is_empty()).map(drop);
        timeout_at(started + FIRST_COPY_TIMEOUT, created).await.ok();
        missing(&observed.borrow())
    }

    fn start(
        &self,
        node: &OverlayNode,
        plan: &Plan,
        keys: &InstallationKeys,
        first: Census,
    ) -> Result<RunningLink, CredentialsError> {
        let mut credentials = Credentials::new(names::identity(node, &self.trust_domain)?, plan.tenant)?;
        let link = Link::new(plan.clone(), self.cluster.clone(), &self.config_maps, &mut credentials)?;
        credentials.renew_if_due(keys, SystemTime::now())?;
        let (sender, census) = watch::channel(first);
        let mut task = JoinSet::new();
        let (observer, observed) = watch::channel(Observed::default());
        task.spawn(link.run(observer, Outlet { census: sender, reconcile: self.reconcile.clone() }));
        Ok(RunningLink { plan: plan.clone(), census, observed, started: Instant::now(), task, credentials })
    }

    /// Ends the links of the OverlayNodes that leave `nodes`.
    pub(crate) async fn sweep(&self, nodes: &Store<OverlayNode>) -> Infallible {
        loop {
            sleep(SWEEP_INTERVAL).await;
            self.lock()
                .retain(|node, _| nodes.get(node).is_some_and(|node| node.metadata.deletion_timestamp.is_none()));
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ObjectRef<OverlayNode>, RunningLink>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A new leader leaves the status as it is until its link knows better. The status of an earlier spec is not kept, since
/// that spec may have had other applications.
fn before_first_census(node: &OverlayNode, plan: &Plan, previous: &Census) -> Census {
    let is_same_spec = node.status.as_ref().is_some_and(|status| status.applied_generation == node.metadata.generation);
    let unknown = Census::unknown(plan, previous, "the operator is connecting to the mesh");
    let is_complete =
        previous.config_maps.len() == unknown.config_maps.len() && previous.files.len() == unknown.files.len();
    if is_same_spec && is_complete { previous.clone() } else { unknown }
}
