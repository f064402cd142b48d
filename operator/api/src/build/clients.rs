//! The clients of a mesh in other pods, and the Secrets with their credentials.

use std::borrow::Cow;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use overlay_files::target::TargetKeys;
use overlay_protocol::config;
use overlay_protocol::identity::{NameError, SpiffeId, TopicFilter};

use super::files::{file_mounts, has_files, source_of};
use super::inputs::{ClientCredentials, Credentials};
use super::invalid_files::invalid_files;
use super::secret::secret;
use super::{layout, names};
use crate::resource::{Application, FileMount, OctetStream, OverlayNode, Permissions};
use crate::trust::Client;

/// The most entries in `files` of all applications together. The status repeats each of them, and its size is limited.
const MAX_FILE_MOUNTS: usize = 128;

/// A client, and the name of its Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeshClient<'a> {
    /// The Secret with its credentials.
    pub secret: String,
    /// Who it is, and what it may do.
    pub client: Client<'a>,
    /// How long its credentials last, if the spec says so.
    pub lifetime: Option<Duration>,
}

/// Pods whose sidecars have the same credentials.
#[derive(Clone, Copy, Debug)]
pub struct SidecarUser<'a> {
    /// Their mesh.
    pub node: &'a OverlayNode,
    /// Their entry. None for the pods that have none.
    pub application: Option<&'a Application>,
    permissions: &'a Permissions,
}

impl<'a> SidecarUser<'a> {
    /// The namespace of the pods, and of their Secret.
    #[must_use]
    pub fn namespace(self) -> &'a str {
        self.application.and_then(|entry| entry.namespace.as_deref()).unwrap_or(names::namespace(self.node))
    }

    /// The name of the application.
    #[must_use]
    pub fn name(self) -> Option<String> {
        Some(names::application(names::namespace(self.node), self.namespace(), &self.application?.service_account))
    }

    /// The form that was chosen for these pods, if any.
    #[must_use]
    pub fn octet_stream(self) -> Option<OctetStream> {
        self.application.and_then(|entry| entry.octet_stream).or(self.node.spec.sidecar.as_ref()?.octet_stream)
    }

    /// The files that these pods get.
    #[must_use]
    pub fn files(self) -> &'a [FileMount] {
        self.application.map_or(&[], |entry| &entry.files)
    }

    /// What the spec allows, and what the follower of [`Self::files`] needs.
    fn permissions(self) -> Result<Cow<'a, Permissions>, NameError> {
        if self.files().is_empty() {
            return Ok(Cow::Borrowed(self.permissions));
        }
        let Some(name) = self.name() else {
            return Ok(Cow::Borrowed(self.permissions));
        };
        let mut permissions = self.permissions.clone();
        for file in self.files() {
            allow(&mut permissions.values.read, file.key.clone());
            if let Some(keys) = source_of(self.node, file).and(TargetKeys::of(file.key.as_str())) {
                allow(&mut permissions.values.read, keys.both);
            }
        }
        allow(&mut permissions.values.write, report_right(self.node, &name).parse()?);
        Ok(Cow::Owned(permissions))
    }

    /// The name of the Secret. Its dot keeps it apart from those of every other mesh.
    #[must_use]
    pub fn secret(self) -> String {
        match self.application {
            Some(entry) => {
                format!("{}-sidecar.{}", names::reference(self.node, self.namespace()), entry.service_account)
            }
            None => names::sidecar_secret(self.node),
        }
    }

    /// The sidecars as a client of the mesh with the identity `mesh`.
    ///
    /// # Errors
    /// As [`names::client_identity`].
    pub fn client(self, mesh: &SpiffeId) -> Result<MeshClient<'a>, NameError> {
        // Names of clients and namespaces have no dots, so this is unambiguous.
        let suffix = self.application.map(|entry| format!(".{}.{}", self.namespace(), entry.service_account));
        let id = names::client_identity(mesh, &format!("{}{}", names::SIDECAR_CLIENT, suffix.unwrap_or_default()))?;
        let client = Client { id, permissions: self.permissions()? };
        Ok(MeshClient { secret: self.secret(), client, lifetime: None })
    }
}

/// Only an application that needs it gets the narrow right, so that all others keep their tokens and the keys of their reports.
pub(super) fn report_right(node: &OverlayNode, application: &str) -> String {
    match application_below(node, application) {
        Some(_) => overlay_files::narrow_report_right(application),
        None => overlay_files::report_right(application),
    }
}

/// An application in another namespace that is called `name`, such as `billing/audit` for `billing`.
pub(super) fn application_below(node: &OverlayNode, name: &str) -> Option<String> {
    let mut applications = sidecar_users(node).filter_map(SidecarUser::name);
    applications.find(|other| other.split_once('/').is_some_and(|(namespace, _)| namespace == name))
}

fn allow(allowed: &mut Vec<TopicFilter>, keys: TopicFilter) {
    if !allowed.contains(&keys) {
        allowed.push(keys);
    }
}

/// Everybody who gets a sidecar: the pods without an entry if they may do anything, then the applications.
pub fn sidecar_users(node: &OverlayNode) -> impl Iterator<Item = SidecarUser<'_>> {
    let mut users = Vec::new();
    if let Some(sidecar) = &node.spec.sidecar {
        let others = SidecarUser { node, application: None, permissions: &sidecar.permissions };
        users.extend((!sidecar.permissions.is_empty()).then_some(others));
        for entry in &sidecar.applications {
            users.push(SidecarUser { node, application: Some(entry), permissions: &entry.permissions });
        }
    }
    users.into_iter()
}

