//! The three control loops, and the reads and writes that they share. [`crate::runtime`] starts them.
//!
//! | Loop | Task |
//! | --- | --- |
//! | `mesh` | keeps the daemons of each OverlayNode as its spec describes them, and writes its status |
//! | `files` | brings ConfigMaps through a mesh to the files of pods, and can try a new version in canary pods first |
//! | `signer` | answers the kubelets' PodCertificateRequests, which give each daemon pod its own certificate |
//!
//! | Shared module | Role |
//! | --- | --- |
//! | `problem` | why something has failed, as the reason and message of a condition |
//! | `unreadable` | remembers the OverlayNodes that can't be parsed |
//! | `application_pod` | the few fields that are cached of an application's pod |
//! | `watch`, `dereference` | keep caches, and read a reconciliation's objects from them or from the API server |
//! | `capabilities` | finds out whether the cluster supports pod certificates, and whether it assigns user ids |
//! | `diff` | compares the objects that the operator wants with those that exist |
//! | `events`, `writer` | publish Kubernetes events, and send and count writes to the API server |
//! | `apply` | writes the objects that `diff` finds missing or different |
//! | `installation` | creates and rotates the keys that all meshes share: the CA, and the key that signs tokens |

pub(crate) mod problem;
mod unreadable;
mod application_pod;
pub(crate) mod watch;
pub(crate) mod dereference;
pub(crate) mod capabilities;
pub(crate) mod diff;
pub(crate) mod events;
pub(crate) mod writer;
mod apply;
pub(crate) mod installation;
pub(crate) mod signer;
pub(crate) mod files;
pub(crate) mod mesh;
