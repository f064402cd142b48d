//! Issues the certificates and tokens of a mesh, and brings them to its pods.
//!
//! Daemons and their clients, such as sidecars, need two kinds of *credentials*: a TLS certificate that proves their
//! identity, and a *token*, a signed JWT with their permissions in the mesh. The operator writes both to Secrets.
//! Alternatively, each daemon pod gets a certificate of its own, which its kubelet requests.
//!
//! [`crate::installation`] has the installation's keys, and rotates them, and [`overlay_api::trust`] has the
//! cryptography. In a rotation, a new key may sign only when everybody trusts it. So each mesh confirms in
//! `status.trust` which keys it has distributed.
//!
//! | Module | Question |
//! | --- | --- |
//! | `tls_source` | Do the daemon pods share a certificate, or does each request its own? |
//! | `credentials` | Which certificates and tokens are reused, and which are issued? |
//! | `renewal` | How do credentials stay valid while a pause or a problem keeps the spec from being applied? |
//! | `removed_clients` | Who keeps access meanwhile, although the spec no longer lists them? |
//! | `distribution` | How do new keys reach running daemons and other namespaces, before the status confirms them? |
//! | `exported_secrets` | How do applications in other namespaces get credentials? |
//! | `distributed` | What does the status say about the distributed keys and the exported Secrets? |

pub(crate) mod tls_source;
pub(crate) mod credentials;
pub(crate) mod renewal;
pub(crate) mod removed_clients;
pub(crate) mod distribution;
pub(crate) mod exported_secrets;
pub(crate) mod distributed;
