//! Reads the [`Facts`] from a cluster.
//!
//! The user may be an administrator, or may have permissions in one namespace only. So if operators or meshes can't be
//! listed in all namespaces, the most likely namespace is tried. Any other failed request makes only its own fact
//! unknown.

use std::time::{Duration, SystemTime};

use futures::{StreamExt, stream};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, GroupVersionKind};
use kube::core::{DeserializeGuard, NamespaceResourceScope, PartialObjectMeta};
use kube::{Client, Resource};
use overlay_api::build::{TLS_CERTIFICATE, TLS_KEY, TOKEN_ROOT_KEY, labels, names};
use overlay_api::key_secrets::{TrustState, text};
use overlay_api::resource::{API_VERSION, KIND, OverlayNode, TlsSource};
use overlay_api::trust::{Ca, LeafInfo, TokenRoot, TrustError, try_ca};
use serde_json::Value;
use tokio::time::timeout;

use super::autoscalers::Autoscaler;
use super::daemons;
use super::facts::{Facts, Operator, PodFacts, RotationFacts, Workloads};
use super::permissions::{self, Account, Subject};
use super::request::{Known, Unknown, get, list, object, send, server_version, untyped};
use super::templates::templates;

/// The operator's namespace in the installation guide. It is the guess if no operator is found or named.
const DEFAULT_NAMESPACE: &str = "overlay-system";
/// Labels of the chart's objects, whatever their names.
const CHART_LABELS: &str = "app.kubernetes.io/part-of=overlay,app.kubernetes.io/component=operator";
/// The most daemons whose metrics are read. Unready daemons come first, and the report says how many were left out.
const MAX_DAEMONS: usize = 256;
/// The most daemons whose metrics are read at the same time.
const CONCURRENCY: usize = 32;
/// The timeout for the metrics of all daemons together. A NetworkPolicy may silently drop the API server's requests.
const DAEMONS_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of the command that select what is checked.
pub(super) struct Scope {
    /// The namespace of the meshes and applications to check. None means all.
    pub namespace: Option<String>,
    /// The namespace in which to look for the operator. None means all.
    pub operator_namespace: Option<String>,
    /// Set if the command runs with the operator's ServiceAccount, as in `helm test`. Has the managed namespaces, or is
    /// empty for all. Meshes are then not checked.
    pub as_operator: Option<Vec<String>>,
}

/// Reads all facts. Fails only if the API server doesn't even return its version.
pub(super) async fn gather(client: &Client, scope: Scope) -> Known<Facts> {
    let kubernetes = server_version(client).await?;
    let given_namespace = scope.operator_namespace.as_deref();
    let listed = list(api(client, given_namespace), CHART_LABELS, Operator::new).await;
    let may_lack_operators = given_namespace.is_none() && matches!(listed, Err(Unknown::Forbidden));
    let operators = if may_lack_operators { guess_operators(client).await } else { listed };

    // If there are several installations, examine the one with the most ready pods.
    let operator = operators.iter().flatten().max_by_key(|operator| operator.ready);
    let namespace =
        operator.map(|operator| operator.namespace.as_str()).or(given_namespace).unwrap_or(DEFAULT_NAMESPACE);
    let lease_name = operator.and_then(|operator| operator.lease.as_deref()).unwrap_or(labels::OPERATOR);
    let leases = api::<Lease>(client, Some(namespace));
    let secrets = api::<Secret>(client, Some(namespace));
    // Take the time before the slow requests below, so that the Lease does not seem to have expired meanwhile.
    let now = Timestamp::now();
    let lease = object(&leases, lease_name).await;

    let workloads = if scope.as_operator.is_none() { Some(workloads(client, scope.namespace).await) } else { None };

    let (account, managed) = match (&scope.as_operator, operator) {
        (Some(managed), _) => (Some(Account::Caller), managed.as_slice()),
        (None, Some(operator)) => (Some(Account::Named(&operator.account)), operator.managed.as_slice()),
        (None, None) => (None, [].as_slice()),
    };
    // A deleted namespace has lost the operator's Role. It must not show up as missing permissions or failed lists.
    let deleted_namespaces = find_deleted(client, managed).await;
    let unchecked_meshes = match &scope.as_operator {
        Some(managed) => unchecked_meshes(client, managed, &deleted_namespaces).await,
        None => Ok(Vec::new()),
    };

    // The operator needs the permissions of a signer only if a mesh uses pod certificates.
    let nodes = workloads.iter().flat_map(Workloads::nodes).chain(unchecked_meshes.iter().flatten());
    let sources = nodes.filter_map(|node| node.status.as_ref()?.tls.as_ref());
    let signs = sources.map(|tls| tls.source).any(|source| source == TlsSource::PodCertificate);
    let missing_permissions = match account {
        Some(account) => {
            let deleted = &deleted_namespaces;
            Some(permissions::missing(client, &Subject { namespace, account, managed, deleted, signs }).await)
        }
        None => None,
    };
    // Only the result of parsing is kept, and never the private key.
    let token_root = |secret| TokenRoot::from_pem(text(&secret, TOKEN_ROOT_KEY)).map(drop).map_err(|e| e.to_string());
    Ok(Facts {
        now,
        kubernetes,
        schema: schema(client).await,
        namespace: namespace.to_owned(),
        ignores_other_installations: given_namespace.is_some(),
        may_lack_operators,
        operators,
        lease: lease.map(|lease| lease.spec.unwrap_or_default()),
        missing_permissions,
        deleted_namespaces,
        has_injection_policy: has_injection_policy(client).await,
        ca: object(&secrets, names::CA_SECRET).await.map(|secret| ca_expiry(&secret).map_err(|e| e.to_string())),
        token_root: object(&secrets, names::TOKEN_ROOT_SECRET).await.map(token_root),
        rotation: rotation(&secrets).await,
        workloads,
        unchecked_meshes,
    })
}

