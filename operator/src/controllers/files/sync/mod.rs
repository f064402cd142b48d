//! Writes ConfigMaps into a mesh, and tells the pods which version to have.
//!
//! After an edit, a *source* reads the ConfigMap and writes it to its key. A pod cannot tell from the key whether the
//! value is still current. So the operator also keeps writing a *target*, a small value that confirms the version.
//!
//! | Module | Does |
//! | --- | --- |
//! | `watches` | reports changes of ConfigMaps, with one watch for each namespace |
//! | `quota` | divides a limit between meshes |
//! | `config_maps` | reads and writes whole ConfigMaps within such limits |
//! | `stable_copy` | reads the state of a rollout from the operator's copy of the stable version |
//! | `source` | keeps a key or prefix equal to a ConfigMap |
//! | `targets` | writes the targets |

pub(super) mod watches;
pub(super) mod quota;
pub(super) mod config_maps;
pub(super) mod stable_copy;
pub(super) mod source;
pub(super) mod targets;
