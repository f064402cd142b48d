//! Keys and credentials in the cluster: those of the installation, what is issued for each mesh, and how that reaches the
//! pods. [`crate::trust`] has the cryptography.

pub(super) mod installation;
pub(super) mod tls_source;
pub(super) mod credentials;
pub(super) mod renewal;
pub(super) mod distribution;
pub(super) mod exported_secrets;
pub(super) mod distributed;
pub(super) mod certificate_request;
pub(super) mod signer;
