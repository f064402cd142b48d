//! The signer `overlay.rustyonions.io/mesh`: answers the PodCertificateRequests that kubelets create
//! for the pods of OverlayNodes.
//!
//! If each daemon has its own certificate, the daemon's pod has a projected volume that names this signer. The kubelet
//! generates a key, and creates a request with the public key. The signer answers in the request's status, with a
//! certificate or a denial. The kubelet puts the certificate into the volume, and later renews it with a new request.
//!
//! A pod does not start before its request is answered. This module watches the requests and writes the answers, and
//! `approval` decides. It decides on live reads of the pod and its owners. Only the CA is cached.

mod approval;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use kube::core::NamespaceResourceScope;
use kube::runtime::controller::{self, Action, Controller};
use kube::runtime::events::EventType;
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Resource, ResourceExt};
use overlay_api::build::names::SIGNER;
use overlay_api::k8s::client_error::describe;
use overlay_api::resource::OverlayNode;
use overlay_api::trust::{LeafCertificate, RequestedKey, renew_at};
use overlay_protocol::identity::SpiffeId;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use self::approval::Rejection;
use crate::capabilities::serves_requests;
use crate::dereference::Reader;
use crate::events::Notice;
use crate::installation::Installation;
use crate::k8s::certificate_request::PodCertificateRequest;
use crate::k8s::retry;
use crate::k8s::shutdown::stopped_before_sync;
use crate::k8s::time::whole_seconds;
use crate::log_target;
use crate::telemetry::metrics::{Metrics, RequestResult};
use crate::writer::Writer;

/// Requests that are handled at the same time.
const CONCURRENCY: u16 = 16;
/// How often to check whether the API server serves PodCertificateRequests, until it does.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);
/// Shortest delay before a retry.
const SHORTEST_RETRY: Duration = Duration::from_millis(250);
/// Longest delay before a retry.
const LONGEST_RETRY: Duration = Duration::from_secs(30);
/// A request that is pending for this long is reported as an event. Most causes disappear sooner.
const REPORT_AFTER: Duration = Duration::from_secs(5);

/// Answers PodCertificateRequests.
pub(crate) struct Signer {
    pub reader: Reader,
    pub writer: Writer,
    /// The SPIFFE trust domain of the identities in the certificates.
    pub trust_domain: String,
    pub installation: Arc<Installation>,
    pub metrics: Arc<Metrics>,
}

/// A certificate that may be issued.
struct Approved {
    /// The public key from the request.
    key: RequestedKey,
    /// The identity of the pod's mesh.
    id: SpiffeId,
    lifetime: Duration,
}

impl Signer {
    /// Answers requests until `stop` is triggered, and then finishes what has begun.
    pub(crate) async fn run(self, stop: CancellationToken) {
        if stop.run_until_cancelled(self.until_served()).await.is_none() {
            return;
        }
        tracing::info!(target: log_target::TRUST_SIGNER, signer = SIGNER, "signing pod certificates");
        let config = watcher::Config::default().fields(&format!("spec.signerName={SIGNER}"));
        let (events, cache) = self.reader.scope.watch(&self.reader.client, |api: Api<PodCertificateRequest>| {
            // Anyone may add large annotations, and the signer does not read them.
            retry::watch(api, config.clone()).modify(|request| {
                request.metadata.managed_fields = None;
                request.metadata.annotations = None;
            })
        });
        let store = cache.last_seen().clone();
        let metrics = self.metrics.clone();
        let requests = events
            .inspect_err(move |error| {
                metrics.watch_errors.inc();
                tracing::warn!(target: log_target::TRUST_SIGNER, %error, "the watch of PodCertificateRequests failed, retrying");
            })
            // After an error in one namespace, the controller would pause the requests of all.
            .filter(|event| std::future::ready(event.is_ok()))
            .touched_objects();
        // If it is stopped before its first list, kube's controller would wait for that list for ever.
        let stopped_early = stopped_before_sync(store.clone(), stop.clone());
        let controller = Controller::for_stream(requests, store)
            .with_config(controller::Config::default().concurrency(CONCURRENCY))
            .graceful_shutdown_on(stop.cancelled_owned())
            // `handle` schedules its own retries and can't fail, so the error policy is an empty match.
            .run(handle, |_, error, _| match *error {}, Arc::new(self))
            .for_each(|_| std::future::ready(()));
        tokio::select! {
            () = controller => {}
            () = stopped_early => {}
        }
    }

