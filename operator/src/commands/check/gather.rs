//! Reads the facts from a cluster.

use std::time::{Duration, SystemTime};

use futures::{StreamExt, stream};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, GroupVersionKind};
use kube::core::{DeserializeGuard, NamespaceResourceScope, PartialObjectMeta};
use kube::{Client, Resource};
use serde_json::Value;
use tokio::time::timeout;

use super::autoscalers::Autoscaler;
use super::daemons;
use super::facts::{Facts, Member, Operator, Workloads};
use super::permissions::{self, Subject};
use super::request::{Known, Unknown, get, list, send, untyped};
use super::templates::templates;
use crate::api::{API_VERSION, KIND, OverlayNode, TlsSource};
use crate::build::{TLS_CERTIFICATE, TLS_KEY, TOKEN_ROOT_KEY, labels, names};
use crate::key_secrets::text;
use crate::trust::{Ca, LeafInfo, TokenRoot, TrustError, try_ca};

const DEFAULT_NAMESPACE: &str = "overlay-system";
/// Labels of the chart's objects, whatever their names.
const OF_CHART: &str = "app.kubernetes.io/part-of=overlay,app.kubernetes.io/component=operator";
/// Daemons whose metrics are read, unready ones first. The report says how many were not.
const MAX_DAEMONS: usize = 256;
const CONCURRENCY: usize = 32;
/// Time for all of them: a network policy may drop the API server's requests.
const DAEMONS_TIMEOUT: Duration = Duration::from_secs(10);

/// What to look at. The fields are the options of the command.
pub(super) struct Target {
    pub namespace: Option<String>,
    pub operator_namespace: Option<String>,
    pub as_operator: Option<Vec<String>>,
}

/// Fails only if the API server doesn't even tell its version.
pub(super) async fn gather(client: &Client, target: Target) -> Known<Facts> {
    let kubernetes = send(client.apiserver_version()).await?.git_version;
    let given = target.operator_namespace.as_deref();
    let mut operators = list(api(client, given), OF_CHART, Operator::new).await;
    if matches!((&operators, given), (Err(Unknown::Forbidden), None)) {
        let guessed = list(api(client, Some(DEFAULT_NAMESPACE)), OF_CHART, Operator::new).await;
        operators = guessed.ok().filter(|found| !found.is_empty()).ok_or(Unknown::Forbidden);
    }
    let operator = operators.iter().flatten().max_by_key(|operator| operator.ready);
    let namespace = operator.map(|operator| operator.namespace.as_str()).or(given).unwrap_or(DEFAULT_NAMESPACE);
    let lease = operator.and_then(|operator| operator.lease.as_deref()).unwrap_or(labels::OPERATOR);
    let leases = api::<Lease>(client, Some(namespace));
    let secrets = api::<Secret>(client, Some(namespace));
    let now = Timestamp::now();
    let lease = send(leases.get(lease)).await;

    let workloads = if target.as_operator.is_none() { Some(workloads(client, target.namespace).await) } else { None };
    let of_deployment = operator.map(|operator| (Some(operator.account.as_str()), &operator.managed));
    let subject = target.as_operator.as_ref().map(|managed| (None, managed)).or(of_deployment);
    let deleted_namespaces = deleted(client, subject.map_or(&[], |(_, managed)| managed)).await;
    let dependents = match &target.as_operator {
        Some(managed) => dependents(client, managed, &deleted_namespaces).await,
        None => Ok(Vec::new()),
    };
    let nodes = workloads.iter().flat_map(Workloads::nodes).chain(dependents.iter().flatten());
    let sources = nodes.filter_map(|node| node.status.as_ref()?.tls.as_ref());
    let signs = sources.map(|tls| tls.source).any(|source| source == TlsSource::PodCertificate);
    let missing_permissions = match subject {
        Some((account, managed)) => {
            let deleted = &deleted_namespaces;
            Some(permissions::missing(client, &Subject { namespace, account, managed, deleted, signs }).await)
        }
        None => None,
    };
    let token_root = |secret| TokenRoot::from_pem(text(&secret, TOKEN_ROOT_KEY)).map(drop).map_err(|e| e.to_string());
    Ok(Facts {
        now,
        kubernetes,
        schema: schema(client).await,
        namespace: namespace.to_owned(),
        ignores_other_installations: given.is_some(),
        operators,
        lease: lease.map(|lease| lease.spec.unwrap_or_default()),
        missing_permissions,
        deleted_namespaces,
        injects: injects(client).await,
        ca: send(secrets.get(names::CA_SECRET)).await.map(|secret| ca_expiry(&secret).map_err(|e| e.to_string())),
        token_root: send(secrets.get(names::TOKEN_ROOT_SECRET)).await.map(token_root),
        workloads,
        dependents,
    })
}

fn api<K: Resource<DynamicType = (), Scope = NamespaceResourceScope>>(
    client: &Client,
    namespace: Option<&str>,
) -> Api<K> {
    namespace.map_or_else(|| Api::all(client.clone()), |namespace| Api::namespaced(client.clone(), namespace))
}

