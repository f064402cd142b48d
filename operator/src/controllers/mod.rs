//! The three control loops, and the reads and writes that they share. [`crate::runtime`] starts them.
//!
//! | Loop | Task |
//! | --- | --- |
//! | `mesh` | keeps the daemons of each OverlayNode as its spec describes them, and writes its status |
//! | `files` | brings ConfigMaps through a mesh to the files of pods, and rolls out new versions |
//! | `signer` | answers the kubelets' requests for the certificates of daemon pods |
//!
//! | Shared module | Role |
//! | --- | --- |
//! | `problem` | why something has failed, as the reason and message of a condition |
//! | `watch`, `dereference` | keep caches, and read from them or from the API server |
//! | `capabilities` | finds out which features the cluster has |
//! | `diff` | compares desired objects with existing objects |
//! | `events`, `writer` | publish events, and send and count writes |
//! | `apply` | writes the objects that `diff` finds |
//! | `installation` | creates and rotates the CA and the token root |

pub(crate) mod problem;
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
