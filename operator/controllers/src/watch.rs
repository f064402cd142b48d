//! Watches OverlayNodes and the objects that the operator manages, and keeps them in caches.
//! Each change also triggers a reconciliation.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Service, ServiceAccount};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::core::{DeserializeGuard, NamespaceResourceScope};
use kube::runtime::utils::PredicateConfig;
use kube::runtime::watcher::{self, Event};
use kube::runtime::{Predicate, WatchStreamExt, predicates};
use kube::{Api, Client, Resource, ResourceExt};
use overlay_api::build::{SidecarUser, labels, names, sidecar_users};
use overlay_api::k8s::time_limit::REQUEST_TIMEOUT;
use overlay_api::resource::{LAST_APPLIED, NullSwitch, OverlayNode, OverlayNodeSpec};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::application_pod::ApplicationPod;
use crate::k8s::cache::{Cache, Unseen};
use crate::k8s::foreign_fields;
use crate::k8s::kind::ObjectKind;
use crate::k8s::retry::{LONGEST_RETRY, watch};
use crate::k8s::scope::Scope;
use crate::log_target;
use crate::telemetry::health::{Health, Watch};
use crate::telemetry::metrics::Metrics;
use crate::unreadable::UnreadableNodes;

/// How long a failed watch makes the operator unready, unless an object arrives. This is longer than
/// any retry takes, so a watch that keeps failing keeps the operator unready.
const UNREADY_FOR: Duration = LONGEST_RETRY.saturating_mul(3);
/// How long the first reconciliations wait for the first lists. That leaves time to retry a list that got no response.
/// The wait has a limit because one list that keeps failing must not stop the renewal of all certificates.
const FIRST_LISTS_TIMEOUT: Duration = REQUEST_TIMEOUT.saturating_mul(2);
/// The API server sends whole pods, since their metadata lacks the ServiceAccount.
const PODS_PER_PAGE: u32 = 100;

/// A stream of changed objects.
type Changes<K> = BoxStream<'static, Result<K, watcher::Error>>;

/// The changes that trigger reconciliations. The caches are updated while these are polled.
pub(crate) struct Watches {
    /// OverlayNodes with a new spec, or with a change of the annotation that `trim_node` keeps. Status changes are left
    /// out: the operator makes them itself.
    pub nodes: Changes<OverlayNode>,
    pub stateful_sets: Changes<StatefulSet>,
    pub config_maps: Changes<ConfigMap>,
    pub services: Changes<Service>,
    pub service_accounts: Changes<ServiceAccount>,
    pub disruption_budgets: Changes<PodDisruptionBudget>,
    /// Pods of applications that should have a sidecar, when they appear or disappear.
    pub applications: Changes<ApplicationPod>,
    /// Notified when a list has replaced a cache. The controller then reconciles all OverlayNodes, because no event
    /// reports what was deleted while a watch was broken.
    pub listed: Arc<Notify>,
}

impl Watches {
    /// Polls the watches until each has listed its objects into `caches`, or for [`FIRST_LISTS_TIMEOUT`].
    ///
    /// Without a list, reconciliations need live reads, and can neither count sidecars nor create the keys.
    ///
    /// The changes that arrive meanwhile are dropped. `listed` keeps its notification, which triggers all OverlayNodes.
    pub(crate) async fn wait_for_first_lists(&mut self, caches: &Caches) {
        let Self {
            nodes,
            stateful_sets,
            config_maps,
            services,
            service_accounts,
            disruption_budgets,
            applications,
            listed: _,
        } = self;
        let changes = stream::select_all([
            nodes.map(drop).boxed(),
            stateful_sets.map(drop).boxed(),
            config_maps.map(drop).boxed(),
            services.map(drop).boxed(),
            service_accounts.map(drop).boxed(),
            disruption_budgets.map(drop).boxed(),
            applications.map(drop).boxed(),
        ]);
        let filled = changes.take_until(caches.wait_until_filled()).for_each(std::future::ready);
        if timeout(FIRST_LISTS_TIMEOUT, filled).await.is_err() {
            tracing::warn!(
                target: log_target::WATCH,
                "not all watches have listed their objects after {FIRST_LISTS_TIMEOUT:?}, so statuses may be \
                 incomplete: /readyz names these watches"
            );
        }
    }
}