/// From the OpenAPI document, which every user may read, unlike the CRD.
async fn schema(client: &Client) -> Known<Value> {
    send(client.list_api_group_resources(API_VERSION)).await?;
    let document: Value = send(client.request(get(&format!("/openapi/v3/apis/{API_VERSION}"))?)).await?;
    let mut schemas = document["components"]["schemas"].as_object().into_iter().flatten();
    schemas.find(|(name, _)| name.ends_with(KIND)).map(|(_, schema)| schema.clone()).ok_or(Unknown::NotFound)
}

async fn injects(client: &Client) -> Known<bool> {
    let api = |kind| untyped(client, None, &GroupVersionKind::gvk("admissionregistration.k8s.io", "v1", kind));
    let policies = list(api("MutatingAdmissionPolicy"), OF_CHART, |policy| policy.metadata.name).await?;
    let bindings = list(api("MutatingAdmissionPolicyBinding"), OF_CHART, Some).await?;
    let is_bound = |policy: &String| bindings.iter().any(|binding| binding.data["spec"]["policyName"] == **policy);
    Ok(!policies.is_empty() && policies.iter().all(is_bound))
}

fn ca_expiry(secret: &Secret) -> Result<Timestamp, TrustError> {
    let ca = Ca::from_pem(text(secret, TLS_CERTIFICATE), text(secret, TLS_KEY))?;
    let expiry = LeafInfo::parse(ca.cert_pem())?.not_after;
    let now = SystemTime::now();
    if now < expiry {
        try_ca(&ca, now)?;
    }
    Ok(Timestamp::try_from(expiry).unwrap_or(Timestamp::MAX))
}

/// Those of the `namespaces` that are known to be gone, or are being deleted.
async fn deleted(client: &Client, namespaces: &[String]) -> Vec<String> {
    let mut deleted = Vec::new();
    for name in namespaces {
        if send(crate::k8s::namespace::is_deleted(client, name)).await.unwrap_or(false) {
            deleted.push(name.clone());
        }
    }
    deleted
}

/// The readable OverlayNodes of the `managed` namespaces, or of all if there are none.
async fn dependents(client: &Client, managed: &[String], deleted: &[String]) -> Known<Vec<OverlayNode>> {
    let mut nodes = Vec::new();
    let existing = managed.iter().filter(|name| !deleted.contains(name));
    for namespace in existing.map(String::as_str).map(Some).chain(managed.is_empty().then_some(None)) {
        nodes.extend(list(api(client, namespace), "", |node: DeserializeGuard<OverlayNode>| node.0.ok()).await?);
    }
    Ok(nodes)
}

async fn workloads(client: &Client, mut namespace: Option<String>) -> Workloads {
    let read = |DeserializeGuard(node): DeserializeGuard<OverlayNode>| {
        Some(node.map_err(|invalid| {
            let [namespace, name] = [invalid.metadata.namespace, invalid.metadata.name].map(Option::unwrap_or_default);
            format!("{namespace}/{name} cannot be read: {}", invalid.error)
        }))
    };
    let mut meshes = list(api(client, namespace.as_deref()), "", read).await;
    if matches!((&meshes, &namespace), (Err(Unknown::Forbidden), None)) {
        namespace = Some(client.default_namespace().to_owned());
        meshes = list(api(client, namespace.as_deref()), "", read).await;
    }
    let pods = |label, container| {
        list(api(client, namespace.as_deref()), label, move |pod| Member::new(&pod, label, container))
    };
    let mut daemons = pods(labels::NAME, names::CONTAINER).await;
    let applications = pods(labels::SIDECAR, names::SIDECAR_CONTAINER).await;
    let templates = templates(client, namespace.as_deref()).await;
    let autoscalers = if applications.as_ref().is_ok_and(|pods| !pods.is_empty()) {
        let kind = GroupVersionKind::gvk("autoscaling", "v2", "HorizontalPodAutoscaler");
        list(untyped(client, namespace.as_deref(), &kind), "", Autoscaler::new).await
    } else {
        Ok(Vec::new())
    };
    let mut running: Vec<&mut Member> = daemons.iter_mut().flatten().filter(|pod| pod.is_running).collect();
    running.sort_by_key(|pod| pod.is_ready);
    let queries = stream::iter(running).take(MAX_DAEMONS);
    let queries = queries.for_each_concurrent(CONCURRENCY, async |pod| {
        pod.metrics = daemons::metrics(client, &pod.namespace, &pod.name).await
    });
    timeout(DAEMONS_TIMEOUT, queries).await.ok();
    let name = |secret: PartialObjectMeta<Secret>| secret.metadata.namespace.zip(secret.metadata.name);
    let secrets = list(api(client, namespace.as_deref()), labels::NAME, name).await;
    Workloads { namespace, meshes, daemons, applications, templates, autoscalers, secrets }
}
