//! Issues the certificates and tokens of a mesh, and brings them to its pods.
//!
//! [`crate::controllers::installation`] has the keys that sign them, and [`crate::trust`] has the cryptography.
//!
//! | Module | Question |
//! | --- | --- |
//! | `tls_source` | Do the pods share a certificate, or does each request its own? |
//! | `credentials` | Which certificates and tokens are reused, and which are issued? |
//! | `renewal` | How do credentials stay valid while the spec is not applied? |
//! | `distribution` | How do running daemons learn of new keys? |
//! | `exported_secrets` | How do applications in other namespaces get credentials? |
//! | `distributed` | What does the status say about all this? |

pub(crate) mod tls_source;
pub(crate) mod credentials;
pub(crate) mod renewal;
pub(crate) mod distribution;
pub(crate) mod exported_secrets;
pub(crate) mod distributed;
