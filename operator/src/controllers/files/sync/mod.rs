//! Writes ConfigMaps into a mesh, and tells the pods which version to have.
//!
//! The spec gives each ConfigMap a key in the mesh, or a prefix under which each file gets a key. After an edit, a task
//! called the *source* reads the ConfigMap and writes it there.
//!
//! A pod cannot tell from the key whether the value is still current: the user may have edited the ConfigMap while no
//! operator ran. So the operator also keeps writing a *target*, a small value that confirms the version. A target
//! lapses after two minutes, and the pods then fall back to the kubelet's volume of the ConfigMap.
//!
//! With a *rollout*, a few canary pods try each new version first, and the target says which pods those are. The
//! *stable* version is the last one that passed. The operator keeps it in a ConfigMap of its own, the *stable copy*,
//! and writes the key from that copy. The new version goes to a second key.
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
