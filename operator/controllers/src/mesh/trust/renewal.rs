//! Keeps certificates and tokens valid while the spec is not applied, because of a problem or a pause.
//!
//! Without renewal, the running daemons would stop within a day. But they run an earlier spec: for example, a paused edit
//! may have changed the tenants. So renewal follows the stored objects wherever the daemons depend on them.
//!
//! A reconciliation that has not applied the spec calls `renew`. One that applies the spec uses only `credentials_for`.

use std::time::SystemTime;

use kube::ResourceExt;
use overlay_api::build::{self, Layout, names};
use overlay_api::k8s::owners::is_controlled_by;
use overlay_api::key_secrets::InstallationKeys;
use overlay_api::reason::Reason;
use overlay_api::resource::OverlayNode;
use overlay_api::trust::{ClientToken, Lifetime, TrustError};
use overlay_protocol::identity::{SpiffeId, TenantId};

use super::credentials::{MeshProfile, ValidCredentials, reuse_or_issue};
use super::distributed::Distributed;
use super::distribution::distribute;
use super::exported_secrets::ExportMode;
use super::tls_source::{CertificateMode, source_of_set};
use crate::apply::apply_changes;
use crate::dereference::{ExistingSecrets, PodCounts};
use crate::diff::DesiredObject;
use crate::k8s::kind::ObjectKind;
use crate::mesh::context::Context;
use crate::problem::Problem;

/// Reuses the credentials in the `existing` Secrets or issues new ones, and counts the new ones in the metrics.
///
/// # Errors
/// A token would be too long, or signing fails.
pub(crate) fn credentials_for(
    context: &Context,
    existing: &ExistingSecrets,
    keys: &InstallationKeys,
    profile: MeshProfile<'_>,
) -> Result<ValidCredentials, Problem> {
    let credentials = reuse_or_issue(existing, keys, profile, SystemTime::now()).map_err(|error| match error {
        // A token lists its client's permissions, so the spec has given that client too many.
        TrustError::TokenTooLong { .. } => Problem::invalid_spec(&error),
        _ => Problem { reason: Reason::CaInvalid, message: format!("cannot issue certificate and tokens: {error}") },
    })?;
    context.metrics.certificates.inc_by(credentials.issued_certificates);
    context.metrics.tokens.inc_by(credentials.issued_tokens);
    Ok(credentials)
}

/// The result of [`renew`].
#[derive(Clone, Debug)]
pub(crate) struct Renewed {
    /// When the certificate expires that the pods share, if they do.
    pub not_after: Option<SystemTime>,
    /// What the status says about the keys in use, and about the Secrets in other namespaces. A rotation of the CA
    /// reads that status to learn when the mesh trusts the new CA.
    pub distributed: Distributed,
}

/// Renews what is due in the Secrets of a mesh that was applied before, and the CA in its ConfigMap.
/// Tokens get the permissions of the current spec. If the keys have changed, [`distribute`] also annotates the daemons'
/// pods, or deletes those of a revoked CA. Returns None for a mesh that was never applied.
///
/// # Errors
/// The mesh or the keys cannot be read, signing fails, or a write fails. If a single Secret fails, the others are still
/// renewed, and the first problem is returned.
pub(crate) async fn renew(context: &Context, node: &OverlayNode) -> Result<Option<Renewed>, Problem> {
    let existing = context.reader.existing(node, context.reader.stateful_set(node).await?).await?;
    let set = existing.stateful_set.as_deref();
    let secrets = &existing.secrets;

    // Describe the daemons that run. Pods may outlive their StatefulSet, so the status is the fallback. If neither
    // names a source of certificates, the mesh was never applied.
    let source_in_status = node.status.as_ref().and_then(|status| Some(status.tls.as_ref()?.source));
    let Some(source) = set.map(source_of_set).or(source_in_status) else { return Ok(None) };
    // The daemons may carry other tenants than those of the spec.
    let tenants_of_spec = || build::daemon_config(node, &Layout::pod(node, source)).overlay.tenants;
    let tenants: Vec<TenantId> = existing.stored_setting("tenants").unwrap_or_else(tenants_of_spec);
    let keys = context.installation.keys().await?;
    let id = names::identity(node, &context.trust_domain).map_err(|e| Problem::invalid_spec(&e))?;
    let uid = node.uid().unwrap_or_default();
    let mode = CertificateMode::new(source, set);
    // `clients` is filled in below for `credentials_for`. `distribute` doesn't read that field.
    let profile = MeshProfile { uid: &uid, id: &id, tenants: &tenants, mode, clients: &[] };

    // First, the Secrets in the mesh's namespace. Only clients that were applied before are renewed, and a client whose
    // token cannot be signed must not block the others.
    let mut problems = Vec::new();
    let mut clients = build::clients(node, &id).map_err(|e| Problem::invalid_spec(&e))?;
    // The identities of the clients in the daemons' stored configuration.
    let accepted: Vec<SpiffeId> = existing.stored_setting("clients").unwrap_or_default();
    // A client that the daemons accept gets its Secret back, even if somebody has deleted it.
    clients.retain(|client| secrets.clients.contains_key(&client.secret) || accepted.contains(&client.client.id));
    let mut renewable = Vec::new();
    for client in clients {
        // `credentials_for` fails as a whole if one token fails. So each token is first minted as a trial, and
        // discarded.
        match ClientToken::mint(&keys.tokens, &id, &tenants, &client.client, Lifetime::DEFAULT, SystemTime::now()) {
            Ok(_) => renewable.push(client),
            Err(error) => problems.push(Problem::invalid_spec(&error)),
        }
    }
    let valid = credentials_for(context, secrets, &keys, MeshProfile { clients: &renewable, ..profile })?;

    // Each Secret is written separately, so that a failed write does not block the others.
    for secret in build::secrets(node, &valid.credentials) {
        let desired = [DesiredObject::new(ObjectKind::Secret, &secret)?];
        // `apply_changes` fills in these counts only for a StatefulSet.
        let unused_counts = &mut PodCounts::default();
        let applied = apply_changes(&context.reader, &context.writer, node, secrets, &desired, unused_counts).await;
        if let Err(problem) = applied {
            problems.push(problem);
        }
    }
    // The ConfigMap may have the trusted CAs too, and must follow a rotation. `replace_file` changes only that file, so
    // the daemons keep their configuration. It does nothing if the ConfigMap has no such file.
    if let Some(config) = existing.config_map.as_deref().filter(|config| is_controlled_by(*config, node)) {
        let replaced = context.writer.replace_file(config, build::TLS_CA, &valid.credentials.ca).await;
        if let Err(error) = replaced {
            problems.push(Problem::request_failed("ConfigMap", &config.name_any(), &error));
        }
    }
    // Last, the Secrets of applications in other namespaces.
    let distributed = distribute(context, node, &keys, profile, ExportMode::RenewOnly).await?;
    match problems.into_iter().next() {
        Some(first) => Err(first),
        None => Ok(Some(Renewed { not_after: valid.not_after, distributed })),
    }
}
