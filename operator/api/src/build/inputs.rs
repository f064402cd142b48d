//! What the owned objects are built from.

use overlay_protocol::config::{DaemonConfig, PeersConfig};

use crate::resource::{OverlayNode, PullPolicy, TlsSource};

/// Everything that determines the owned objects.
pub struct Inputs<'a> {
    /// The OverlayNode, with the name, namespace and UID that the API server gave it.
    pub node: &'a OverlayNode,
    /// The configuration that all pods share.
    pub config: &'a DaemonConfig,
    /// The peers of each pod.
    pub peers: &'a [PeersConfig],
    /// The daemon's image.
    pub image: &'a str,
    /// When the kubelet pulls the image. `None` leaves it to the kubelet.
    pub pull_policy: Option<PullPolicy>,
    /// Where the pods' certificates come from.
    pub source: TlsSource,
    /// Whether the cluster assigns the pods' user and groups, as OpenShift does. It rejects other ones.
    pub cluster_assigns_user: bool,
    /// The namespace of the operator's pods.
    pub operator_namespace: &'a str,
    /// Certificates, keys and tokens.
    pub credentials: &'a Credentials,
}

/// Certificates, keys and tokens of one OverlayNode. No `Debug`: it contains private keys.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// What to do with the Secret NAME-tls.
    pub tls_secret: TlsSecret,
    /// The certificates of the trusted CAs, PEM.
    pub ca: Vec<u8>,
    /// The JSON Web Key Set that verifies tokens.
    pub token_keys: Vec<u8>,
    /// The token that the daemons present to each other.
    pub peer_token: Vec<u8>,
    /// The token for clients in the same pod.
    pub local_token: Vec<u8>,
    /// The credentials of clients in other pods.
    pub clients: Vec<ClientCredentials>,
}

/// The desired Secret NAME-tls. No `Debug`: it contains a private key.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum TlsSecret {
    /// There is none: each pod has its own key.
    #[default]
    Absent,
    /// It exists from a time when the pods shared a key. The key is removed from it. The Secret itself
    /// stays until its owner is deleted.
    Cleared,
    /// It holds the certificate and key that the pods share.
    Present {
        /// Certificate, PEM.
        certificate: Vec<u8>,
        /// Private key, PEM.
        key: Vec<u8>,
    },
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
