//! Describes the mesh for which credentials are issued.
//!
//! This is unrelated to `spec.profile` of an OverlayNode.

use overlay_api::build::MeshClient;
use overlay_protocol::identity::{SpiffeId, TenantId};

use crate::mesh::trust::tls_source::CertificateMode;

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
}
