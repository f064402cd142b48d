//! Keys and credentials in the cluster: those of the installation, what is issued for each mesh, and how that reaches the
//! pods. [`crate::trust`] has the cryptography.

pub(crate) mod tls_source;
pub(crate) mod credentials;
pub(crate) mod renewal;
pub(crate) mod distribution;
pub(crate) mod exported_secrets;
pub(crate) mod distributed;
