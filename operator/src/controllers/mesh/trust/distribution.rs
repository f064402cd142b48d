//! Brings the installation's keys to all users of a mesh, after the Secrets in the mesh's own namespace are written.
//!
//! A new CA may sign only when everybody trusts it, and the rotation learns that from `status.trust` of each mesh. So the
//! status names new keys only after the Secrets in other namespaces are written too, and the kubelets were prompted to
//! update the daemons' files.
//!
//! The *installation's keys* are the CAs and the token keys that one operator uses for all its meshes.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;

use super::credentials::MeshProfile;
use super::distributed::Distributed;
use super::exported_secrets::{ExportMode, export};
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
    profile: MeshProfile<'_>,
    mode: ExportMode,
) -> Result<Distributed, Problem> {
    let exported = export(context, node, keys, profile, mode).await;

    // Running daemons need a prompt only if the keys differ from those that the status names.
    let previous = node.status.as_ref().and_then(|status| status.trust.as_ref());
    if previous.is_some_and(|trust| *trust != keys.status) {
        let updated = update_daemons(context, node, keys, profile.mode).await;
        updated.map_err(|error| Problem::request_failed("the pods of StatefulSet", names::name(node), &error))?;
    }

    let failure = exported.renewal_failure.clone().map(|message| Problem { reason: Reason::RenewalFailed, message });
    // A rotation must wait for sidecars that lack the new keys.
    let trust = match previous {
        Some(previous) if failure.is_some() => previous.clone(),
        _ => keys.status.clone(),
    };
    let rejection = keys.rejection.as_ref().map(|why| format!("the previous key still signs, because {why}"));
    let problem = failure.or(rejection.map(|message| Problem { reason: Reason::CaInvalid, message }));
    Ok(Distributed { trust, exported, problem })
}

/// Annotates the daemons' pods, so that their kubelets update the mounted files now.
///
/// A CA is *revoked* if a rotation has dropped it early, as after a leak. A pod that may have its own certificate from
/// such a CA is deleted instead. Nothing makes a kubelet renew a certificate early, and a daemon loads no CAs that
/// reject its certificate. So the daemon would trust the revoked CA for hours.
async fn update_daemons(
    Context { reader, writer, metrics, .. }: &Context,
    node: &OverlayNode,
    keys: &InstallationKeys,
    mode: CertificateMode,
) -> Result<(), kube::Error> {
    let revoked_before = if mode == CertificateMode::Shared { None } else { keys.revoked_before };
    let is_revoked =
        |pod: &Pod| pod.creation_timestamp().zip(revoked_before).is_some_and(|(created, limit)| created.0 < limit);
    let pods = reader.pods(names::namespace(node), names::name(node)).await?;
    // These pods are deleted at once, whatever data they hold, so warn the user first.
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
