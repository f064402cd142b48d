//! Writes ConfigMaps into a mesh.

pub(super) mod watches;
pub(super) mod quota;
pub(super) mod config_maps;
pub(super) mod stable_copy;
pub(super) mod source;
pub(super) mod targets;
