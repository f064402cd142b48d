//! Writes ConfigMaps into a mesh, and tells the pods which version to have.
//!
//! The spec gives each ConfigMap a key in the mesh, or a prefix under which each file gets a key. After an edit, a task
//! called the *source* reads the ConfigMap and writes it there.
//!
//! | Module | Does |
//! | --- | --- |
//! | `watches` | reports changes of ConfigMaps, with one watch for each namespace |
//! | `quota` | gives each mesh a share of an operator-wide limit, so that a slow mesh can't block the others |
//! | `config_maps` | reads and writes whole ConfigMaps within such limits, which bound the operator's memory |
//! | `stable_copy` | reads the state of a rollout from an annotation of the stable copy |
//! | `source` | keeps a key or prefix equal to a ConfigMap |
//! | `targets` | writes the targets |

pub(super) mod watches;
pub(super) mod quota;
pub(super) mod config_maps;
pub(super) mod stable_copy;
pub(super) mod source;
pub(super) mod targets;
