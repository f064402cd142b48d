//! What follows once the Secrets in a mesh's own namespace are written: those in other namespaces, and daemons that have
//! to notice changed keys.

use kube::ResourceExt;
use serde_json::json;

use super::context::Context;
use super::credentials::Subject;
use super::diff::digest;
use super::distributed::Distributed;
use super::exported_secrets::export;
use super::problem::Problem;
use super::tls_source::CertificateMode;
use crate::api::OverlayNode;
use crate::build::names;
use crate::key_secrets::InstallationKeys;

/// Brings `keys` to everybody who uses the mesh.
///
/// # Errors
/// A request about the daemons' pods fails.
pub(super) async fn distribute(
    context: &Context,
    node: &OverlayNode,
    keys: &InstallationKeys,
    subject: Subject<'_>,
    is_applied: bool,
) -> Result<Distributed, Problem> {
    let exported = export(context, node, keys, subject, is_applied).await;
    if node.status.as_ref().and_then(|status| status.trust.as_ref()).is_some_and(|trust| *trust != keys.status) {
        let updated = update_daemons(context, node, keys, subject.mode).await;
        updated.map_err(|error| Problem::request_failed("the pods of StatefulSet", names::name(node), &error))?;
    }
    Ok(Distributed { trust: keys.status.clone(), exported })
}

/// Lets the kubelets update the daemons' files now. Nothing makes a kubelet renew a pod's own certificate early, and a
/// daemon loads no CAs that reject its certificate: so it would trust a dropped CA for hours, and is replaced.
async fn update_daemons(
    Context { reader, writer, .. }: &Context,
    node: &OverlayNode,
    keys: &InstallationKeys,
    mode: CertificateMode,
) -> Result<(), kube::Error> {
    let revoked_before = keys.revoked_before.filter(|_| mode != CertificateMode::Shared);
    for pod in reader.pods(names::namespace(node), names::name(node)).await? {
        if pod.creation_timestamp().zip(revoked_before).is_some_and(|(created, time)| created.0 < time) {
            writer.delete_pod(&pod).await?;
        } else {
            writer.annotate_pod(&pod, &digest(&json!(keys.status))).await?;
        }
    }
    Ok(())
}