/// The watched objects, as the API server last sent them. They lag behind the operator's own
/// writes. There is no cache of Secrets: the operator may only read them by name.
#[derive(Clone)]
pub(crate) struct Caches {
    /// All OverlayNodes, as [`trim_node`] leaves them.
    pub nodes: Cache<OverlayNode>,
    unreadable_nodes: UnreadableNodes,
    stateful_sets: Cache<StatefulSet>,
    config_maps: Cache<ConfigMap>,
    services: Cache<Service>,
    service_accounts: Cache<ServiceAccount>,
    disruption_budgets: Cache<PodDisruptionBudget>,
    applications: Cache<ApplicationPod>,
}

impl Caches {
    /// Completes when each cache has its first list.
    async fn wait_until_filled(&self) {
        let Self {
            nodes,
            stateful_sets,
            config_maps,
            services,
            service_accounts,
            disruption_budgets,
            applications,
            unreadable_nodes: _,
        } = self;
        futures::join!(
            nodes.wait_for_first_lists(),
            stateful_sets.wait_for_first_lists(),
            config_maps.wait_for_first_lists(),
            services.wait_for_first_lists(),
            service_accounts.wait_for_first_lists(),
            disruption_budgets.wait_for_first_lists(),
            applications.wait_for_first_lists(),
        );
    }

    /// An owned object; always unseen for Secrets and NetworkPolicies.
    pub(crate) fn object(&self, kind: ObjectKind, namespace: &str, name: &str) -> Result<Option<Value>, Unseen> {
        match kind {
            ObjectKind::ServiceAccount => to_json(&self.service_accounts, namespace, name),
            ObjectKind::Secret | ObjectKind::NetworkPolicy => Err(Unseen(format!("the {kind} {name}"))),
            ObjectKind::ConfigMap => to_json(&self.config_maps, namespace, name),
            ObjectKind::Service => to_json(&self.services, namespace, name),
            ObjectKind::PodDisruptionBudget => to_json(&self.disruption_budgets, namespace, name),
            ObjectKind::StatefulSet => to_json(&self.stateful_sets, namespace, name),
        }
    }

    pub(crate) fn stateful_set(&self, namespace: &str, name: &str) -> Result<Option<Arc<StatefulSet>>, Unseen> {
        self.stateful_sets.get(namespace, name)
    }

    pub(crate) fn config_map(&self, namespace: &str, name: &str) -> Result<Option<Arc<ConfigMap>>, Unseen> {
        self.config_maps.get(namespace, name)
    }

