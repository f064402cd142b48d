//! Reads a pod or a pod template as JSON, since a user's manifest may not fit the type `Pod`.
//!
//! Missing fields and fields of the wrong type read as empty.

use serde_json::Value;

use crate::build::names;

const KUBERNETES_DEFAULT_MODE: u64 = 0o644;

/// The elements of a list. A missing list has none.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// All containers, including init containers.
pub fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    list(&pod["spec"]["containers"]).iter().chain(list(&pod["spec"]["initContainers"]))
}

/// The containers that run for as long as the pod does: the main ones and native sidecars. A native sidecar is an init
/// container with `restartPolicy: Always`.
pub(crate) fn lasting_containers(pod: &Value) -> impl Iterator<Item = &Value> {
    let sidecars =
        list(&pod["spec"]["initContainers"]).iter().filter(|container| container["restartPolicy"] == "Always");
    list(&pod["spec"]["containers"]).iter().chain(sidecars)
}

/// The content of a string. Anything else is empty.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The mounts of all containers.
pub fn mounts(pod: &Value) -> impl Iterator<Item = &Value> {
    containers(pod).flat_map(|container| list(&container["volumeMounts"]))
}

/// The container's mounts of `volume`. Empty for the follower, which is not the user's program.
pub(crate) fn program_mounts<'a>(container: &'a Value, volume: &str) -> impl Iterator<Item = &'a Value> {
    let mounts = if container["name"] == names::FILES_CONTAINER { &[] } else { list(&container["volumeMounts"]) };
    mounts.iter().filter(move |mount| mount["name"] == volume)
}

/// A mount's path with a `/` at its end, so that `/etc/app` and `/etc/app/` compare as equal.
pub fn folder(mount: &Value) -> String {
    let path = text(&mount["mountPath"]);
    format!("{}/", path.strip_suffix('/').unwrap_or(path))
}

/// Whether a mount shows only a part of its volume. The kubelet never updates such a part of a ConfigMap.
pub fn has_sub_path(mount: &Value) -> bool {
    !text(&mount["subPath"]).is_empty() || !text(&mount["subPathExpr"]).is_empty()
}

/// A volume itself and, if it is projected, its sources. Each may have a member such as `configMap` or `secret`.
pub fn sources(volume: &Value) -> impl Iterator<Item = &Value> {
    list(&volume["projected"]["sources"]).iter().chain([volume])
}

/// A volume that has one ConfigMap and nothing else. Only such a volume can be taken over.
#[derive(Clone, Copy, Debug)]
pub struct ConfigMapVolume<'a> {
    /// The name of the volume.
    pub name: &'a str,
    /// The reference to the ConfigMap, with `name`, `items` and `optional`.
    pub source: &'a Value,
    /// The permission bits of files without a `mode` of their own.
    pub default_mode: u64,
}

impl<'a> ConfigMapVolume<'a> {
    /// None unless `volume` is a `configMap` volume, or a projected volume whose only source is a ConfigMap.
    pub fn of(volume: &'a Value) -> Option<Self> {
        // A projected volume with several sources takes the second arm too. It has no `configMap`, and so gives None.
        let (kind, pointer) = match list(&volume["projected"]["sources"]) {
            [_] => ("projected", "/projected/sources/0/configMap"),
            _ => ("configMap", "/configMap"),
        };
        let source = volume.pointer(pointer).filter(|source| source.is_object())?;
        let default_mode = volume[kind]["defaultMode"].as_u64().unwrap_or(KUBERNETES_DEFAULT_MODE);
        Some(Self { name: text(&volume["name"]), source, default_mode })
    }

    /// The permission bits of the file for an element of `items`.
    pub fn mode_of(self, item: &Value) -> u64 {
        item["mode"].as_u64().unwrap_or(self.default_mode)
    }

    /// Whether the program could still read and run the files if they were the follower's, and no longer root's.
    ///
    /// The kubelet writes its files as root, and the follower as its own user. With a mode such as 0400, a takeover
    /// could thus lock the program out. If this returns false, the volume stays with the kubelet.
    pub fn stays_readable(self, pod: &Value) -> bool {
        // Without `items`, every key of the ConfigMap becomes a file with the default mode.
        let modes = match list(&self.source["items"]) {
            [] => vec![self.default_mode],
            items => items.iter().map(|item| self.mode_of(item)).collect(),
        };
        // Kubernetes gives `fsGroup` to the pod's volumes and to all its containers, so the owner doesn't matter.
        let has_shared_group = !pod["spec"]["securityContext"]["fsGroup"].is_null();
        has_shared_group || modes.into_iter().all(is_open_to_others)
    }
}

/// Whether any user may read a file with these permission bits, and may run it if its owner may.
fn is_open_to_others(mode: u64) -> bool {
    let others_read = mode & 0o004 != 0;
    let others_run = mode & 0o001 != 0;
    let owner_runs = mode & 0o100 != 0;
    others_read && (others_run || !owner_runs)
}
