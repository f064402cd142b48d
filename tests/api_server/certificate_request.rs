//! The PodCertificateRequest that a kubelet sends for a pod. These tests have no kubelet, so they send it themselves.

use anyhow::Result;
use k8s_openapi::ByteString;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use serde_json::{Value, json};

/// The name of the operator as a signer.
pub(crate) const SIGNER: &str = "overlay.rustyonions.io/mesh";

/// What a kubelet asks for.
pub(crate) struct Request<'a> {
    pub(crate) name: &'a str,
    pub(crate) signer: &'a str,
    pub(crate) pod: &'a str,
    pub(crate) key: &'a KeyPair,
}

impl Request<'_> {
    /// The request names the UIDs of these three, so they must come from the API server.
    pub(crate) fn manifest(&self, pod: &Value, account: &Value, node: &Value) -> Result<Value> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let stub = params.serialize_request(self.key)?;
        Ok(json!({
            "apiVersion": "certificates.k8s.io/v1", "kind": "PodCertificateRequest",
            "metadata": { "name": self.name, "namespace": pod["metadata"]["namespace"] },
            "spec": {
                "signerName": self.signer, "podName": self.pod, "podUID": pod["metadata"]["uid"],
                "serviceAccountName": account["metadata"]["name"], "serviceAccountUID": account["metadata"]["uid"],
                "nodeName": node["metadata"]["name"], "nodeUID": node["metadata"]["uid"],
                "maxExpirationSeconds": 86_400, "stubPKCS10Request": ByteString(stub.der().to_vec()),
            },
        }))
    }
}