    pub(crate) fn disruption_budget(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<PodDisruptionBudget>>, Unseen> {
        self.disruption_budgets.get(namespace, name)
    }

    /// The running pods with a label that asks for the sidecar of `node`, in the namespaces that it serves.
    pub(crate) fn applications(&self, node: &OverlayNode) -> Result<Vec<Arc<ApplicationPod>>, Unseen> {
        // A mesh serves its own namespace, and those of the applications in `spec.sidecar`.
        let served = sidecar_users(node).map(SidecarUser::namespace);
        self.applications_in(node, &served.chain([names::namespace(node)]).collect::<Vec<_>>())
    }

    /// As [`Self::applications`], in these `namespaces`.
    pub(crate) fn applications_in(
        &self,
        node: &OverlayNode,
        namespaces: &[&str],
    ) -> Result<Vec<Arc<ApplicationPod>>, Unseen> {
        for namespace in namespaces {
            self.applications.require(namespace)?;
        }
        let mesh = (names::name(node), names::namespace(node));
        let asks_for_sidecar = |pod: &ApplicationPod| {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            pod.labels().get(labels::SIDECAR).is_some_and(|label| names::resolve(label, namespace) == mesh)
                && namespaces.contains(&namespace)
        };
        Ok(self.applications.last_seen().state().into_iter().filter(|pod| asks_for_sidecar(pod)).collect())
    }

    /// Whether any OverlayNode meets `condition`. One of them can prove that, but it takes all to disprove it.
    pub(crate) fn any_node(&self, condition: impl Fn(&OverlayNode) -> bool) -> Result<bool, Unseen> {
        let unseen = self.unseen_nodes().into_iter().next();
        if self.nodes.last_seen().find(condition).is_some() {
            return Ok(true);
        }
        unseen.map_or(Ok(false), Err)
    }

    /// What may hide a mesh or its daemons.
    pub(crate) fn unseen_meshes(&self) -> Vec<Unseen> {
        [self.unseen_nodes(), self.stateful_sets.unseen()].concat()
    }

    fn unseen_nodes(&self) -> Vec<Unseen> {
        [self.nodes.unseen(), self.unreadable_nodes.unseen()].concat()
    }
}

fn to_json<K>(cache: &Cache<K>, namespace: &str, name: &str) -> Result<Option<Value>, Unseen>
where
    K: Resource<DynamicType = ()> + Clone + Serialize + 'static,
{
    let object = cache.get(namespace, name)?;
    Ok(object.map(|object| serde_json::json!(*object)))
}

/// Prepares all watches and their caches, for the namespaces in `scope`. Nothing is requested before the watches are
/// polled.
#[must_use]
pub(crate) fn start(client: &Client, scope: &Scope, health: &Arc<Health>, metrics: &Arc<Metrics>) -> (Watches, Caches) {
    let listed = Arc::new(Notify::new());
    let reporter = |watch| Reporter { watch, listed: listed.clone(), health: health.clone(), metrics: metrics.clone() };
    let unreadable_nodes = UnreadableNodes::default();
    let watch_nodes = |api: Api<DeserializeGuard<OverlayNode>>| {
        let url = api.resource_url().to_owned();
        let unreadable = unreadable_nodes.clone();
        let nodes =
            watch(api, watcher::Config::default()).inspect_ok(move |event| unreadable.handle_event(&url, event));
        nodes.filter_map(|event| std::future::ready(event.map(valid_node).transpose()))
    };
    let (nodes, cached_nodes) = reflect(client, scope, watch_nodes, reporter(Watch::OverlayNode), trim_node);
    // Annotations count as a change too. `trim_node` keeps only one, which causes a warning, and that can change
    // without a new generation.
    let changes = predicates::generation.combine(predicates::annotations);
    let nodes = nodes.applied_objects().predicate_filter(changes, PredicateConfig::default()).boxed();
    let (stateful_sets, cached_stateful_sets) = managed(client, scope, reporter(Watch::StatefulSet));
    let (config_maps, cached_config_maps) = managed(client, scope, reporter(Watch::ConfigMap));
    let (services, cached_services) = managed(client, scope, reporter(Watch::Service));
    let (service_accounts, cached_service_accounts) = managed(client, scope, reporter(Watch::ServiceAccount));
    let (disruption_budgets, cached_disruption_budgets) = managed(client, scope, reporter(Watch::PodDisruptionBudget));
    let (applications, cached_applications) = applications(client, scope, reporter(Watch::Pod));
    let caches = Caches {
        nodes: cached_nodes,
        unreadable_nodes,
        stateful_sets: cached_stateful_sets,
        config_maps: cached_config_maps,
        services: cached_services,
        service_accounts: cached_service_accounts,
        disruption_budgets: cached_disruption_budgets,
        applications: cached_applications,
    };
    let watches = Watches {
        nodes,
        stateful_sets,
        config_maps,
        services,
        service_accounts,
        disruption_budgets,
        applications,
        listed,
    };
    (watches, caches)
}

/// Drops the parts of an OverlayNode that its cache does not need.
fn trim_node(node: &mut OverlayNode) {
    // Annotations take up to 256 KiB. The operator reads only kubectl's copy of the manifest. That copy shows whether
    // the user has left a field such as `networkPolicy:` null, which leaves its feature off and gets a warning.
    let has_warning = !NullSwitch::last_applied(node).is_empty();
    node.annotations_mut().retain(|key, _| has_warning && key == LAST_APPLIED);
    node.metadata.managed_fields = None;
    // The CRD gives a new OverlayNode a default status, which must not pass for that of a reconciliation.
    node.status.take_if(|status| status.is_placeholder());
}

/// Watches the running pods that should have a sidecar. They change often, so only changes of the fields by which the
/// status counts sidecars are reported.
fn applications(
    client: &Client,
    scope: &Scope,
    reporter: Reporter,
) -> (Changes<ApplicationPod>, Cache<ApplicationPod>) {
    let config = watcher::Config::default().labels(labels::SIDECAR).page_size(PODS_PER_PAGE);
    let config = config.fields("status.phase!=Succeeded,status.phase!=Failed");
    let objects = |api: Api<ApplicationPod>| watch(api, config.clone());
    let (events, store) = reflect(client, scope, objects, reporter, ApplicationPod::trim);
    let fingerprint = |pod: &ApplicationPod| Some(pod.fingerprint());
    (events.touched_objects().predicate_filter(fingerprint, PredicateConfig::default()).boxed(), store)
}

/// Watches the objects with the operator's label. The stream also contains objects that were
/// deleted or lost the label.
fn managed<K>(client: &Client, scope: &Scope, reporter: Reporter) -> (Changes<K>, Cache<K>)
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + DeserializeOwned
        + Debug
        + Send
        + Sync
        + 'static,
{
    let config = watcher::Config::default().labels(&format!("{}={}", labels::MANAGED_BY, labels::OPERATOR));
    let objects = |api| watch(api, config.clone());
    let (events, store) = reflect(client, scope, objects, reporter, |_| ());
    (events.touched_objects().boxed(), store)
}

/// Leaves out OverlayNodes that the operator can't read. One of them must not stop the watch of all others, and its
/// mesh stays as it is.
fn valid_node(event: Event<DeserializeGuard<OverlayNode>>) -> Option<Event<OverlayNode>> {
    let valid = |DeserializeGuard(node): DeserializeGuard<OverlayNode>| {
        node.inspect_err(|invalid| {
            let namespace = invalid.metadata.namespace.as_deref();
            let name = invalid.metadata.name.as_deref();
            let generation = invalid.metadata.generation;
            tracing::error!(
                target: log_target::WATCH,
                namespace,
                name,
                generation,
                error = invalid.error,
                "cannot read an OverlayNode: correct its spec"
            );
        })
        .ok()
    };
    match event {
        Event::Apply(node) => valid(node).map(Event::Apply),
        Event::InitApply(node) => valid(node).map(Event::InitApply),
        // The cache may hold an earlier, readable version. The metadata is enough to remove that.
        Event::Delete(DeserializeGuard(node)) => Some(Event::Delete(node.unwrap_or_else(|invalid| OverlayNode {
            metadata: invalid.metadata,
            spec: OverlayNodeSpec::default(),
            status: None,
        }))),
        Event::Init => Some(Event::Init),
        Event::InitDone => Some(Event::InitDone),
    }
}

/// Keeps the watched objects in a cache, after `trim` has dropped their unused fields. Returns the events and the
/// cache.
///
/// `watch` starts one watch, and `scope` calls it for each of its namespaces, or once for the cluster. `A` is the type
/// that is requested, and `K` the type that is cached. They differ only for OverlayNodes: see `valid_node`.
fn reflect<A, K, S>(
    client: &Client,
    scope: &Scope,
    watch: impl Fn(Api<A>) -> S,
    reporter: Reporter,
    trim: fn(&mut K),
) -> (BoxStream<'static, watcher::Result<Event<K>>>, Cache<K>)
where
    A: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    K: Resource<DynamicType = ()> + Clone + Send + Sync + 'static,
    S: Stream<Item = watcher::Result<Event<K>>> + Send + 'static,
{
    let (events, cache) = scope.watch(client, |api| {
        // Managed fields are half of an object's size, and the operator reads few of them.
        watch(api).modify(move |object| {
            // Keep the entries that show which fields of the spec somebody else has set, as with `kubectl edit`.
            object.managed_fields_mut().retain(foreign_fields::may_have_foreign_fields);
            trim(object);
        })
    });
    let reported = cache.clone();
    let stream = events
        .inspect(move |event| reporter.report(event, &reported))
        // The controller would pause all watches after an error of one, but each watch already
        // has its own backoff.
        .filter(|event| std::future::ready(event.is_ok()));
    (stream.boxed(), cache)
}

/// Reports the state of one watch to health and metrics.
struct Reporter {
    watch: Watch,
    listed: Arc<Notify>,
    health: Arc<Health>,
    metrics: Arc<Metrics>,
}

impl Reporter {
    fn report<K: Resource<DynamicType = ()> + Clone>(&self, event: &watcher::Result<Event<K>>, cache: &Cache<K>) {
        match event {
            // Every attempt to list begins with this event, also one that fails. So it does not show that the watch
            // works.
            Ok(Event::Init) => {}
            Ok(event) => {
                // An event of one namespace says nothing about the others.
                if cache.unseen().is_empty() {
                    self.health.handle_event(self.watch);
                    self.health.handle_synced(self.watch);
                }
                if matches!(event, Event::InitDone) {
                    self.listed.notify_one();
                }
            }
            Err(error) => {
                self.metrics.watch_errors.inc();
                self.health.handle_error(self.watch, Instant::now() + UNREADY_FOR);
                if self.watch == Watch::OverlayNode && is_not_served(error) {
                    tracing::warn!(
                        target: log_target::WATCH,
                        "the API server does not know OverlayNodes: install the CRD (overlay-operator crd | kubectl apply -f -)"
                    );
                } else {
                    tracing::warn!(target: log_target::WATCH, watch = ?self.watch, %error, "watch failed, retrying");
                }
            }
        }
    }
}

/// Whether the API server does not know the watched resource.
fn is_not_served(error: &watcher::Error) -> bool {
    matches!(error, watcher::Error::InitialListFailed(kube::Error::Api(status)) if status.code == 404)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use hyper::{Request, Response};
    use kube::client::Body;
    use tower::BoxError;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_ends_with_the_first_lists() {
        let empty_cluster = tower::service_fn(|request: Request<Body>| async move {
            if request.uri().query().is_some_and(|query| query.contains("watch=true")) {
                std::future::pending::<()>().await;
            }
            let list = br#"{"metadata": {"resourceVersion": "1"}, "items": []}"#;
            Ok::<_, BoxError>(Response::new(Body::from(list.to_vec())))
        });
        let client = Client::new(empty_cluster, "default");
        let health = Arc::new(Health::new(Instant::now()));
        let metrics = Arc::new(Metrics::new().unwrap());
        let (mut watches, caches) = start(&client, &Scope::new(&[]), &health, &metrics);
        timeout(FIRST_LISTS_TIMEOUT / 2, watches.wait_for_first_lists(&caches)).await.unwrap();
        assert!(watches.listed.notified().now_or_never().is_some(), "nothing would trigger the meshes");
    }

    /// An OverlayNode that the CRD lets pass, but that this version can't read, is left out. When it is deleted, so
    /// is its last readable version.
    #[test]
    fn an_unreadable_overlay_node_does_not_stop_the_watch() {
        let node = |replicas: Value| -> DeserializeGuard<OverlayNode> {
            let writers = serde_json::json!([{ "subresource": "status" }]);
            let metadata = serde_json::json!({ "name": "mesh", "namespace": "default", "managedFields": writers });
            let api = "overlay.rustyonions.io/v1alpha1";
            let kind = "OverlayNode";
            let object = serde_json::json!({
                "apiVersion": api, "kind": kind, "metadata": metadata, "spec": { "replicas": replicas },
            });
            serde_json::from_value(object).unwrap()
        };
        assert!(
            matches!(valid_node(Event::Apply(node(3.into()))), Some(Event::Apply(node)) if node.spec.replicas == 3)
        );
        assert!(valid_node(Event::Apply(node("three".into()))).is_none());
        assert!(valid_node(Event::InitApply(node("three".into()))).is_none());
        let deleted = valid_node(Event::Delete(node("three".into())));
        assert!(matches!(deleted, Some(Event::Delete(node)) if node.name_any() == "mesh"));

        let unreadable = UnreadableNodes::default();
        for (event, unseen) in [
            (Event::Apply(node("three".into())), 1),
            (Event::Init, 1),
            (Event::InitDone, 0),
            (Event::InitApply(node("three".into())), 0),
            (Event::InitDone, 1),
            (Event::Apply(node(3.into())), 0),
        ] {
            unreadable.handle_event("url", &event);
            assert_eq!(unreadable.unseen().len(), unseen, "{event:?}");
        }
    }
}
