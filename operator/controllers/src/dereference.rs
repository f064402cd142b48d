//! Reads the objects that a reconciliation needs: from the caches where possible, else from the API server.
//!
//! Caches cost no request, but may be behind. For example, right after a start a StatefulSet may be missing from its cache,
//! and a running mesh would look like a new one. So a live read confirms a cache miss. Secrets, daemon pods and events have
//! no cache. Anyone in a namespace can create pods and events, so their lists are bounded.
//!
//! NAME stands for the name of the OverlayNode.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Event, Pod, PodSpec, Secret};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{Api, DynamicObject, ListParams, ObjectMeta, Patch, PatchParams};
use kube::core::{NamespaceResourceScope, Selector, SelectorExt};
use kube::{Client, Resource, ResourceExt};
use overlay_api::build::{self, labels, names};
use overlay_api::k8s::paging::Pages;
use overlay_api::k8s::{owners, read};
use overlay_api::reason::Reason;
use overlay_api::resource::{KIND, OverlayNode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::k8s::cache::Unseen;
use crate::k8s::kind::ObjectKind;
use crate::k8s::scope::Scope;
use crate::problem::{Problem, truncate};
use crate::watch::Caches;

/// Pods per page: a pod may be as large as a megabyte.
const PODS_PER_PAGE: u32 = 20;
/// The most pages of pods that are read, which leaves room for as many foreign pods as `MAX_PODS`. Anyone can give pods
/// our labels, and so push the daemons' pods beyond this limit. That harms only a mesh in their own namespace.
const MAX_POD_PAGES: usize = 2 * MAX_PODS / PODS_PER_PAGE as usize;
/// Pods that are kept; more than any OverlayNode has.
const MAX_PODS: usize = overlay_protocol::topology::MAX_MEMBERS as usize + 100;
/// PodDisruptionBudgets of a namespace that are read.
const MAX_BUDGETS: u32 = 500;
const EVENTS_PER_PAGE: u32 = 20;
/// Pages of events that are read for one object.
const MAX_EVENT_PAGES: usize = 10;
/// Bytes of an event's message that are kept: the API server does not limit them.
const MAX_EVENT_MESSAGE: usize = 2_048;

/// How the name of the admission policy in `charts/overlay-operator/templates/own-objects.yaml` ends, and the quote
/// after it. The API server names the policy that has refused a request only in its message.
const OWN_OBJECTS_POLICY: &str = "-own-objects'";

/// Reads from caches and API server.
#[derive(Clone)]
pub(crate) struct Reader {
    pub client: Client,
    /// The namespaces that may be read.
    pub scope: Scope,
    pub caches: Caches,
}

/// The objects of an OverlayNode that decide how its spec is applied.
pub(crate) struct Existing {
    /// The StatefulSet NAME, if it belongs to the OverlayNode.
    pub stateful_set: Option<Arc<StatefulSet>>,
    /// The ConfigMap NAME-config, which has the daemons' configuration file `overlay.toml`.
    pub config_map: Option<Arc<ConfigMap>>,
    pub secrets: ExistingSecrets,
}

impl Existing {
    /// A field in `[overlay]` of the stored `overlay.toml`. The rest of that file need not be valid: another version may
    /// have written it.
    ///
    /// Callers learn from it what was last applied, such as the tenants or clients, which may differ from the spec.
    #[must_use]
    pub(crate) fn stored_setting<T: DeserializeOwned>(&self, field: &str) -> Option<T> {
        let file: toml::Table = self.config_map.as_ref()?.data.as_ref()?.get(names::CONFIG_FILE)?.parse().ok()?;
        file.get("overlay")?.get(field)?.clone().try_into().ok()
    }
}

/// The Secrets of an OverlayNode. No `Debug`: they contain private keys.
#[derive(Default)]
pub(crate) struct ExistingSecrets {
    /// NAME-tls: a certificate that the pods share, with its key.
    pub tls: Option<Secret>,
    /// NAME-token: the daemons' tokens.
    pub token: Option<Secret>,
    /// The Secrets of the mesh's clients, by name.
    pub clients: BTreeMap<String, Secret>,
}

impl ExistingSecrets {
    #[must_use]
    pub(crate) fn get(&self, name: &str) -> Option<&Secret> {
        let mut own = [&self.tls, &self.token].into_iter().flatten();
        own.find(|secret| secret.metadata.name.as_deref() == Some(name)).or_else(|| self.clients.get(name))
    }
}

impl Reader {
    /// Reads the objects of `node`. `set` is the result of [`Self::stateful_set`], which saves a second live read.
    pub(crate) async fn existing(
        &self,
        node: &OverlayNode,
        set: Option<Arc<StatefulSet>>,
    ) -> Result<Existing, Problem> {
        let namespace = names::namespace(node);
        let name = names::name(node);
        let secret = |name: String| async move {
            let secret = self.secret(namespace, &name).await;
            secret.map_err(|error| Problem::request_failed("Secret", &name, &error))
        };
        let config_name = names::config_map(node);
        let clients = build::client_secret_names(node).into_iter().map(|name| async move {
            let found = secret(name.clone()).await?;
            Ok::<_, Problem>(found.map(|secret| (name, secret)))
        });
        let (tls, token, clients, config_map) = futures::try_join!(
            secret(names::tls_secret(node)),
            secret(names::token_secret(node)),
            futures::future::try_join_all(clients),
            self.cached_or_live(node, &config_name, self.caches.config_map(namespace, &config_name)),
        )?;
        // The cache may have a newer version by now.
        let stateful_set = match self.caches.stateful_set(namespace, name) {
            Ok(Some(cached)) if belongs_to(node, &cached) => Some(cached),
            _ => set,
        };
        let clients = clients.into_iter().flatten().collect();
        Ok(Existing { stateful_set, config_map, secrets: ExistingSecrets { tls, token, clients } })
    }

    /// Whether the StatefulSet of `node` asks for the spec's number of replicas, and the objects exist without which
    /// daemons cannot start or be reached.
    ///
    /// Meshes take turns to upgrade to a new default image. If applying the spec would restart the pods of a waiting
    /// mesh, the caller applies nothing. It makes an exception for a mesh that is not intact, and so needs a repair.
    pub(crate) async fn is_intact(&self, node: &OverlayNode, existing: &Existing) -> Result<bool, Problem> {
        let namespace = names::namespace(node);
        let name = names::name(node);
        let peers = names::peers_service(node);
        for (kind, name) in
            [(ObjectKind::ServiceAccount, name), (ObjectKind::Service, name), (ObjectKind::Service, peers.as_str())]
        {
            let failed = |error| Problem::request_failed(kind.as_str(), name, &error);
            if !matches!(self.caches.object(kind, namespace, name), Ok(Some(_)))
                && self.object(kind, namespace, name).await.map_err(failed)?.is_none()
            {
                return Ok(false);
            }
        }
        // Another number of replicas, as after `kubectl scale` on the StatefulSet, needs a repair too.
        let replicas = existing.stateful_set.as_ref().and_then(|set| set.spec.as_ref()?.replicas);
        Ok(existing.config_map.is_some() && replicas == Some(node.spec.replicas))
    }

    /// Reads an object live if the cache can't see it. Also confirms a cache miss, if the operator has created the
    /// objects of `node` before, because the cache may lag.
    async fn cached_or_live<K>(
        &self,
        node: &OverlayNode,
        name: &str,
        cached: Result<Option<Arc<K>>, Unseen>,
    ) -> Result<Option<Arc<K>>, Problem>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug,
    {
        // Only a successful apply sets `status.tls`. Before that, a miss is expected, and not worth a request.
        let was_applied = node.status.as_ref().is_some_and(|status| status.tls.is_some());
        if let Ok(cached) = cached
            && (cached.is_some() || !was_applied)
        {
            return Ok(cached);
        }
        let live = self.get::<K>(names::namespace(node), name).await;
        live.map(|object| object.map(Arc::new)).map_err(|error| Problem::request_failed(&K::kind(&()), name, &error))
    }

    /// The PodDisruptionBudget that has the name of `node`. Beside a [`Self::foreign_budget`], a cache miss is
    /// expected, and not worth a request.
    pub(crate) async fn disruption_budget(
        &self,
        node: &OverlayNode,
        foreign_budget: Option<&str>,
    ) -> Result<Option<Arc<PodDisruptionBudget>>, Problem> {
        let name = names::name(node);
        match self.caches.disruption_budget(names::namespace(node), name) {
            Ok(cached) if foreign_budget.is_some() => Ok(cached),
            cached => self.cached_or_live(node, name, cached).await,
        }
    }

    /// Confirms with a live read that `node` has the latest spec. An outdated cache must not undo a change, so
    /// the apply step calls this before it writes.
    ///
    /// # Errors
    /// It has changed or is gone, or the request fails.
    pub(crate) async fn confirm_spec(&self, node: &OverlayNode) -> Result<(), Problem> {
        let api = Api::<OverlayNode>::namespaced(self.client.clone(), names::namespace(node));
        let name = names::name(node);
        match read::found(api.get_metadata(name).await).map_err(|error| Problem::request_failed(KIND, name, &error))? {
            Some(live) if live.uid() == node.uid() && live.metadata.generation == node.metadata.generation => Ok(()),
            _ => {
                Err(Problem { reason: Reason::Progressing, message: "it has just been changed or deleted".to_owned() })
            }
        }
    }

    /// The StatefulSet NAME, if it belongs to `node`.
    pub(crate) async fn stateful_set(&self, node: &OverlayNode) -> Result<Option<Arc<StatefulSet>>, Problem> {
        let name = names::name(node);
        let set = self.cached_or_live(node, name, self.caches.stateful_set(names::namespace(node), name)).await?;
        // The pods of somebody else's StatefulSet must not be scaled or restarted. Applying reports the conflict.
        Ok(set.filter(|set| belongs_to(node, set)))
    }

    /// The name of somebody else's PodDisruptionBudget that is called NAME, or covers pods with `pod_labels`. The mesh
    /// then gets none of its own: Kubernetes evicts no pod that has two.
    pub(crate) async fn foreign_budget(
        &self,
        node: &OverlayNode,
        pod_labels: &BTreeMap<String, String>,
    ) -> Result<Option<String>, Problem> {
        let namespace = names::namespace(node);
        let name = names::name(node);
        let api: Api<PodDisruptionBudget> = Api::namespaced(self.client.clone(), namespace);
        let others = ListParams::default().labels(&format!("{}!={}", labels::MANAGED_BY, labels::OPERATOR));
        let budgets = api.list(&others.limit(MAX_BUDGETS)).await;
        let budgets = budgets.map_err(|error| Problem::list_failed("PodDisruptionBudgets", namespace, &error))?;
        let is_in_the_way = |budget: &PodDisruptionBudget| budget.name_any() == name || covers(budget, pod_labels);
        // The mesh's own budget is in the list too if somebody has removed its label.
        let mut foreign = budgets.into_iter().filter(|budget| !owners::is_controlled_by(budget, node));
        Ok(foreign.find(is_in_the_way).map(|budget| budget.name_any()))
    }

    /// Reads an object. None if it does not exist.
    pub(crate) async fn get<K>(&self, namespace: &str, name: &str) -> Result<Option<K>, kube::Error>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug,
    {
        read::get(&Api::namespaced(self.client.clone(), namespace), name).await
    }

    /// Reads a Secret of a mesh. None if it does not exist, and only its name if it is somebody else's.
    ///
    /// The operator lacks the verb `get` on these Secrets, because nothing could restrict it to the operator's own. So this
    /// sends the dry run of an empty patch, which returns the Secret too, and which an admission policy can refuse.
    pub(crate) async fn secret(&self, namespace: &str, name: &str) -> Result<Option<Secret>, kube::Error> {
        let api = Api::<Secret>::namespaced(self.client.clone(), namespace);
        match api.patch(name, &PatchParams::default().dry_run(), &Patch::Merge(serde_json::json!({}))).await {
            Err(kube::Error::Api(status)) if status.code == 403 && status.message.contains(OWN_OBJECTS_POLICY) => {
                // Without owner and labels, callers report a name conflict. With None, they would try to create it.
                let metadata = ObjectMeta { name: Some(name.to_owned()), ..Default::default() };
                Ok(Some(Secret { metadata, ..Default::default() }))
            }
            other => read::found(other),
        }
    }

    /// Reads an object of a kind that the operator creates, as JSON, whoever owns it. None if it does not exist.
    pub(crate) async fn object(
        &self,
        kind: ObjectKind,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, kube::Error> {
        let api: Api<DynamicObject> = Api::namespaced_with(self.client.clone(), namespace, &kind.resource());
        let object = read::get(&api, name).await?;
        object.map(|object| serde_json::to_value(object).map_err(kube::Error::SerdeError)).transpose()
    }

    /// Reads the pods that the StatefulSet `name` controls, sorted by name. Of their spec, only the node is kept.
    pub(crate) async fn pods(&self, namespace: &str, name: &str) -> Result<Vec<Pod>, Problem> {
        let failed = |error| Problem::list_failed("pods", namespace, &error);
        let api: Api<Pod> = Api::namespaced(self.client.clone(), namespace);
        let params = ListParams::default().labels(&labels::selector_text(name)).limit(PODS_PER_PAGE);
        let mut pages = Pages::new(api, params);
        let mut pods = Vec::new();
        for _ in 0..MAX_POD_PAGES {
            let Some(page) = pages.next_page().await.map_err(failed)? else { break };
            pods.extend(page.into_iter().filter(|pod| is_in_stateful_set(pod, name)).map(trim_pod));
            if pods.len() >= MAX_PODS {
                break;
            }
        }
        pods.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        Ok(pods)
    }

    /// Reads the events about the objects with these UIDs.
    pub(crate) async fn events(&self, namespace: &str, uids: &[String]) -> Result<Vec<Event>, Problem> {
        let failed = |error| Problem::list_failed("events", namespace, &error);
        let api: Api<Event> = Api::namespaced(self.client.clone(), namespace);
        let mut events = Vec::new();
        // In sequence and in small pages, to bound memory: events can be large.
        for uid in uids {
            let about = format!("involvedObject.uid={uid}");
            let mut pages = Pages::new(api.clone(), ListParams::default().fields(&about).limit(EVENTS_PER_PAGE));
            for _ in 0..MAX_EVENT_PAGES {
                let Some(page) = pages.next_page().await.map_err(failed)? else { break };
                events.extend(page.into_iter().map(trim_event));
            }
        }
        Ok(events)
    }
}

/// Whether `node` is the controller of `set`. A StatefulSet without a controller belongs to the OverlayNode
/// in its label: it may come from a backup without owner references, which the operator then restores.
#[must_use]
pub(crate) fn belongs_to(node: &OverlayNode, set: &StatefulSet) -> bool {
    match owners::controller(set) {
        Some(owner) => Some(&owner.uid) == node.metadata.uid.as_ref(),
        None => set.labels().get(labels::NAME).is_some_and(|name| name == names::name(node)),
    }
}

/// Whether the StatefulSet `name` is the controller of `pod`. Labels prove nothing: anyone can set
/// them.
fn is_in_stateful_set(pod: &Pod, name: &str) -> bool {
    owners::controller(pod).is_some_and(|owner| owner.kind == "StatefulSet" && owner.name == name)
}

/// Whether the selector of `budget` matches pods with these labels.
fn covers(budget: &PodDisruptionBudget, pod_labels: &BTreeMap<String, String>) -> bool {
    let Some(selector) = budget.spec.as_ref().and_then(|spec| spec.selector.clone()) else { return false };
    Selector::try_from(selector).is_ok_and(|selector| selector.matches(pod_labels))
}

/// Drops the large fields that the operator does not read.
fn trim_pod(mut pod: Pod) -> Pod {
    pod.spec = pod.spec.map(|spec| PodSpec { node_name: spec.node_name, ..PodSpec::default() });
    pod.metadata.managed_fields = None;
    if let Some(annotations) = &mut pod.metadata.annotations {
        annotations.retain(|key, _| key == labels::CONFIG_HASH || key == labels::RESTART_HASH);
    }
    pod
}

/// Shortens the message and drops the other large fields.
fn trim_event(mut event: Event) -> Event {
    event.message = event.message.map(|message| truncate(message, MAX_EVENT_MESSAGE));
    event.metadata.managed_fields = None;
    event.metadata.annotations = None;
    event
}

/// The pods of an OverlayNode, as the status of its StatefulSet counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PodCounts {
    pub existing: i32,
    pub ready: i32,
    /// Pods of the latest revision.
    pub updated: i32,
    /// Whether the StatefulSet's controller has seen the latest spec and no rolling update is in
    /// progress.
    pub settled: bool,
    /// Whether no rolling restart is under way. Unlike `settled`, it outlasts a change of the partition. The planner of
    /// restarts clears it for a restart that the revisions don't show.
    pub is_at_rest: bool,
    /// Whether a pod of the latest revision is known to be ready. That proves a new image, which is given to the
    /// applications' sidecars only then.
    pub has_ready_update: bool,
}

impl PodCounts {
    /// The counts in the status of `node`, which stay while its StatefulSet can't be read.
    #[must_use]
    pub(crate) fn last_reported(node: &OverlayNode) -> Self {
        let Some(status) = &node.status else { return Self::default() };
        Self {
            existing: status.replicas,
            ready: status.ready_replicas,
            updated: status.updated_replicas,
            // Otherwise a loss of daemons would pass for a rolling update, and the mesh would be `Reconciling`.
            is_at_rest: status.is("Degraded"),
            settled: false,
            has_ready_update: false,
        }
    }

    /// Whether `replicas` pods exist, and all of them are ready.
    #[must_use]
    pub(crate) fn are_exactly_ready(self, replicas: i32) -> bool {
        self.ready == replicas && self.existing == replicas
    }

    /// The counts of `set`; zero if it does not belong to `node`.
    #[must_use]
    pub(crate) fn new(node: &OverlayNode, set: &StatefulSet) -> Self {
        if belongs_to(node, set) { Self::of(set) } else { Self::default() }
    }

    /// The counts of `set`, whoever controls it.
    #[must_use]
    pub(crate) fn of(set: &StatefulSet) -> Self {
        let Some(status) = &set.status else { return Self::default() };
        let observed = status.observed_generation >= set.metadata.generation;
        let ready = status.ready_replicas.unwrap_or(0);
        let updated = status.updated_replicas.unwrap_or(0);
        Self {
            existing: status.replicas,
            ready,
            updated,
            // If more pods are ready than are outdated, at least one ready pod is updated.
            has_ready_update: observed && ready > status.replicas - updated,
            settled: observed && status.current_revision == status.update_revision,
            is_at_rest: status.update_revision.is_some() && status.current_revision == status.update_revision,
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::StatefulSetStatus;
    use kube::api::ObjectMeta;

    use super::*;

    #[test]
    fn pods_are_settled_when_the_latest_spec_is_rolled_out() {
        let set = |generation, observed, current: &str, update: &str| StatefulSet {
            metadata: ObjectMeta { generation: Some(generation), ..Default::default() },
            status: Some(StatefulSetStatus {
                observed_generation: observed,
                replicas: 3,
                ready_replicas: Some(2),
                updated_replicas: Some(1),
                current_revision: Some(current.into()),
                update_revision: Some(update.into()),
                ..Default::default()
            }),
            ..Default::default()
        };
        let counts = |settled, is_at_rest| PodCounts {
            existing: 3,
            ready: 2,
            updated: 1,
            settled,
            is_at_rest,
            has_ready_update: false,
        };
        assert_eq!(PodCounts::of(&set(2, Some(2), "a", "a")), counts(true, true));
        assert_eq!(PodCounts::of(&set(2, Some(1), "a", "a")), counts(false, true), "an older generation was observed");
        assert_eq!(PodCounts::of(&set(2, None, "a", "a")), counts(false, true), "no generation was observed");
        assert_eq!(PodCounts::of(&set(2, Some(2), "a", "b")), counts(false, false), "a rolling update is in progress");
        assert_eq!(PodCounts::of(&StatefulSet::default()), PodCounts::default());
    }
}
