//! Decides whether a pod gets the certificate that its kubelet requests. Performs no I/O.
//!
//! A certificate lets its holder join a mesh as a daemon, and any pod can name our signer in a volume. So a pod gets
//! one only if its owner references lead to an OverlayNode whose daemons use a certificate for each pod.
//!
//! `Signer::approve` first calls `requested_key`. It then reads the pod, its StatefulSet and its OverlayNode, in this
//! order, and passes each to its `verify_` function. Each check returns the owner that the next one needs, and the last
//! returns the identity for the certificate.
//!
//! A denial is final, so it needs proof. Anything that may still become correct is pending: a pod or a
//! StatefulSet without an owner may come from a backup, and get its owner later.
//!
//! The namespace is the trust boundary: whoever may create pods in it can also create one that passes these checks.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::{Resource, ResourceExt};
use overlay_api::build::{names, tls_source_of};
use overlay_api::k8s::owners;
use overlay_api::resource::{CertificateSource, GROUP, KIND, OverlayNode, TlsSource};
use overlay_api::trust::{LEAF_LIFETIME, RequestError, RequestedKey};
use overlay_protocol::identity::SpiffeId;

use crate::k8s::certificate_request::PodCertificateRequest;
use crate::problem::quote;

/// Why no certificate is issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    /// The request is denied, which is final.
    Denied { reason: DenialReason, message: String },
    /// The request stays open, and is checked again later. Contains the cause.
    Pending(String),
}

/// The reasons of denials. The Kubernetes API defines the first two, and the others are the operator's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DenialReason {
    /// The key is not Ed25519.
    UnsupportedKeyType,
    /// The pod's manifest contains options for the signer, which has none.
    InvalidUnverifiedUserAnnotations,
    /// The request is malformed.
    InvalidRequest,
    /// The request does not match the pod.
    PodMismatch,
    /// The pod does not belong to an OverlayNode.
    NotAnOverlayNodesPod,
}

impl DenialReason {
    /// The text in the condition.
    #[must_use]
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::UnsupportedKeyType => "UnsupportedKeyType",
            Self::InvalidUnverifiedUserAnnotations => "InvalidUnverifiedUserAnnotations",
            Self::InvalidRequest => "InvalidRequest",
            Self::PodMismatch => "PodMismatch",
            Self::NotAnOverlayNodesPod => "NotAnOverlayNodesPod",
        }
    }
}

/// The controller of an object, according to the object's owner references.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Controller {
    /// Its name. It is in the same namespace.
    pub name: String,
    uid: String,
}

/// A denial. Messages contain text from the request, so `quote` puts them on one line and limits their length.
fn denied<T>(reason: DenialReason, message: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection::Denied { reason, message: quote(&message.into()) })
}

fn pending<T>(message: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection::Pending(quote(&message.into())))
}

/// Reads the key of the request.
///
/// # Errors
/// The key or the request is not supported.
pub(super) fn requested_key(request: &PodCertificateRequest) -> Result<RequestedKey, Rejection> {
    if let Some(annotation) = request.spec.unverified_user_annotations.keys().next() {
        let message = format!("userAnnotations are not supported: remove {annotation}");
        return denied(DenialReason::InvalidUnverifiedUserAnnotations, message);
    }
    // The PKCS #10 request has the public key, and a signature that proves possession of the private key.
    RequestedKey::parse(&request.spec.stub_pkcs10_request.0).map_err(|error| {
        let reason = match error {
            RequestError::KeyType => DenialReason::UnsupportedKeyType,
            RequestError::Unreadable | RequestError::Unproven => DenialReason::InvalidRequest,
        };
        Rejection::Denied { reason, message: error.to_string() }
    })
}

/// The lifetime of the certificate: the maximum that the request allows, but at most `LEAF_LIFETIME`, a day.
#[must_use]
pub(super) fn lifetime(request: &PodCertificateRequest) -> Duration {
    let requested = request.spec.max_expiration_seconds.map(|seconds| Duration::from_secs(seconds.into()));
    requested.unwrap_or(LEAF_LIFETIME).min(LEAF_LIFETIME)
}

