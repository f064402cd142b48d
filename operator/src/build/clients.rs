//! The clients of a mesh in other pods, and the Secrets with their credentials.

use k8s_openapi::api::core::v1::Secret;
use overlay_core::identity::{NameError, SpiffeId};

use super::inputs::Credentials;
use super::objects::secret;
use super::{layout, names};
use crate::api::OverlayNode;
use crate::trust::Client;

/// A client, and the name of its Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeshClient<'a> {
    /// The Secret with its credentials.
    pub secret: String,
    /// Who it is, and what it may do.
    pub client: Client<'a>,
}

/// The content of a client's Secret, apart from the CA. No `Debug`: it contains a private key.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientCredentials {
    /// The Secret.
    pub secret: String,
    /// Certificate, PEM.
    pub certificate: Vec<u8>,
    /// Private key, PEM.
    pub key: Vec<u8>,
    /// The token.
    pub token: Vec<u8>,
}

/// The clients that the spec describes. `identity` is the OverlayNode's.
///
/// # Errors
/// As [`names::client_identity`].
pub fn clients<'a>(node: &'a OverlayNode, identity: &SpiffeId) -> Result<Vec<MeshClient<'a>>, NameError> {
    let sidecar = node.spec.sidecar.iter().map(|sidecar| {
        let id = names::client_identity(identity, names::SIDECAR_CLIENT)?;
        let client = Client { id, publish: &sidecar.publish, subscribe: &sidecar.subscribe };
        Ok(MeshClient { secret: names::sidecar_secret(node), client })
    });
    let clients = node.spec.auth.clients.iter().map(|client| {
        let id = names::client_identity(identity, &client.name)?;
        let secret = names::client_secret(node, &client.name);
        Ok(MeshClient { secret, client: Client { id, publish: &client.publish, subscribe: &client.subscribe } })
    });
    sidecar.chain(clients).collect()
}

/// The identities that the daemons let in: those of [`clients`], and `…/client/NAME` for each entry of `auth.clients`.
/// Certificates that people sign themselves have that one.
///
/// # Errors
/// As [`names::client_identity`].
pub fn accepted_clients(node: &OverlayNode, identity: &SpiffeId) -> Result<Vec<SpiffeId>, NameError> {
    let issued = clients(node, identity)?.into_iter().map(|client| Ok(client.client.id));
    let own = node.spec.auth.clients.iter().map(|client| names::namespace_client_identity(identity, &client.name));
    issued.chain(own).collect()
}

pub(super) fn client_secrets(node: &OverlayNode, credentials: &Credentials) -> Vec<Secret> {
    let build = |client: &ClientCredentials| {
        let data = [
            (layout::TLS_CERTIFICATE, &client.certificate),
            (layout::TLS_KEY, &client.key),
            (layout::TLS_CA, &credentials.ca),
            (layout::SOCKET_TOKEN, &client.token),
        ];
        secret(node, client.secret.clone(), "kubernetes.io/tls", data)
    };
    credentials.clients.iter().map(build).collect()
}