    /// Waits until the API server serves PodCertificateRequests, which an upgrade may bring.
    async fn until_served(&self) {
        let mut is_logged = false;
        loop {
            match serves_requests(&self.reader.client).await {
                Ok(true) => return,
                Ok(false) if !is_logged => {
                    is_logged = true;
                    tracing::info!(
                        target: log_target::TRUST_SIGNER,
                        "pod certificates are not available: they need Kubernetes 1.37 or newer"
                    );
                }
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(
                        target: log_target::TRUST_SIGNER,
                        "cannot check for PodCertificateRequests: {}",
                        describe(&error)
                    );
                }
            }
            tokio::time::sleep(DISCOVERY_INTERVAL).await;
        }
    }

    /// Verifies the pod and its owners, as the API server has them now.
    ///
    /// Each check returns the reference to the next owner.
    async fn approve(&self, namespace: &str, request: &PodCertificateRequest) -> Result<Approved, Rejection> {
        let key = approval::requested_key(request)?;
        let pod = self.get::<Pod>(namespace, &request.spec.pod_name).await?;
        let owner = approval::verify_pod(request, pod.as_ref())?;
        let set = self.get::<StatefulSet>(namespace, &owner.name).await?;
        let owner = approval::verify_stateful_set(&owner, set.as_ref())?;
        let node = self.get::<OverlayNode>(namespace, &owner.name).await?;
        let id = approval::verify_overlay_node(request, &owner, node.as_ref(), &self.trust_domain)?;
        Ok(Approved { key, id, lifetime: approval::lifetime(request) })
    }

    /// Reads an object from the API server. A failed read leaves the request pending, because a denial is final.
    async fn get<K>(&self, namespace: &str, name: &str) -> Result<Option<K>, Rejection>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + std::fmt::Debug,
    {
        let object = self.reader.get::<K>(namespace, name).await;
        object.map_err(|e| Rejection::Pending(format!("cannot get {} {name}: {}", K::kind(&()), describe(&e))))
    }

    /// Signs the certificate, and writes it to the request.
    async fn issue(&self, request: &PodCertificateRequest, approved: &Approved) -> Result<(), String> {
        let keys = self.installation.keys().await.map_err(|problem| problem.message)?;
        let Approved { key, id, lifetime } = approved;
        let leaf = keys.ca.issue_for_key(key, id, SystemTime::now(), *lifetime).map_err(|error| error.to_string())?;
        let status = issued_status(request, id, &leaf).map_err(|error| error.to_string())?;
        self.answer(request, RequestResult::Issued, status).await?;
        self.metrics.certificates.inc();
        tracing::info!(target: log_target::TRUST_SIGNER, %id, "issued a certificate");
        Ok(())
    }

    /// Publishes a warning about the request's pod, and about the OverlayNode that the pod is named after.
    ///
    /// The name has to do, because the pod's owners may be the very thing that could not be verified.
    async fn publish_warning(&self, request: &PodCertificateRequest, reason: &str, note: &str) {
        let namespace = request.namespace().unwrap_or_default();
        let pod = &request.spec.pod_name;
        // The pod `mesh-2` is named after the OverlayNode `mesh`.
        let name = pod.rsplit_once('-').map_or(pod.as_str(), |(name, _)| name);
        let node = self.reader.caches.nodes.last_seen().get(&ObjectRef::new(name).within(&namespace));
        let pod = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            name: Some(pod.clone()),
            namespace: Some(namespace),
            uid: Some(request.spec.pod_uid.clone()),
            ..Default::default()
        };
        for object in [Some(pod), node.map(|node| node.object_ref(&()))].into_iter().flatten() {
            let notice = Notice { type_: EventType::Warning, action: "IssueCertificate", reason, note };
            self.writer.events.publish_once(&object, notice).await;
        }
    }

    /// Writes `status` to the request, and counts `result`.
    async fn answer(
        &self,
        request: &PodCertificateRequest,
        result: RequestResult,
        status: Value,
    ) -> Result<(), String> {
        match self.writer.answer_certificate_request(request, &status).await {
            Ok(()) => self.metrics.count_certificate_request(result),
            // The request was deleted together with its pod.
            Err(kube::Error::Api(status)) if status.is_not_found() => {}
            Err(error) => return Err(format!("cannot answer the request: {}", describe(&error))),
        }
        Ok(())
    }
}

