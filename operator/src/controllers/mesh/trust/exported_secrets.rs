//! Creates, renews and deletes the Secrets with credentials for applications outside the mesh's namespace.
//!
//! Both sides have to agree: the mesh lists the application, and a pod in its namespace has a label that asks for
//! the mesh's sidecar. A problem in that namespace must not stop the mesh, so it is reported as a warning.
//!
//! An owner reference cannot cross namespaces, so the application's ServiceAccount owns the Secret.
//! `status.exportedSecrets` lists the Secrets, so that the operator can delete one when its application is removed.

use std::collections::BTreeSet;
use std::time::SystemTime;

use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use kube::{Resource, ResourceExt};
use serde_json::json;

use super::credentials::{Subject, clients};
use super::distributed::Exported;
use crate::api::OverlayNode;
use crate::build::{self, SidecarUser, labels, names};
use crate::controllers::dereference::Reader;
use crate::controllers::diff::{DesiredObject, is_subset};
use crate::controllers::mesh::context::Context;
use crate::controllers::problem::{describe, quote};
use crate::k8s::kind::ObjectKind;
use crate::key_secrets::InstallationKeys;

/// Kubernetes' limit for the length of a label's value.
const MAX_LABEL: usize = 63;

/// Which changes [`export`] may make.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExportMode {
    /// The spec is applied: Secrets are created, renewed and deleted.
    FollowSpec,
    /// The spec is not being applied: only the Secrets that the status lists are renewed.
    RenewOnly,
}

/// Whether an application has a Secret.
enum SecretState {
    Present,
    Absent,
}

/// Brings the Secrets in other namespaces up to date.
pub(crate) async fn export(
    context: &Context,
    node: &OverlayNode,
    keys: &InstallationKeys,
    subject: Subject<'_>,
    mode: ExportMode,
) -> Exported {
    let secrets: BTreeSet<String> = node.status.iter().flat_map(|status| status.exported_secrets.clone()).collect();
    let mut removed = secrets.clone();
    let mut exported = Exported { secrets, ..Exported::default() };
    for user in build::sidecar_users(node).filter(|user| user.namespace() != names::namespace(node)) {
        let id = format!("{}/{}", user.namespace(), user.secret());
        let was_exported = removed.remove(&id);
        if !was_exported && mode == ExportMode::RenewOnly {
            continue;
        }
        match write(context, user, keys, subject).await {
            Ok(SecretState::Present) => drop(exported.secrets.insert(id)),
            Ok(SecretState::Absent) => drop(exported.secrets.remove(&id)),
            Err(cause) => {
                let failure = format!("Secret {id}: {}", quote(&cause));
                exported.warnings.push(format!("spec.sidecar.applications: {failure}"));
                // Sidecars may be using an existing Secret, whose credentials will expire.
                if exported.secrets.contains(&id) && context.reader.scope.contains(user.namespace()) {
                    exported.renewal_failure = Some(failure);
                }
            }
        }
    }
    if mode == ExportMode::RenewOnly {
        return exported;
    }

    // The remaining Secrets belong to applications that the spec no longer lists.
    for id in removed {
        match delete(context, node, &id).await {
            Ok(()) => drop(exported.secrets.remove(&id)),
            Err(error) => exported.warnings.push(format!("cannot delete Secret {id}: {}", quote(&describe(&error)))),
        }
    }
    exported
}

/// Creates or renews an application's Secret, and returns whether it exists. An error is the text of a warning.
async fn write(
    Context { reader, writer, metrics, .. }: &Context,
    user: SidecarUser<'_>,
    keys: &InstallationKeys,
    subject: Subject<'_>,
) -> Result<SecretState, String> {
    let namespace = user.namespace();
    let reference = names::reference(user.node, user.namespace());
    if !reader.scope.contains(namespace) {
        return Err("the operator does not manage this namespace: add it to the chart's value namespaces".to_owned());
    }
    // `reference` is NAME.NAMESPACE of the mesh. Pods ask for the sidecar with a label that has this value.
    if reference.len() > MAX_LABEL {
        return Err(format!("{reference} is too long for the label of a pod: give the OverlayNode a shorter name"));
    }

    // A new Secret needs the consent of its namespace, and a ServiceAccount as its owner.
    let existing = reader.secret(namespace, &user.secret()).await.map_err(|error| describe(&error))?;
    match &existing {
        Some(secret) if !is_exported_by(user.node, secret) => {
            return Err("it belongs to something else: rename that".to_owned());
        }
        None if !has_asking_pod(reader, user) => return Ok(SecretState::Absent),
        Some(_) | None => {}
    }
    let Some(application) = user.application else { return Ok(SecretState::Absent) };
    let account = reader.get::<ServiceAccount>(namespace, &application.service_account).await;
    let Some(account) = account.map_err(|error| describe(&error))? else {
        return Ok(if existing.is_some() { SecretState::Present } else { SecretState::Absent });
    };

    // Reuse the existing credentials if possible, and apply the Secret only if it differs.
    let client = user.client(subject.id).map_err(|error| error.to_string())?;
    let valid = clients::reuse_or_issue(existing.as_ref(), keys, subject, &client, SystemTime::now());
    let valid = valid.map_err(|error| error.to_string())?;
    metrics.certificates.inc_by(valid.issued_certificate.into());
    metrics.tokens.inc_by(valid.issued_token.into());
    let mut secret = build::client_secret(user.node, &valid.credentials, keys.ca_bundle.as_bytes());
    secret.metadata.namespace = Some(namespace.to_owned());
    secret.metadata.labels = Some(labels::labels(&reference));
    secret.metadata.owner_references = Some(account.owner_ref(&()).into_iter().collect());
    let desired = DesiredObject::new(ObjectKind::Secret, &secret).map_err(|problem| problem.message)?;
    if !is_subset(&desired.manifest, &json!(existing)) {
        writer.apply(namespace, &desired).await.map_err(|error| describe(&error))?;
    }
    Ok(SecretState::Present)
}

/// Deletes the Secret `id` (NAMESPACE/NAME), if this mesh exported it and the operator still manages its namespace.
async fn delete(Context { reader, writer, .. }: &Context, node: &OverlayNode, id: &str) -> Result<(), kube::Error> {
    let Some((namespace, name)) = id.split_once('/').filter(|(at, _)| reader.scope.contains(at)) else { return Ok(()) };
    match reader.secret(namespace, name).await?.filter(|secret| is_exported_by(node, secret)) {
        Some(secret) => writer.delete_unused(ObjectKind::Secret, &secret).await,
        None => Ok(()),
    }
}

/// Whether a pod in the application's namespace asks for the mesh's sidecar.
fn has_asking_pod(reader: &Reader, user: SidecarUser<'_>) -> bool {
    let pods = reader.caches.applications(user.node);
    pods.iter().any(|pod| pod.namespace().as_deref() == Some(user.namespace()))
}

fn is_exported_by(node: &OverlayNode, secret: &Secret) -> bool {
    secret.labels().get(labels::NAME) == Some(&names::reference(node, &secret.namespace().unwrap_or_default()))
}
