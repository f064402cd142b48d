//! Starts, replaces and stops the bridges of all meshes.
//!
//! A bridge is never reconfigured: if the user adds a ConfigMap, for example, the plan differs, and a new bridge takes
//! over with the status of the old bridge.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use futures::channel::mpsc;
use futures::{FutureExt, SinkExt};
use kube::runtime::reflector::{ObjectRef, Store};
use overlay_api::build::names;
use overlay_api::key_secrets::InstallationKeys;
use overlay_api::resource::OverlayNode;
use overlay_client::TopicFilter;
use overlay_transport::system::restart::{self, Panicked, catch_panic};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::bridge::{Bridge, Outlet};
use super::credentials::{self, Credentials, CredentialsError};
use super::observed::Observed;
use super::plan::{Plan, PlannedConfigMap};
use super::status::summary::FilesStatus;
use super::sync::config_maps::ConfigMapPool;
use super::timing::FIRST_COPY_TIMEOUT;
use crate::dereference::PodCounts;
use crate::log_target;
use crate::writer::Writer;

/// The bridge of a deleted OverlayNode ends within this time. A deletion triggers no reconciliation.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Why the status of a new bridge is unknown.
const CONNECTING: &str = "the operator is connecting to the mesh";

/// A bridge for each OverlayNode that needs one.
pub(crate) struct Bridges {
    cluster: kube::Client,
    /// The watches, connections and quotas for ConfigMaps that all bridges share.
    config_maps: ConfigMapPool,
    trust_domain: String,
    reconcile: mpsc::Sender<ObjectRef<OverlayNode>>,
    running: Mutex<HashMap<ObjectRef<OverlayNode>, RunningBridge>>,
}

/// The handle of a bridge. Dropping the handle ends the bridge.
struct RunningBridge {
    plan: Plan,
    status: watch::Receiver<FilesStatus>,
    /// What the bridge has seen so far. Used here only to learn which stable copies exist: see `missing_copies`.
    observed: watch::Receiver<Observed>,
    /// When the bridge started. The wait for its stable copies counts from here.
    started: Instant,
    /// Has one task. Unlike a `JoinHandle`, a `JoinSet` aborts its task when it is dropped.
    _task: JoinSet<()>,
    /// The files with the bridge's certificate and tokens. Reconciliations renew them, and the task only reads them.
    credentials: Credentials,
}

impl Bridges {
    /// Creates an empty set. Each bridge asks for a reconciliation through `reconcile` when its status changes.
    ///
    /// `content_client` reads and writes whole ConfigMaps. It must not share connections with `cluster`, because a
    /// connection keeps the buffer of its largest response.
    pub(crate) fn new(
        cluster: kube::Client,
        content_client: kube::Client,
        writer: &Writer,
        trust_domain: String,
        reconcile: mpsc::Sender<ObjectRef<OverlayNode>>,
    ) -> Self {
        // An earlier run that was killed may have left the credential files of its bridges.
        credentials::remove_leftovers();
        let config_maps = ConfigMapPool::new(cluster.clone(), content_client, writer);
        Self { cluster, config_maps, trust_domain, reconcile, running: Mutex::default() }
    }

    /// Ends the bridge of a mesh that no longer needs one, because it has neither ConfigMaps nor files.
    pub(crate) fn remove(&self, node: &OverlayNode) {
        self.lock().remove(&ObjectRef::from_obj(node));
    }

    /// Makes the bridge of `node` follow `plan`, and returns its latest status.
    ///
    /// `keys` sign the bridge's credentials. Without them, no bridge starts, and a running bridge renews nothing.
    pub(crate) fn update(
        &self,
        node: &OverlayNode,
        plan: &Plan,
        daemons: PodCounts,
        keys: Option<&InstallationKeys>,
    ) -> FilesStatus {
        let mut previous = FilesStatus::of(node.status.as_ref());
        let mut running = self.lock();

        // Stop a bridge that no longer fits.
        if let Some(bridge) = running.get(&plan.node) {
            // A bridge drops the sender of its status only if it panics.
            let has_crashed = bridge.status.has_changed().is_err();
            // A bridge starts only with a ready daemon, but stays while any daemon exists.
            let has_no_work = daemons.existing == 0 && !plan.works_without_mesh();
            if has_crashed || bridge.plan != *plan || has_no_work {
                // The bridge's own status may be newer than the status of the cached OverlayNode.
                // With another UID, the OverlayNode was created again, and must not inherit that status.
                if bridge.plan.uid == plan.uid {
                    previous = bridge.status.borrow().clone();
                }
                if has_crashed {
                    previous = FilesStatus::unknown(plan, &previous, CONNECTING);
                }
                running.remove(&plan.node);
            }
        }

        // Start a bridge if none runs. If that is impossible, the status says why.
        let bridge = match (running.entry(plan.node.clone()), keys) {
            (Entry::Occupied(entry), _) => entry.into_mut(),
            (Entry::Vacant(_), _) if daemons.ready == 0 && !plan.works_without_mesh() => {
                return FilesStatus::unknown(plan, &previous, "no daemon is ready");
            }
            (Entry::Vacant(_), None) => {
                return FilesStatus::unknown(plan, &previous, "the operator cannot read its keys");
            }
            (Entry::Vacant(entry), Some(keys)) => {
                match self.start(node, plan, keys, initial_status(node, plan, &previous)) {
                    Ok(bridge) => entry.insert(bridge),
                    Err(error) => return FilesStatus::unknown(plan, &previous, &error.to_string()),
                }
            }
        };

        // A failed renewal is retried at the next reconciliation.
        if let Some(keys) = keys
            && let Err(error) = bridge.credentials.renew_if_due(keys, SystemTime::now())
        {
            tracing::warn!(
                target: log_target::FILES_BRIDGES,
                namespace = plan.namespace(),
                name = plan.node.name,
                "{error}"
            );
        }
        bridge.status.borrow().clone()
    }

