//! The mesh for which credentials are issued.

use overlay_core::identity::{SpiffeId, TenantId};

use crate::build::MeshClient;
use crate::controllers::mesh::trust::tls_source::CertificateMode;

/// The properties of a mesh that go into its certificates and tokens.
#[derive(Clone, Copy)]
pub(crate) struct MeshProfile<'a> {
    /// The UID of the OverlayNode.
    pub uid: &'a str,
    /// The mesh's identity.
    pub id: &'a SpiffeId,
    /// The tenants whose messages the mesh may carry.
    pub tenants: &'a [TenantId],
    /// How the daemons' pods get their certificates.
    pub mode: CertificateMode,
    /// The clients in other pods, which get credentials together with the daemons.
    pub clients: &'a [MeshClient<'a>],
    /// The version of the token format to issue, if the mesh has an old daemon that can read no other. With None, new
    /// tokens keep the version of those in the mesh's Secret, or get the current version if there are none.
    pub token_version: Option<u16>,
}

impl MeshProfile<'_> {
    /// Whether tokens may allow objects and values. Daemons of version 0.1 reject a token that does.
    pub(super) fn allows_objects_and_values(self) -> bool {
        // Only daemons of version 0.1 are limited to one version of tokens.
        self.token_version.is_none()
    }
}
