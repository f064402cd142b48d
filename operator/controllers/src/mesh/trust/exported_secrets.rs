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
use overlay_api::build::{self, SidecarUser, labels, names};
use overlay_api::k8s::client_error::describe;
use overlay_api::key_secrets::InstallationKeys;
use overlay_api::resource::{OverlayNode, Warning, WarningKind};
use overlay_api::trust::TrustError;
use overlay_protocol::identity::NameError;
use serde_json::json;

use super::credentials::{MeshProfile, clients};
use super::distributed::Exported;
use crate::apply::confirm_change;
use crate::dereference::Reader;
use crate::diff::{self, DesiredObject};
use crate::k8s::cache::Unseen;
use crate::k8s::kind::ObjectKind;
use crate::mesh::context::Context;
use crate::problem::{Problem, quote};

/// Kubernetes' limit for the length of a label's value.
const MAX_LABEL: usize = 63;

/// Which changes [`export`] may make.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExportMode {
    /// The spec is applied: Secrets are created, renewed and deleted.
    FollowSpec,
    /// The spec is not being applied, because the mesh is paused, waits for an upgrade or has a problem. Only the
    /// Secrets that the status lists are renewed.
    RenewOnly,
}

/// Whether an application has a Secret.
enum SecretState {
    Present,
    Absent,
}

/// The result of [`check`].
enum Checked {
    /// The Secret may be written, with the application's ServiceAccount as its owner.
    Write { existing: Option<Box<Secret>>, owner: Box<ServiceAccount> },
    /// The Secret stays in this state, because no pod asks for it or the ServiceAccount is missing.
    Skip(SecretState),
}