    /// Returns the keys with a rollout whose stable copy does not exist. A pod that had to mount a missing copy could
    /// not start, so the reconciliation makes new pods mount the user's ConfigMap for these keys. Waits briefly for a
    /// new bridge to create its copies.
    pub(crate) async fn missing_copies(&self, plan: &Plan, status: &FilesStatus) -> BTreeSet<TopicFilter> {
        let has_copy = |config_map: &PlannedConfigMap, observed: &Observed| {
            // Until the bridge has looked, assume that the copy exists if the status names a stable version.
            let has_stable_version = status.rollout(config_map).is_some_and(|rollout| rollout.stable.is_some());
            observed.has_copy.get(&config_map.destination).copied().unwrap_or(has_stable_version)
        };
        let missing = |observed: &Observed| -> BTreeSet<TopicFilter> {
            let with_rollout = plan.config_maps.iter().filter(|config_map| config_map.rollout.is_some());
            with_rollout
                .filter(|config_map| !has_copy(config_map, observed))
                .map(|config_map| config_map.destination.clone())
                .collect()
        };
        let bridge = self.lock().get(&plan.node).map(|bridge| (bridge.observed.clone(), bridge.started));
        // Without a bridge, nothing is observed, so the status alone decides.
        let Some((mut observed, started)) = bridge else { return missing(&Observed::default()) };
        let created = observed.wait_for(|observed| missing(observed).is_empty()).map(drop);
        // The deadline counts from the bridge's start, so later reconciliations don't wait.
        timeout_at(started + FIRST_COPY_TIMEOUT, created).await.ok();
        missing(&observed.borrow())
    }

    /// Issues the credentials with which a bridge connects to the mesh, and spawns its task.
    fn start(
        &self,
        node: &OverlayNode,
        plan: &Plan,
        keys: &InstallationKeys,
        initial: FilesStatus,
    ) -> Result<RunningBridge, CredentialsError> {
        let mut credentials = Credentials::new(names::identity(node, &self.trust_domain)?, plan.tenant)?;
        // `Bridge::new` adds the tokens that it needs to `credentials`. The first renewal then issues them.
        let bridge = Bridge::new(plan.clone(), self.cluster.clone(), &self.config_maps, &mut credentials)?;
        credentials.renew_if_due(keys, SystemTime::now())?;
        let (status_sender, status) = watch::channel(initial);
        let (observed_sender, observed) = watch::channel(Observed::default());
        let outlet = Outlet { status: status_sender, reconcile: self.reconcile.clone() };
        let mut task = JoinSet::new();
        let mut reconcile = self.reconcile.clone();
        let node = plan.node.clone();
        task.spawn(async move {
            let Err(Panicked) = catch_panic(bridge.run(observed_sender, outlet)).await;
            sleep(restart::DELAY).await;
            // That reconciliation starts a new bridge.
            reconcile.send(node).await.ok();
        });
        Ok(RunningBridge { plan: plan.clone(), status, observed, started: Instant::now(), _task: task, credentials })
    }

    /// Runs forever, and ends the bridges of OverlayNodes that are being deleted or have left the cache `nodes`.
    pub(crate) async fn sweep(&self, nodes: &Store<OverlayNode>) -> Infallible {
        loop {
            sleep(SWEEP_INTERVAL).await;
            self.lock().retain(|node, _| nodes.get(node).is_some_and(|node| !node.is_being_deleted()));
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ObjectRef<OverlayNode>, RunningBridge>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the status of a bridge that has not published yet.
///
/// That is `previous` if it describes the present spec, so that the status stays when another operator becomes the
/// leader. Otherwise the status is unknown, because an earlier spec may have had other applications.
fn initial_status(node: &OverlayNode, plan: &Plan, previous: &FilesStatus) -> FilesStatus {
    let unknown = FilesStatus::unknown(plan, previous, CONNECTING);
    // `unknown` has an entry for each ConfigMap and each key of the plan. `previous` must have as many.
    let is_complete =
        previous.config_maps.len() == unknown.config_maps.len() && previous.files.len() == unknown.files.len();
    if node.is_spec_applied() && is_complete { previous.clone() } else { unknown }
}