/// Verifies that `pod` matches the request. Returns its StatefulSet. `pod` is None if the API server has no pod of that
/// name. A missing or unscheduled pod proves no mismatch, so its request stays pending.
///
/// # Errors
/// The pod does not match, or no StatefulSet controls it.
pub(super) fn verify_pod(request: &PodCertificateRequest, pod: Option<&Pod>) -> Result<Controller, Rejection> {
    let requested = &request.spec;
    let Some(pod) = pod else { return pending(format!("Pod {} does not exist", requested.pod_name)) };
    if pod.uid().as_deref() != Some(&requested.pod_uid) {
        return denied(
            DenialReason::PodMismatch,
            format!("Pod {} was replaced: it has another UID", requested.pod_name),
        );
    }
    let spec = pod.spec.as_ref();
    match spec.and_then(|spec| spec.node_name.as_deref()) {
        Some(node) if node == requested.node_name => {}
        Some(node) => {
            let message = format!("Pod {} runs on node {node}, not on {}", requested.pod_name, requested.node_name);
            return denied(DenialReason::PodMismatch, message);
        }
        None => return pending(format!("Pod {} is not scheduled yet", requested.pod_name)),
    }
    let account = spec.and_then(|spec| spec.service_account_name.as_deref()).unwrap_or("default");
    if account != requested.service_account_name {
        let message = format!(
            "Pod {} runs as service account {account}, not {}",
            requested.pod_name, requested.service_account_name
        );
        return denied(DenialReason::PodMismatch, message);
    }

    // The pod's name becomes a part of its identity, so it must be a replica's name, such as `mesh-2`.
    let set = controller(pod, "apps", "StatefulSet")?;
    let ordinal = requested.pod_name.strip_prefix(&set.name).and_then(|rest| rest.strip_prefix('-'));
    if !ordinal.is_some_and(|ordinal| !ordinal.is_empty() && ordinal.bytes().all(|b| b.is_ascii_digit())) {
        let message =
            format!("Pod {} does not have the name of a replica of StatefulSet {}", requested.pod_name, set.name);
        return denied(DenialReason::NotAnOverlayNodesPod, message);
    }
    Ok(set)
}

/// Verifies that `set` is the pod's StatefulSet. Returns its OverlayNode.
///
/// # Errors
/// It is missing or is another StatefulSet, no OverlayNode controls it, or its pods share a certificate.
pub(super) fn verify_stateful_set(owner: &Controller, set: Option<&StatefulSet>) -> Result<Controller, Rejection> {
    let set = expect_owner(owner, "StatefulSet", set)?;
    let node = controller(set, GROUP, KIND)?;
    // A template with a shared certificate is no reason for a final denial, because the template can change while the
    // request is open.
    let template = set.spec.as_ref().map(|spec| tls_source_of(&spec.template));
    if template != Some(TlsSource::PodCertificate) {
        return pending(format!("the pods of StatefulSet {} share a certificate", owner.name));
    }
    Ok(node)
}

/// Verifies that `node` is the StatefulSet's OverlayNode. Returns the pod's identity.
///
/// # Errors
/// The OverlayNode is missing or is another one, its pods share a certificate, or no valid identity can be built.
pub(super) fn verify_overlay_node(
    request: &PodCertificateRequest,
    owner: &Controller,
    node: Option<&OverlayNode>,
    trust_domain: &str,
) -> Result<SpiffeId, Rejection> {
    let node = expect_owner(owner, KIND, node)?;
    // The caller reads `node` from the request's namespace, so this is only a safeguard: the identity below contains
    // the namespace of `node`, and must never name another one. A mismatch would be the operator's mistake and prove
    // nothing about the pod, so the request is not denied.
    if node.namespace() != request.namespace() {
        return pending(format!("{KIND} {} is not in the request's namespace", owner.name));
    }
    // The request stays pending, because the spec may change again. A paused mesh is exempt, since its spec is not
    // applied: `verify_stateful_set` has found that its pods still ask for their own certificates, and a replaced pod
    // could not start without one.
    if node.spec.tls.source == CertificateSource::SelfManaged && !node.spec.paused {
        return pending(format!("{KIND} {} has spec.tls.source SelfManaged", owner.name));
    }
    // The pod's SPIFFE id is that of the mesh, followed by the pod's name.
    let id = names::identity(node, trust_domain).and_then(|id| id.pod(&request.spec.pod_name));
    id.map_err(|error| Rejection::Pending(format!("the identity of Pod {}: {error}", request.spec.pod_name)))
}

/// The controller of `object`, which must be of this kind. Another controller proves that the pod belongs to no mesh.
/// An object without a controller may still be adopted, so its request stays pending.
fn controller<K: Resource>(object: &K, group: &str, kind: &str) -> Result<Controller, Rejection> {
    match owners::controller(object) {
        Some(owner) if owner.kind == kind && owner.api_version.split('/').next() == Some(group) => {
            Ok(Controller { name: owner.name.clone(), uid: owner.uid.clone() })
        }
        Some(owner) => {
            let message =
                format!("{} is controlled by {} {}, not by a {kind}", object.name_any(), owner.kind, owner.name);
            denied(DenialReason::NotAnOverlayNodesPod, message)
        }
        None => pending(format!("no {kind} controls {}", object.name_any())),
    }
}

/// Returns `object` if it is the one that `owner` refers to. A missing object leaves the request pending, until
/// Kubernetes deletes that object's pods. An object with another UID only has the owner's name, so the request is
/// denied.
fn expect_owner<'a, K: Resource>(owner: &Controller, kind: &str, object: Option<&'a K>) -> Result<&'a K, Rejection> {
    match object {
        None => pending(format!("{kind} {} does not exist", owner.name)),
        Some(object) if object.meta().uid.as_deref() == Some(&owner.uid) && object.name_any() == owner.name => {
            Ok(object)
        }
        Some(_) => denied(
            DenialReason::NotAnOverlayNodesPod,
            format!("{kind} {} was replaced: it has another UID", owner.name),
        ),
    }
}

#[cfg(test)]
mod tests;