/// Why a Secret cannot be written. In the warning, the text follows "Secret NAMESPACE/NAME: ".
#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error("the operator does not manage this namespace")]
    UnmanagedNamespace,
    #[error("{0} is too long for the label of a pod")]
    LabelTooLong(String),
    #[error("it belongs to something else")]
    NameConflict,
    #[error("{}", describe(.0))]
    Request(#[from] kube::Error),
    #[error("the operator cannot list {0}")]
    Unseen(#[from] Unseen),
    #[error(transparent)]
    Identity(#[from] NameError),
    #[error(transparent)]
    Signing(#[from] TrustError),
    #[error("{}", .0.message)]
    Manifest(Problem),
}

impl ExportError {
    /// None if the error is another module's, whose message has its own advice.
    fn remedy(&self) -> Option<&'static str> {
        match self {
            Self::UnmanagedNamespace => Some("add it to the chart's value namespaces"),
            Self::LabelTooLong(_) => Some("give the OverlayNode a shorter name"),
            Self::NameConflict => Some("rename that"),
            Self::Request(_) | Self::Unseen(_) => Some(FAILED_REQUEST_REMEDY),
            Self::Identity(_) | Self::Signing(_) | Self::Manifest(_) => None,
        }
    }
}

const FAILED_REQUEST_REMEDY: &str = "if this lasts, check the operator's permissions and the quotas of that namespace";

/// Brings the Secrets in other namespaces up to date. Returns the new `status.exportedSecrets`, and the warnings.
pub(crate) async fn export(
    context: &Context,
    node: &OverlayNode,
    keys: &InstallationKeys,
    profile: MeshProfile<'_>,
    mode: ExportMode,
) -> Exported {
    // Start with the list in the status, so that a Secret stays listed if a request about it fails.
    let secrets: BTreeSet<String> = node.status.iter().flat_map(|status| status.exported_secrets.clone()).collect();
    let mut unvisited = secrets.clone();
    let mut exported = Exported { secrets, ..Exported::default() };

    for user in build::sidecar_users(node).filter(|user| user.namespace() != names::namespace(node)) {
        let id = format!("{}/{}", user.namespace(), user.secret());
        let was_exported = unvisited.remove(&id);
        if !was_exported && mode == ExportMode::RenewOnly {
            continue;
        }
        match write(context, user, keys, profile).await {
            Ok(SecretState::Present) => {
                exported.secrets.insert(id);
            }
            Ok(SecretState::Absent) => {
                exported.secrets.remove(&id);
            }
            Err(error) => {
                let failure = format!("Secret {id}: {}", quote(&error.to_string()));
                let problem = format!("spec.sidecar.applications: {failure}");
                let remedy = error.remedy().map(str::to_owned);
                exported.warnings.push(Warning { kind: WarningKind::ExportFailed, problem, remedy });
                // Sidecars may be using an existing Secret, whose credentials will expire. So this failure also makes
                // `TrustReady` false, and a rotation of the keys waits. A Secret in a namespace that the operator does
                // not manage gets only the warning.
                if exported.secrets.contains(&id) && context.reader.scope.contains(user.namespace()) {
                    exported.renewal_failure = Some(match error.remedy() {
                        Some(remedy) => format!("{failure}: {remedy}"),
                        None => failure,
                    });
                }
            }
        }
    }
    if mode == ExportMode::RenewOnly {
        return exported;
    }

    // The remaining Secrets belong to applications that the spec no longer lists.
    for id in unvisited {
        match delete(context, node, &id).await {
            Ok(()) => {
                exported.secrets.remove(&id);
            }
            Err(error) => {
                let cause = quote(&describe(&error));
                let problem = format!("cannot delete Secret {id}: {cause}");
                exported.warnings.push(Warning::new(WarningKind::ExportFailed, problem, FAILED_REQUEST_REMEDY));
            }
        }
    }
    exported
}

/// Creates or renews an application's Secret, and returns whether it exists.
async fn write(
    context: &Context,
    user: SidecarUser<'_>,
    keys: &InstallationKeys,
    profile: MeshProfile<'_>,
) -> Result<SecretState, ExportError> {
    match check(&context.reader, user).await? {
        Checked::Skip(state) => Ok(state),
        Checked::Write { existing, owner } => {
            let existing = existing.as_deref();
            let desired = build_secret(context, user, keys, profile, existing, &owner)?;
            apply_if_changed(context, user.namespace(), &desired, existing).await?;
            Ok(SecretState::Present)
        }
    }
}

/// Decides whether the operator may write the application's Secret.
async fn check(reader: &Reader, user: SidecarUser<'_>) -> Result<Checked, ExportError> {
    let namespace = user.namespace();
    if !reader.scope.contains(namespace) {
        return Err(ExportError::UnmanagedNamespace);
    }
    let label_value = names::reference(user.node, namespace);
    if label_value.len() > MAX_LABEL {
        return Err(ExportError::LabelTooLong(label_value));
    }

    // An existing Secret must be this mesh's, and is renewed even while no pod asks for it. A new Secret needs the
    // consent of its namespace, which is a pod with that label.
    let existing = reader.secret(namespace, &user.secret()).await?;
    match &existing {
        Some(secret) if !is_exported_by(user.node, secret) => return Err(ExportError::NameConflict),
        None if !has_asking_pod(reader, user)? => return Ok(Checked::Skip(SecretState::Absent)),
        Some(_) | None => {}
    }

    // The Secret needs an owner, so that Kubernetes deletes it with the application. Without the ServiceAccount,
    // nothing is written. `application` is None only for the pods that `spec.sidecar.applications` doesn't list. Those
    // are in the mesh's own namespace, so it is always set here.
    let Some(application) = user.application else { return Ok(Checked::Skip(SecretState::Absent)) };
    match reader.get::<ServiceAccount>(namespace, &application.service_account).await? {
        Some(owner) => Ok(Checked::Write { existing: existing.map(Box::new), owner: Box::new(owner) }),
        None if existing.is_some() => Ok(Checked::Skip(SecretState::Present)),
        None => Ok(Checked::Skip(SecretState::Absent)),
    }
}

/// Builds the Secret, with the `existing` credentials where possible. Counts new credentials in the metrics.
fn build_secret(
    context: &Context,
    user: SidecarUser<'_>,
    keys: &InstallationKeys,
    profile: MeshProfile<'_>,
    existing: Option<&Secret>,
    owner: &ServiceAccount,
) -> Result<DesiredObject, ExportError> {
    let client = user.client(profile.id)?;
    let valid = clients::reuse_or_issue(existing, keys, profile, &client, SystemTime::now())?;
    context.metrics.certificates.inc_by(valid.issued_certificate.into());
    context.metrics.tokens.inc_by(valid.issued_token.into());

    let namespace = user.namespace();
    let mut secret = build::client_secret(user.node, &valid.credentials, keys.ca_bundle.as_bytes());
    secret.metadata.namespace = Some(namespace.to_owned());
    // The mesh cannot own this Secret, so `is_exported_by` recognises it by this label.
    secret.metadata.labels = Some(labels::labels(&names::reference(user.node, namespace)));
    secret.metadata.owner_references = Some(owner.owner_ref(&()).into_iter().collect());
    DesiredObject::new(ObjectKind::Secret, &secret).map_err(ExportError::Manifest)
}

/// Writes the Secret, unless that would leave `existing` as it is.
async fn apply_if_changed(
    context: &Context,
    namespace: &str,
    desired: &DesiredObject,
    existing: Option<&Secret>,
) -> Result<(), kube::Error> {
    let existing = json!(existing);
    let Some(change) = diff::change(desired, &existing) else { return Ok(()) };
    if confirm_change(&context.writer, namespace, change).await?.is_some() {
        context.writer.apply(namespace, desired).await?;
    }
    Ok(())
}

/// Deletes the Secret `id` (NAMESPACE/NAME), if this mesh exported it and the operator still manages its namespace.
async fn delete(Context { reader, writer, .. }: &Context, node: &OverlayNode, id: &str) -> Result<(), kube::Error> {
    let Some((namespace, name)) = id.split_once('/') else { return Ok(()) };
    if !reader.scope.contains(namespace) {
        return Ok(());
    }
    match reader.secret(namespace, name).await?.filter(|secret| is_exported_by(node, secret)) {
        Some(secret) => writer.delete_unused(ObjectKind::Secret, &secret).await,
        None => Ok(()),
    }
}

/// Whether a pod in the application's namespace asks for the mesh's sidecar.
fn has_asking_pod(reader: &Reader, user: SidecarUser<'_>) -> Result<bool, Unseen> {
    Ok(!reader.caches.applications_in(user.node, &[user.namespace()])?.is_empty())
}

/// Whether `secret` has the label with which `build_secret` marks the Secrets of this mesh.
fn is_exported_by(node: &OverlayNode, secret: &Secret) -> bool {
    secret.labels().get(labels::NAME) == Some(&names::reference(node, &secret.namespace().unwrap_or_default()))
}