/// What is wrong with `spec.sidecar.applications`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("spec.sidecar.applications: {0}")]
pub struct InvalidApplications(String);

/// The applications, for the daemons' configuration. `identity` is the OverlayNode's.
///
/// # Errors
/// One is listed twice or has an ambiguous name, or its files have no folder, or they have too many files,
/// or reserve more than a daemon has.
pub fn applications(node: &OverlayNode, identity: &SpiffeId) -> Result<Vec<config::Application>, InvalidApplications> {
    let mut list: Vec<config::Application> = Vec::new();
    for (user, name) in sidecar_users(node).filter_map(|user| Some((user, user.name()?))) {
        let invalid = |problem: &dyn std::fmt::Display| InvalidApplications(format!("{name} {problem}"));
        if list.iter().any(|other| other.name.as_str() == name) {
            return Err(invalid(&"is listed twice: join its entries"));
        }
        if name.contains("-sidecar.") {
            return Err(invalid(&"contains '-sidecar.', so its Secret could be another mesh's: rename the account"));
        }
        list.push(config::Application {
            name: name.parse().map_err(|error| invalid(&error))?,
            identity: user.client(identity).map_err(|error| invalid(&error))?.client.id,
            rps: user.application.and_then(|entry| entry.requests_per_second),
        });
    }
    if let Some(file) = invalid_files(node).next() {
        return Err(InvalidApplications(file.problem()));
    }
    let files = file_mounts(node).count();
    if files > MAX_FILE_MOUNTS {
        return Err(InvalidApplications(format!(
            "their files have {files} entries, must have at most {MAX_FILE_MOUNTS}: put several files into one key"
        )));
    }
    let reserved = list.iter().filter_map(|application| application.rps).fold(0, u32::saturating_add);
    let total = node.spec.limits.requests_per_second;
    if reserved >= total {
        return Err(InvalidApplications(format!(
            "their requestsPerSecond add up to {reserved}, must be less than spec.limits.requestsPerSecond ({total})"
        )));
    }
    Ok(list)
}

/// The clients whose Secrets are in the namespace of the OverlayNode. `identity` is the OverlayNode's.
///
/// # Errors
/// As [`names::client_identity`].
pub fn clients<'a>(node: &'a OverlayNode, identity: &SpiffeId) -> Result<Vec<MeshClient<'a>>, NameError> {
    let sidecars = sidecar_users(node).filter(|user| user.namespace() == names::namespace(node));
    let clients = node.spec.auth.clients.iter().map(|client| {
        let id = names::client_identity(identity, &client.name)?;
        let secret = names::client_secret(node, &client.name);
        let lifetime = client.lifetime.map(crate::resource::Duration::get);
        Ok(MeshClient { secret, client: Client { id, permissions: Cow::Borrowed(&client.permissions) }, lifetime })
    });
    sidecars.map(|user| user.client(identity)).chain(clients).collect()
}

/// The names of the Secrets of [`clients`].
#[must_use]
pub fn client_secret_names(node: &OverlayNode) -> Vec<String> {
    let sidecars = sidecar_users(node).filter(|user| user.namespace() == names::namespace(node));
    let clients = node.spec.auth.clients.iter().map(|client| names::client_secret(node, &client.name));
    sidecars.map(SidecarUser::secret).chain(clients).collect()
}

/// The identities that the daemons let in: those of sidecars and clients, and `…/client/NAME` for each entry of
/// `auth.clients`, which a certificate that people sign themselves may have. The operator is let in only if it has work there.
///
/// # Errors
/// As [`names::client_identity`].
pub fn accepted_clients(node: &OverlayNode, identity: &SpiffeId) -> Result<Vec<SpiffeId>, NameError> {
    let sidecars = sidecar_users(node).map(|user| Ok(user.client(identity)?.client.id));
    let issued = node.spec.auth.clients.iter().map(|client| names::client_identity(identity, &client.name));
    let own = node.spec.auth.clients.iter().map(|client| names::namespace_client_identity(identity, &client.name));
    let operator = has_files(node).then(|| names::client_identity(identity, names::OPERATOR_CLIENT));
    sidecars.chain(issued).chain(own).chain(operator).collect()
}

/// The Secret of a client that trusts the certificates in `ca`.
#[must_use]
pub fn client_secret(node: &OverlayNode, client: &ClientCredentials, ca: &[u8]) -> Secret {
    let data = [
        (layout::TLS_CERTIFICATE, &client.certificate),
        (layout::TLS_KEY, &client.key),
        (layout::TLS_CA, &ca.to_vec()),
        (layout::SOCKET_TOKEN, &client.token),
    ];
    secret(node, client.secret.clone(), "kubernetes.io/tls", data)
}

pub(super) fn client_secrets(node: &OverlayNode, credentials: &Credentials) -> Vec<Secret> {
    credentials.clients.iter().map(|client| client_secret(node, client, &credentials.ca)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_account_cannot_take_the_secret_of_another_mesh() {
        for (account, is_valid) in [("web-sidecar", true), ("a.b", true), ("shop-sidecar.cart", false)] {
            let node: OverlayNode = serde_json::from_value(json!({
                "metadata": { "namespace": "shop", "name": "mesh" },
                "spec": { "sidecar": { "applications": [{ "serviceAccount": account }] } },
            }))
            .unwrap();
            let identity = names::identity(&node, "overlay.local").unwrap();
            assert_eq!(applications(&node, &identity).is_ok(), is_valid, "{account}");
        }
    }
}