/// Finds the Deployments of operators in the default namespace, for a user who may not list them in all namespaces.
async fn guess_operators(client: &Client) -> Known<Vec<Operator>> {
    let guessed = list(api(client, Some(DEFAULT_NAMESPACE)), CHART_LABELS, Operator::new).await;
    // An empty default namespace does not prove that no operator is installed.
    guessed.ok().filter(|found| !found.is_empty()).ok_or(Unknown::Forbidden)
}

/// The API of a kind, in one namespace or in all.
fn api<K: Resource<DynamicType = (), Scope = NamespaceResourceScope>>(
    client: &Client,
    namespace: Option<&str>,
) -> Api<K> {
    namespace.map_or_else(|| Api::all(client.clone()), |namespace| Api::namespaced(client.clone(), namespace))
}

/// Reads the schema of OverlayNode from the OpenAPI document, which every user may read, unlike the CRD.
async fn schema(client: &Client) -> Known<Value> {
    // Only the error matters: `NotFound` from discovery means that the CRD is not installed.
    send(client.list_api_group_resources(API_VERSION)).await?;
    let document: Value = send(client.request(get(&format!("/openapi/v3/apis/{API_VERSION}"))?)).await?;
    let mut schemas = document["components"]["schemas"].as_object().into_iter().flatten();
    schemas.find(|(name, _)| name.ends_with(KIND)).map(|(_, schema)| schema.clone()).ok_or(Unknown::NotFound)
}

/// Whether the chart's admission policies, which add sidecars to pods, exist and each have a binding.
async fn has_injection_policy(client: &Client) -> Known<bool> {
    let api = |kind| untyped(client, None, &GroupVersionKind::gvk("admissionregistration.k8s.io", "v1", kind));
    let policies = list(api("MutatingAdmissionPolicy"), CHART_LABELS, |policy| policy.metadata.name).await?;
    let bindings = list(api("MutatingAdmissionPolicyBinding"), CHART_LABELS, Some).await?;
    let is_bound = |policy: &String| bindings.iter().any(|binding| binding.data["spec"]["policyName"] == **policy);
    Ok(!policies.is_empty() && policies.iter().all(is_bound))
}

/// Reads what the operator has recorded about rotations.
async fn rotation(secrets: &Api<Secret>) -> Known<RotationFacts> {
    let secret = match object(secrets, names::TRUST_SECRET).await {
        Err(Unknown::NotFound) => return Ok(RotationFacts::default()),
        other => other?,
    };
    let state = TrustState::parse(&secret).map_err(|error| Unknown::Failed(error.to_string()))?;
    Ok(RotationFacts { dropped: state.dropped().to_vec(), unseen: state.unseen().map(str::to_owned) })
}

/// Returns when the CA expires. Fails if it is unreadable, or has not expired but issues unusable certificates.
fn ca_expiry(secret: &Secret) -> Result<Timestamp, TrustError> {
    let ca = Ca::from_pem(text(secret, TLS_CERTIFICATE), text(secret, TLS_KEY))?;
    let expiry = LeafInfo::parse(ca.cert_pem())?.not_after;
    let now = SystemTime::now();
    // An expired CA would fail the trial, so that is skipped, and the caller gets the expiry to report.
    if now < expiry {
        try_ca(&ca, now)?;
    }
    Ok(Timestamp::try_from(expiry).unwrap_or(Timestamp::MAX))
}