/// Answers one request, or schedules a retry.
async fn handle(request: Arc<PodCertificateRequest>, signer: Arc<Signer>) -> Result<Action, Infallible> {
    // An answer is final, and writing it triggers this function again. The watch already filters by the signer's name,
    // so that condition is only a safeguard.
    if request.is_answered() || request.spec.signer_name != SIGNER || request.metadata.deletion_timestamp.is_some() {
        return Ok(Action::await_change());
    }
    let namespace = request.namespace().unwrap_or_default();
    let pod = &request.spec.pod_name;
    let answered = match signer.approve(&namespace, &request).await {
        Ok(approved) => signer.issue(&request, &approved).await,
        Err(Rejection::Denied { reason, message }) => {
            tracing::warn!(
                target: log_target::TRUST_SIGNER,
                namespace,
                pod,
                reason = reason.as_str(),
                "denied a certificate: {message}"
            );
            signer
                .publish_warning(
                    &request,
                    "CertificateDenied",
                    &format!("denied the certificate of Pod {pod}: {message}"),
                )
                .await;
            let condition = condition(&request, "Denied", reason.as_str(), message);
            signer.answer(&request, RequestResult::Denied, json!({ "conditions": [condition] })).await
        }
        Err(Rejection::Pending(cause)) => Err(cause),
    };
    // Only a request without an answer goes on: it is pending, or signing or writing has failed. `Failed` is only the
    // label of a metric, and is not written to the request.
    let Err(cause) = answered else { return Ok(Action::await_change()) };
    signer.metrics.count_certificate_request(RequestResult::Failed);
    let delay = retry_delay(age(&request));
    tracing::warn!(
        target: log_target::TRUST_SIGNER,
        namespace,
        pod,
        retry_ms = delay.as_millis(),
        "cannot issue a certificate yet: {cause}"
    );
    if age(&request) >= REPORT_AFTER {
        signer
            .publish_warning(
                &request,
                "CertificatePending",
                &format!("the certificate of Pod {pod} is pending: {cause}"),
            )
            .await;
    }
    Ok(Action::requeue(delay))
}

/// The status of a request whose certificate is issued.
fn issued_status(
    request: &PodCertificateRequest,
    id: &SpiffeId,
    leaf: &LeafCertificate,
) -> Result<Value, k8s_openapi::jiff::Error> {
    let time = |at: SystemTime| Timestamp::try_from(at).map(whole_seconds);
    Ok(json!({
        "certificateChain": leaf.cert_pem,
        "notBefore": time(leaf.not_before)?,
        "notAfter": time(leaf.not_after)?,
        // From this time on, the kubelet requests the next certificate.
        "beginRefreshAt": time(renew_at(leaf.not_before, leaf.not_after))?,
        "conditions": [condition(request, "Issued", "Issued", format!("issued for {id}"))],
    }))
}

fn condition(request: &PodCertificateRequest, kind: &str, reason: &str, message: String) -> Condition {
    Condition {
        type_: kind.to_owned(),
        status: "True".to_owned(),
        reason: reason.to_owned(),
        message,
        last_transition_time: whole_seconds(Timestamp::now()),
        observed_generation: request.metadata.generation,
    }
}

fn age(request: &PodCertificateRequest) -> Duration {
    let created = request.metadata.creation_timestamp.as_ref().map_or_else(Timestamp::now, |time| time.0);
    Duration::try_from(Timestamp::now().duration_since(created)).unwrap_or_default()
}

/// The delay before the next attempt. It grows with the request's age, so the backoff needs no state. The signer never
/// gives up, because the API server deletes old requests in the end.
fn retry_delay(age: Duration) -> Duration {
    (age / 2).clamp(SHORTEST_RETRY, LONGEST_RETRY)
}

#[cfg(test)]
mod tests;
