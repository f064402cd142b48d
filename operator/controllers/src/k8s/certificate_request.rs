//! The PodCertificateRequest of `certificates.k8s.io/v1`, with the fields that a signer reads.
//!
//! The resource is built into Kubernetes. `CustomResource` only generates the Rust type `PodCertificateRequest` from
//! the spec below. The operator installs no CRD for it, so the schema is disabled.

// The derive creates a `pub` type, although this module is not visible outside the crate.
#![allow(unreachable_pub)]

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use serde::{Deserialize, Serialize};

/// A kubelet's request for the certificate of a pod. Every field has a default, so that an incomplete
/// request is denied instead of breaking the watch.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "certificates.k8s.io",
    version = "v1",
    kind = "PodCertificateRequest",
    plural = "podcertificaterequests",
    namespaced,
    status = "PodCertificateRequestStatus",
    schema = "disabled",
    derive = "PartialEq"
)]
#[serde(rename_all = "camelCase", default)]
pub struct PodCertificateRequestSpec {
    /// The signer that should answer.
    pub signer_name: String,
    /// The pod's name.
    pub pod_name: String,
    /// The pod's UID.
    #[serde(rename = "podUID")]
    pub pod_uid: String,
    /// The pod's service account.
    pub service_account_name: String,
    /// The node whose kubelet created the request.
    pub node_name: String,
    /// Longest lifetime of the certificate in seconds. The API server sets a default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_expiration_seconds: Option<u32>,
    /// The public key and a proof of its possession: PKCS #10, DER.
    #[serde(rename = "stubPKCS10Request")]
    pub stub_pkcs10_request: ByteString,
    /// Options for the signer from the pod's manifest. Our signer supports none, and denies a request that has any.
    pub unverified_user_annotations: BTreeMap<String, String>,
}

/// The signer's answer. The signer writes the certificate too, as plain JSON, but never reads it back.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodCertificateRequestStatus {
    /// At most one of Issued, Denied and Failed. Each is final.
    pub conditions: Vec<Condition>,
}

impl PodCertificateRequest {
    /// Whether the request has a final answer. The signer skips such a request, which it sees again after its own
    /// write of the status.
    #[must_use]
    pub(crate) fn is_answered(&self) -> bool {
        let answers = ["Issued", "Denied", "Failed"];
        self.status.iter().flat_map(|status| &status.conditions).any(|c| answers.contains(&c.type_.as_str()))
    }
}