/// Returns the `namespaces` that are known to be gone, or are being deleted.
async fn find_deleted(client: &Client, namespaces: &[String]) -> Vec<String> {
    let mut deleted = Vec::new();
    for name in namespaces {
        if send(overlay_api::k8s::namespace::is_deleted(client, name)).await.unwrap_or(false) {
            deleted.push(name.clone());
        }
    }
    deleted
}

/// The OverlayNodes of the `managed` namespaces, for `--as-operator`. An empty `managed` means all namespaces.
/// `deleted` namespaces, and OverlayNodes that can't be parsed, are skipped.
async fn unchecked_meshes(client: &Client, managed: &[String], deleted: &[String]) -> Known<Vec<OverlayNode>> {
    let readable = |node: DeserializeGuard<OverlayNode>| node.0.ok();
    if managed.is_empty() {
        return list(api(client, None), "", readable).await;
    }
    let mut nodes = Vec::new();
    for namespace in managed.iter().filter(|name| !deleted.contains(name)) {
        nodes.extend(list(api(client, Some(namespace)), "", readable).await?);
    }
    Ok(nodes)
}

/// Reads the meshes and their applications, in `namespace` or in all namespaces.
async fn workloads(client: &Client, mut namespace: Option<String>) -> Workloads {
    // With `DeserializeGuard`, an invalid OverlayNode becomes an error of its own, and does not fail the whole list.
    let read = |DeserializeGuard(node): DeserializeGuard<OverlayNode>| {
        Some(node.map_err(|invalid| {
            let [namespace, name] = [invalid.metadata.namespace, invalid.metadata.name].map(Option::unwrap_or_default);
            format!("{namespace}/{name} cannot be read: {}", invalid.error)
        }))
    };
    let mut meshes = list(api(client, namespace.as_deref()), "", read).await;
    if namespace.is_none() && matches!(meshes, Err(Unknown::Forbidden)) {
        // Fall back to the namespace of the user's kubeconfig context, for all the lists below too.
        namespace = Some(client.default_namespace().to_owned());
        meshes = list(api(client, namespace.as_deref()), "", read).await;
    }
    let now = Timestamp::now();
    let daemon = |pod| PodFacts::of_daemon(&pod, now);
    let mut daemons = list(api(client, namespace.as_deref()), labels::NAME, daemon).await;
    let application = |pod| PodFacts::new(&pod, labels::SIDECAR, names::SIDECAR_CONTAINER);
    let applications = list(api(client, namespace.as_deref()), labels::SIDECAR, application).await;
    let templates = templates(client, namespace.as_deref()).await;
    // A sidecar lowers the utilization that an autoscaler sees. Without such pods, autoscalers don't matter.
    let autoscalers = if applications.as_ref().is_ok_and(|pods| !pods.is_empty()) {
        let kind = GroupVersionKind::gvk("autoscaling", "v2", "HorizontalPodAutoscaler");
        list(untyped(client, namespace.as_deref(), &kind), "", Autoscaler::new).await
    } else {
        Ok(Vec::new())
    };
    let mut stuck_daemons = Vec::new();
    if let Ok(daemons) = &mut daemons {
        stuck_daemons.extend(daemons.extract_if(.., |pod| pod.is_terminating));
        read_metrics(client, daemons).await;
    }
    // Only the names of the meshes' Secrets are read, to find those that were deleted.
    let name = |secret: PartialObjectMeta<Secret>| secret.metadata.namespace.zip(secret.metadata.name);
    let secrets = list(api(client, namespace.as_deref()), labels::NAME, name).await;
    Workloads { namespace, meshes, daemons, stuck_daemons, applications, templates, autoscalers, secrets }
}

/// Fills in the metrics of the running daemons that answer in time.
async fn read_metrics(client: &Client, pods: &mut [PodFacts]) {
    let mut running: Vec<&mut PodFacts> = pods.iter_mut().filter(|pod| pod.is_running).collect();
    running.sort_by_key(|pod| pod.is_ready);
    let queries = stream::iter(running).take(MAX_DAEMONS);
    let queries = queries.for_each_concurrent(CONCURRENCY, async |pod| {
        pod.metrics = daemons::metrics(client, &pod.namespace, &pod.name).await
    });
    // After a timeout, the daemons that have answered keep their metrics, and the others have None.
    timeout(DAEMONS_TIMEOUT, queries).await.ok();
}
