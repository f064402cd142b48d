//! Brings the installation's keys to all users of a mesh, after the Secrets in the mesh's own namespace are written.
//!
//! A new CA may sign only when everybody trusts it, and a rotation learns that from `status.trust` of each mesh. So the
//! order is:
//!
//! 1. `export` writes the Secrets for the sidecars of applications in other namespaces.
//! 2. If the keys have changed, the kubelets are prompted to update the daemons' mounted files.
//! 3. Only then is `keys.status`, the description of the present keys, returned as the new `status.trust`.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use overlay_api::build::names;
use overlay_api::key_secrets::InstallationKeys;
use overlay_api::reason::Reason;
use overlay_api::resource::OverlayNode;
use serde_json::json;

use super::credentials::MeshProfile;
use super::distributed::Distributed;
use super::exported_secrets::{ExportMode, export};
use super::tls_source::CertificateMode;
use crate::diff::digest;
use crate::mesh::context::Context;
use crate::mesh::rolling::loss;
use crate::problem::Problem;

/// Brings `keys` to everybody who uses the mesh. Returns the new `status.trust`, the state of the exported Secrets, and
/// the problem, if any, that makes the condition `TrustReady` false.
///
/// # Errors
/// A request about the daemons' pods fails. A failed export is no error, but a part of the result.
pub(crate) async fn distribute(
    context: &Context,
    node: &OverlayNode,
    keys: &InstallationKeys,
    profile: MeshProfile<'_>,
    mode: ExportMode,
) -> Result<Distributed, Problem> {
    let exported = export(context, node, keys, profile, mode).await;

    // Running daemons need a prompt only if the keys differ from those that the status names.
    let previous = node.status.as_ref().and_then(|status| status.trust.as_ref());
    if previous.is_some_and(|trust| *trust != keys.status) {
        let pods = context.reader.pods(names::namespace(node), names::name(node)).await?;
        let updated = update_daemons(context, node, pods, keys, profile.mode).await;
        updated.map_err(|error| Problem::request_failed("the pods of StatefulSet", names::name(node), &error))?;
    }

    let failure = exported.renewal_failure.clone().map(|message| Problem { reason: Reason::RenewalFailed, message });
    // Sidecars whose Secret could not be renewed may lack the new keys. So the status goes on naming the previous keys,
    // and a rotation waits.
    let trust = match previous {
        Some(previous) if failure.is_some() => previous.clone(),
        _ => keys.status.clone(),
    };
    // A failed renewal takes precedence over a rejected key.
    let rejection = keys.rejection.as_ref().map(|why| format!("the previous key still signs, because {why}"));
    let problem = failure.or(rejection.map(|message| Problem { reason: Reason::CaInvalid, message }));
    Ok(Distributed { trust, exported, problem })
}

/// Annotates the daemons' pods, so that their kubelets update the mounted files now, instead of within two minutes.
/// Any change of an annotation has that effect, so the value is a hash of the keys' description.
///
/// A CA is *revoked* if a rotation has dropped it early, as after a leak. A pod that may have its own certificate from
/// such a CA is deleted instead. Nothing makes a kubelet renew a certificate early, and a daemon loads no CAs that
/// reject its certificate. So a daemon that kept running would trust the revoked CA for hours.
async fn update_daemons(
    Context { reader, writer, metrics, .. }: &Context,
    node: &OverlayNode,
    pods: Vec<Pod>,
    keys: &InstallationKeys,
    mode: CertificateMode,
) -> Result<(), kube::Error> {
    // Pods that were created before this time may have a certificate of a revoked CA. With `Shared`, no pod has its own
    // certificate: the shared one is in a Secret, and is updated like the other mounted files.
    let revoked_before = if mode == CertificateMode::Shared { None } else { keys.revoked_before };
    let is_revoked =
        |pod: &Pod| pod.creation_timestamp().zip(revoked_before).is_some_and(|(created, limit)| created.0 < limit);
    // These pods are deleted at once, whatever data they hold. So first publish warnings about the objects and values
    // that may be lost.
    if pods.iter().any(is_revoked) {
        loss::record_all(reader, writer, metrics, node).await;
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
