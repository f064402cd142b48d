//! What follows once the Secrets in a mesh's own namespace are written: those in other namespaces, and daemons that have
//! to notice changed keys.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;

use super::credentials::Subject;
use super::distributed::Distributed;
use super::exported_secrets::export;
use super::tls_source::CertificateMode;
use crate::api::OverlayNode;
use crate::build::names;
use crate::controllers::diff::digest;
use crate::controllers::mesh::context::Context;
use crate::controllers::mesh::rolling::loss;
use crate::controllers::problem::{Problem, Reason};
use crate::key_secrets::InstallationKeys;

/// Brings `keys` to everybody who uses the mesh.
///
/// # Errors
/// A request about the daemons' pods fails.
pub(crate) async fn distribute(
    context: &Context,
    node: &OverlayNode,
    keys: &InstallationKeys,
    subject: Subject<'_>,
    is_applied: bool,
) -> Result<Distributed, Problem> {
    let exported = export(context, node, keys, subject, is_applied).await;
    let previous = node.status.as_ref().and_then(|status| status.trust.as_ref());
    if previous.is_some_and(|trust| *trust != keys.status) {
        let updated = update_daemons(context, node, keys, subject.mode).await;
        updated.map_err(|error| Problem::request_failed("the pods of StatefulSet", names::name(node), &error))?;
    }
    let failure = exported.renewal_failure.clone().map(|message| Problem { reason: Reason::RenewalFailed, message });
    // A rotation must wait for sidecars that lack the new keys.
    let trust = previous.filter(|_| failure.is_some()).unwrap_or(&keys.status).clone();
    let rejection = keys.rejection.as_ref().map(|why| format!("the previous key still signs, because {why}"));
    let problem = failure.or(rejection.map(|message| Problem { reason: Reason::CaInvalid, message }));
    Ok(Distributed { trust, exported, problem })
}

/// Lets the kubelets update the daemons' files now. Nothing makes a kubelet renew a pod's own certificate early, and a
/// daemon loads no CAs that reject its certificate: so it would trust a dropped CA for hours, and is replaced.
async fn update_daemons(
    context @ Context { reader, writer, .. }: &Context,
    node: &OverlayNode,
    keys: &InstallationKeys,
    mode: CertificateMode,
) -> Result<(), kube::Error> {
    let revoked_before = keys.revoked_before.filter(|_| mode != CertificateMode::Shared);
    let is_revoked = |pod: &Pod| pod.creation_timestamp().zip(revoked_before).is_some_and(|(at, time)| at.0 < time);
    let pods = reader.pods(names::namespace(node), names::name(node)).await?;
    if pods.iter().any(is_revoked) {
        loss::record_all(context, node).await;
    }
    for pod in pods {
        if is_revoked(&pod) {
            writer.delete_pod(&pod).await?;
        } else {
            writer.annotate_pod(&pod, &digest(&json!(keys.status))).await?;
        }
    }
    Ok(())
}
