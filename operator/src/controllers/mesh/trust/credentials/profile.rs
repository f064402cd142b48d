//! Describes the mesh for which credentials are issued.
//!
//! This is unrelated to `spec.profile` of an OverlayNode.

use overlay_protocol::identity::{SpiffeId, TenantId};

use crate::build::MeshClient;
use crate::controllers::mesh::trust::tls_source::CertificateMode;

/// The properties of a mesh that go into its certificates and tokens.
#[derive(Clone, Copy)]
pub(crate) struct MeshProfile<'a> {
    /// The UID of the OverlayNode. An unused private key is removed only from a Secret that this UID owns.
    pub uid: &'a str,
    /// The mesh's identity: the SPIFFE id in the certificate that its daemons share.
    pub id: &'a SpiffeId,
    /// The tenants whose messages the mesh may carry.
    pub tenants: &'a [TenantId],
    pub mode: CertificateMode,
    /// The clients in other pods, which get credentials together with the daemons. Each has a Secret of its own.
    pub clients: &'a [MeshClient<'a>],
    /// The token format to issue. It is set only if the mesh has a daemon of version 0.1: each of the two releases of
    /// 0.1 reads only one format, while later daemons read all.
    ///
    /// With None, new tokens keep the format of those in the mesh's Secret, because running daemons may depend on it.
    /// A new mesh gets the current format.
    pub token_version: Option<u16>,
}

impl MeshProfile<'_> {
    /// Whether tokens may grant permissions for the object store and the key-value store. Daemons of version 0.1 reject
    /// a token that does.
    pub(super) fn allows_objects_and_values(self) -> bool {
        // `token_version` is set exactly if the mesh has such a daemon.
        self.token_version.is_none()
    }
}
